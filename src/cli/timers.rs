//! The flags that fix the Raft timers of a master or witness, named as etcd's.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use masters::Timers;

/// The longest election timeout in milliseconds, as in etcd.
const LONGEST_ELECTION_TIMEOUT: u64 = 50_000;
/// The number of heartbeat intervals in one election timeout, as in the defaults of etcd and k3s.
const HEARTBEATS_PER_ELECTION: u64 = 10;

#[derive(Args, Debug, Clone)]
pub struct TimerArgs {
    /// Fixed interval between the leader's heartbeats, in milliseconds. Use the same value on all masters and the witness [default:
    /// a tenth of the election timeout].
    #[arg(long, value_name = "MS")]
    heartbeat_interval: Option<u64>,
    /// Fixed time without a heartbeat after which another member takes over, in milliseconds [default: ten times
    /// --heartbeat-interval; without either flag 1000, and more for distant members].
    #[arg(long, value_name = "MS")]
    election_timeout: Option<u64>,
}

impl TimerArgs {
    /// Returns the Raft timers that the flags fix, or `None` if neither flag is set.
    pub fn fixed(&self) -> Result<Option<Timers>> {
        let (heartbeat, election) = match (self.heartbeat_interval, self.election_timeout) {
            (None, None) => return Ok(None),
            (Some(heartbeat), None) => (heartbeat, heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION)),
            (None, Some(election)) => ((election / HEARTBEATS_PER_ELECTION).max(1), election),
            (Some(heartbeat), Some(election)) => (heartbeat, election),
        };
        check_times(heartbeat, election)?;
        Ok(Some(Timers {
            heartbeat: Duration::from_millis(heartbeat),
            election_timeout: Duration::from_millis(election),
        }))
    }
}

/// Validates the heartbeat interval and the election timeout, both in milliseconds, with etcd's limits and error messages.
pub fn check_times(heartbeat: u64, election: u64) -> Result<()> {
    ensure!(heartbeat > 0, "--heartbeat-interval must be >0 (set to {heartbeat}ms)");
    ensure!(election > 0, "--election-timeout must be >0 (set to {election}ms)");
    ensure!(
        election / 5 >= heartbeat,
        "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
    );
    ensure!(
        election <= LONGEST_ELECTION_TIMEOUT,
        "--election-timeout[{election}ms] is too long, and should be set less than {LONGEST_ELECTION_TIMEOUT}ms"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_interval_and_election_timeout_are_validated_as_etcd_validates_them() {
        let check = |heartbeat, election, expect: &str| {
            let found = check_times(heartbeat, election).map_err(|error| error.to_string());
            assert_eq!(found.err().unwrap_or_default(), expect);
        };
        check(100, 1000, "");
        check(100, 500, "");
        check(10_000, 50_000, "");
        check(0, 1000, "--heartbeat-interval must be >0 (set to 0ms)");
        check(100, 0, "--election-timeout must be >0 (set to 0ms)");
        check(100, 499, "--election-timeout[499ms] should be at least as 5 times as --heartbeat-interval[100ms]");
        check(
            u64::MAX,
            1000,
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[18446744073709551615ms]",
        );
        check(100, 50_001, "--election-timeout[50001ms] is too long, and should be set less than 50000ms");
    }
}
