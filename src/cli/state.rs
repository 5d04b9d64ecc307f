//! Flags of the store for quota, compaction, corruption checks and `--force-new-cluster`. Named as etcd's.

use std::time::Duration;

use clap::{ArgAction, Args, ValueEnum};
use flag_sources::etcd::feature_gates::{self, FeatureGate};
use raft_store::AutoCompaction;

#[derive(Args, Debug, Clone)]
pub struct QuotaArgs {
    /// Database size in bytes above which writes are rejected and the NOSPACE alarm is raised; 0 means the default of 2 GiB, a
    /// negative number disables the quota.
    #[arg(long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true)]
    pub quota_backend_bytes: i64,
}

impl QuotaArgs {
    /// Returns the store's quota in bytes, where 0 means no quota.
    pub fn bytes(&self) -> u64 {
        match self.quota_backend_bytes {
            0 => raft_store::limits::QUOTA_BACKEND_BYTES,
            bytes => u64::try_from(bytes).unwrap_or(0),
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct StateArgs {
    #[command(flatten)]
    pub quota: QuotaArgs,
    /// Whether --auto-compaction-retention is a duration or a number of revisions.
    #[arg(long, value_enum, default_value_t = CompactionMode::Periodic)]
    pub auto_compaction_mode: CompactionMode,
    /// History to keep: hours, a duration such as 30m, or a number of revisions. 0 disables automatic compaction.
    #[arg(long, value_name = "RETENTION", default_value = "0")]
    pub auto_compaction_retention: String,
    /// Interval between the leader's corruption checks, such as 1h; a member whose hash differs raises the CORRUPT alarm. 0
    /// disables them.
    #[arg(long, visible_alias = "experimental-corrupt-check-time", value_name = "DURATION", default_value = "0s")]
    pub corrupt_check_time: String,
    /// Compare this member's hash with the other members' before serving clients.
    #[arg(
        long,
        visible_alias = "experimental-initial-corrupt-check",
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = super::boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true"
    )]
    pub initial_corrupt_check: bool,
    /// etcd's feature gates, as NAME=BOOL: InitialCorruptCheck is --initial-corrupt-check, the others have no effect.
    #[arg(long, value_name = "GATES", value_delimiter = ',')]
    pub feature_gates: Vec<FeatureGate>,
    /// Force a new single-member cluster from this member's data, after quorum is permanently lost. Data is kept, IDs are new.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = super::boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true"
    )]
    pub force_new_cluster: bool,
    /// Let --force-new-cluster use data that is damaged or outdated, and may lack acknowledged writes.
    #[arg(long)]
    pub accept_data_loss: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CompactionMode {
    Periodic,
    Revision,
}

impl StateArgs {
    /// How often the members' hashes are compared, if at all.
    pub fn corrupt_check(&self) -> anyhow::Result<Option<Duration>> {
        let interval = duration("corrupt-check-time", &self.corrupt_check_time)?;
        Ok((!interval.is_zero()).then_some(interval))
    }

    /// Whether this member's hash is compared with the others' before it serves.
    pub fn checks_at_start(&self) -> bool {
        self.initial_corrupt_check || feature_gates::initial_corrupt_check(&self.feature_gates)
    }

    /// Returns the settings of automatic compaction, or `None` if it is turned off.
    pub fn auto_compaction(&self) -> anyhow::Result<Option<AutoCompaction>> {
        let retention = &self.auto_compaction_retention;
        let wrong = || anyhow::anyhow!("--auto-compaction-retention: {retention:?} is not valid");
        Ok(match self.auto_compaction_mode {
            CompactionMode::Revision => {
                let revisions: i64 = retention.parse().map_err(|_| wrong())?;
                anyhow::ensure!(revisions >= 0, wrong());
                (revisions > 0).then_some(AutoCompaction::Revision(revisions))
            }
            CompactionMode::Periodic => {
                let period = match retention.parse::<u64>() {
                    Ok(hours) => Duration::from_secs(hours.saturating_mul(3600)),
                    Err(_) => parse_duration(retention).ok_or_else(wrong)?,
                };
                (!period.is_zero()).then_some(AutoCompaction::Periodic(period))
            }
        })
    }
}

/// Parses the value of `flag` as a duration. The error names the flag.
pub fn duration(flag: &str, text: &str) -> anyhow::Result<Duration> {
    parse_duration(text).ok_or_else(|| anyhow::anyhow!("--{flag}: {text:?} is not a duration such as 10m"))
}

/// Parses a duration in Go's syntax (`1h30m`, `300ms`). Returns `None` if it is malformed or negative.
pub fn parse_duration(text: &str) -> Option<Duration> {
    component_helpers::parse_duration(text).ok()?.try_into().ok()
}

/// Parses a duration like [`parse_duration`], and also accepts days (`7d`). It is for the flags that no upstream program has.
pub fn parse_duration_with_days(text: &str) -> Option<Duration> {
    let duration = component_helpers::parse_duration_with_days(text).ok()?;
    duration.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_compaction_retention_flag_is_parsed_as_etcd_parses_it() {
        let check = |mode, retention: &str, expect: Result<Option<AutoCompaction>, ()>| {
            let args = StateArgs {
                quota: QuotaArgs { quota_backend_bytes: 0 },
                auto_compaction_mode: mode,
                auto_compaction_retention: retention.to_owned(),
                corrupt_check_time: "0s".to_owned(),
                initial_corrupt_check: false,
                feature_gates: Vec::new(),
                force_new_cluster: false,
                accept_data_loss: false,
            };
            assert_eq!(args.auto_compaction().map_err(drop), expect, "{retention}");
        };
        let seconds = |seconds| Ok(Some(AutoCompaction::Periodic(Duration::from_secs(seconds))));
        check(CompactionMode::Periodic, "0", Ok(None));
        check(CompactionMode::Periodic, "2", seconds(7200));
        check(CompactionMode::Periodic, "1h30m", seconds(5400));
        check(CompactionMode::Periodic, "90s", seconds(90));
        check(CompactionMode::Periodic, "1.5h", seconds(5400));
        check(CompactionMode::Periodic, "0s", Ok(None));
        check(CompactionMode::Periodic, "-1", Err(()));
        check(CompactionMode::Periodic, "5x", Err(()));
        check(CompactionMode::Periodic, "", Err(()));
        check(CompactionMode::Revision, "0", Ok(None));
        check(CompactionMode::Revision, "1000", Ok(Some(AutoCompaction::Revision(1000))));
        check(CompactionMode::Revision, "1h", Err(()));
        check(CompactionMode::Revision, "-5", Err(()));
    }
}
