//! Takes the snapshots of the continuous backup within one timeline, which is an unbroken history of the store. It decides when the next
//! snapshot is due, and what the retention policy deletes afterwards.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use raft_store::SnapshotStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::changes::Position;
use super::names::{SnapshotName, Timeline, reach};
use super::{Backup, Error, HOUSEKEEPING, INTERVAL};

/// The maximum time between two snapshots. It limits how many backup segments a restore must read, and how many changes are lost if one
/// segment is damaged.
const LONGEST_PERIOD: Duration = Duration::from_secs(6 * 3600);
/// The tolerated difference between masters' clocks.
const CLOCK_SKEW: Duration = Duration::from_secs(5);
const PARALLEL_DELETIONS: usize = 4;

impl Backup {
    pub(super) async fn take_snapshot(
        &self,
        timeline: Timeline,
        owner: &str,
    ) -> Result<(SnapshotName, SnapshotStream), Error> {
        self.store.read_index().await?;
        let (members, stream) = (self.members(), self.store.snapshot().await?);
        let name = SnapshotName {
            timeline,
            revision: stream.revision,
            time: self.times.now(),
            members,
            owner: owner.to_owned(),
        };
        Ok((name, stream))
    }

    /// Returns a checksum of the members' names and peer URLs. A restore uses it to tell whether it restores a master of the original
    /// cluster or creates a copy of that cluster.
    fn members(&self) -> u32 {
        let mut sum = flate2::Crc::new();
        for member in self.store.status().members {
            sum.update(format!("{}={};", member.name, member.peer_urls.join(",")).as_bytes());
        }
        sum.sum()
    }

    /// Takes a snapshot for the continuous backup whenever one is due. It returns, with an error, only if the archive has lost the newest
    /// snapshot. After any other failure it keeps running, so that the upload of segments continues.
    pub(super) async fn keep_snapshots(
        &self,
        mut newest: SnapshotName,
        written: watch::Receiver<Position>,
    ) -> Result<Infallible, Error> {
        let period = LONGEST_PERIOD.min(self.retention / 4);
        let (mut latest_time, mut checked, mut is_pruned) = (newest.time, Instant::now(), false);
        loop {
            let (end, now) = (written.borrow().clone(), self.times.now());
            if end.uploaded > newest.revision {
                latest_time = latest_time.max(end.time);
            }
            // A restore stops at the first change that is dated later, so it needs a new start after a clock was set back.
            let is_due = now + CLOCK_SKEW < latest_time
                || newest.members != self.members()
                || end.uploaded > newest.revision && end.time >= newest.time + period;
            // First, so that pruning makes room for the snapshot.
            let mut outcome = Ok(());
            let mut has_gap = false;
            if !is_pruned || checked.elapsed() >= HOUSEKEEPING {
                (checked, is_pruned) = (Instant::now(), true);
                if let Ok(segments) = self.archive.segments(newest.timeline, newest.revision).await {
                    has_gap = reach(&newest, &segments).0 < end.uploaded;
                }
                outcome = match self.check_and_prune(&newest, now).await {
                    Err(error @ (Error::Empty(_) | Error::OtherCluster(_))) => return Err(error),
                    outcome => outcome,
                };
            }
            if has_gap {
                tracing::warn!("a segment of the continuous backup is missing; taking a snapshot");
            }
            if is_due || has_gap {
                match self.add_snapshot(&newest).await {
                    Ok(name) => (latest_time, newest, is_pruned) = (name.time, name, false),
                    Err(error) => outcome = Err(error),
                }
            }
            self.snapshot_check.record(&outcome.as_ref().map_err(|error| health::describe(error)));
            sleep(if outcome.is_ok() { INTERVAL } else { HOUSEKEEPING }).await;
        }
    }

    async fn check_and_prune(&self, newest: &SnapshotName, now: Timestamp) -> Result<(), Error> {
        let all = self.own_snapshots(&newest.owner).await?;
        match all.last().filter(|_| all.contains(newest)) {
            None => Err(Error::Empty(self.archive.to_string())),
            // If each began another timeline, the two would take turns for ever.
            Some(last) if last.timeline != newest.timeline => Err(Error::Superseded(last.timeline.number)),
            Some(_) => self.prune(&all, now).await,
        }
    }

    async fn add_snapshot(&self, last: &SnapshotName) -> Result<SnapshotName, Error> {
        let (name, stream) = self.take_snapshot(last.timeline, &last.owner).await?;
        self.archive.write_snapshot(&name, stream).await?;
        Ok(name)
    }

    /// Deletes the snapshots and the segments of recorded changes that the retention no longer covers from the backup archive. Snapshots
    /// are deleted last, so that if this is interrupted, the next call still finds the segments that are left.
    async fn prune(&self, all: &[SnapshotName], now: Timestamp) -> Result<(), Error> {
        let times: Vec<_> = all.iter().map(|name| name.time).collect();
        let (old, kept) = all.split_at(expired(&times, now, self.retention));
        let timelines: BTreeSet<_> = old.iter().map(|name| name.timeline).collect();
        for timeline in timelines {
            let mut segments = self.archive.segments(timeline, 0).await?;
            if timeline == kept[0].timeline {
                // The next leader continues from the last one.
                segments.pop();
                segments.retain(|name| name.upto <= kept[0].revision);
            }
            let deletions = stream::iter(segments).map(|name| async move { self.archive.delete(&name.path()).await });
            deletions.buffered(PARALLEL_DELETIONS).try_collect::<()>().await?;
        }
        for name in old {
            self.archive.delete(&name.path()).await?;
        }
        Ok(())
    }
}

/// Returns how many of the oldest snapshots can be deleted, because no restore to a time within `retention` needs them. `times` are the
/// times of the snapshots, oldest first.
///
/// The retention period counts back from the second-newest snapshot, so that a single jump of the clock deletes nothing.
fn expired(times: &[Timestamp], now: Timestamp, retention: Duration) -> usize {
    let [.., previous, _] = times else { return 0 };
    let horizon = now.min(*previous).checked_sub(retention).unwrap_or(Timestamp::MIN);
    let credible = times[..times.len() - 1].iter().enumerate().filter(|(_, time)| **time <= now);
    credible.take_while(|(_, time)| **time <= horizon).last().map_or(0, |(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_needed_to_restore_within_the_retention_period_are_kept_despite_clock_jumps() {
        let at = |second: &i64| Timestamp::from_second(*second).unwrap();
        for (times, now, expect) in [
            (&[100][..], 900, 0),
            (&[100, 106, 124, 130], 130, 0),
            (&[100, 106, 112, 130, 136], 136, 1),
            (&[100, 106, 112, 9000], 9000, 0),
            (&[100, 106, 112, 9000, 113], 113, 0),
            (&[100, 9000, 106, 130, 136], 136, 2),
            (&[100, 106, 112, 1], 1, 0),
            (&[100, 106, 1, 107, 113], 113, 0),
        ] {
            let all: Vec<_> = times.iter().map(at).collect();
            assert_eq!(expired(&all, at(&now), Duration::from_secs(24)), expect, "{times:?}");
        }
    }
}
