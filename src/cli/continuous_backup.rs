//! The flags of continuous backup, and of a restore to a moment.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use masters::backups::Bucket;
use masters::backups::continuous::{Archive, Options, Target};

const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 3600);

#[derive(Args, Debug, Clone)]
pub struct ContinuousArgs {
    /// Back up every change within seconds, to the bucket of --etcd-s3. Set it on all masters.
    #[arg(long)]
    pub continuous_backup: bool,
    /// Back up every change to this directory instead. It must exist, and all masters should share it.
    #[arg(long, value_name = "DIR")]
    pub continuous_backup_dir: Option<PathBuf>,
    /// How far back the continuous backup can be restored, at least [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    pub continuous_backup_retention: Option<Duration>,
}

impl ContinuousArgs {
    pub fn is_enabled(&self) -> bool {
        self.continuous_backup || self.continuous_backup_dir.is_some()
    }

    pub fn options(&self, bucket: Option<Bucket>) -> Option<Options> {
        let bucket = bucket.filter(|_| self.continuous_backup).map(Archive::Bucket);
        Some(Options {
            archive: self.continuous_backup_dir.clone().map(Archive::Folder).or(bucket)?,
            retention: self.continuous_backup_retention.unwrap_or(DEFAULT_RETENTION),
        })
    }
}

#[derive(Args, Debug, Clone)]
pub struct MomentArgs {
    /// Restore this moment of the continuous backup, in place of a file: a time such as 2027-01-31T09:30:00Z, or `latest`.
    #[arg(long, value_name = "TIME", value_parser = target, conflicts_with = "file")]
    pub to_time: Option<Target>,
    /// Directory of the continuous backup [default: the bucket of --etcd-s3, or where the installed service writes it].
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    pub continuous_backup_dir: Option<PathBuf>,
}

fn retention(text: &str) -> Result<Duration, &'static str> {
    let retention = super::state::parse_duration_with_days(text).filter(|retention| retention.as_secs() >= 60);
    retention.ok_or("expected a duration of at least a minute, such as 30m or 7d")
}

fn target(text: &str) -> Result<Target, &'static str> {
    match text.trim() {
        "latest" => Ok(Target::Latest),
        time => time.parse().map(Target::Time).map_err(|_| {
            "expected `latest`, or a time with its offset, such as 2027-01-31T09:30:00Z or 2027-01-31T10:30:00+01:00"
        }),
    }
}
