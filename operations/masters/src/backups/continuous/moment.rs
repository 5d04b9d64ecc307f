//! Reads a backup archive: the time ranges that it covers, and the store's state at a given point in time. It never returns the state at
//! any time other than the requested one.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use raft_store::{RestoreError, RestoreOptions};

use super::error::Gap;
use super::names::{SegmentName, SnapshotName, reach};
use super::segment::{Change, Segment};
use super::{Archive, Error};

const PARALLEL_DOWNLOADS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub enum Target {
    Time(Timestamp),
    Latest,
}

impl Target {
    fn includes(self, time: Timestamp) -> bool {
        !matches!(self, Self::Time(target) if time > target)
    }
}

/// The data for a point-in-time restore: a snapshot, and the last change of each key between the snapshot and the target time.
pub struct Moment {
    snapshot: PathBuf,
    changes: BTreeMap<Bytes, Change>,
    leases: BTreeMap<i64, i64>,
    revision: i64,
    time: Timestamp,
    /// The errors for which this point-in-time restore had to skip newer snapshots and start from an older one.
    pub warnings: Vec<Error>,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} of {:.3}", self.revision, self.time)
    }
}

/// The reason why a point-in-time restore stopped reading changes from the backup archive.
enum Stop {
    LaterChange,
    EndOfTimeline,
    Gap(Gap),
}

impl Moment {
    /// Reads and verifies the snapshot and the changes from the `archive` that are needed to restore to `target`. If the snapshot is in a
    /// bucket, it is downloaded to the file `download`, which the caller must remove.
    pub async fn fetch(archive: &Archive, target: Target, download: &Path) -> Result<Self, Error> {
        let all = archive.snapshots().await?;
        let first = all.first().ok_or_else(|| Error::Empty(archive.to_string()))?;
        if all.iter().any(|name| name.owner != first.owner) {
            return Err(Error::OtherCluster(archive.to_string()));
        }
        let starts = starts(&all, target);
        let best = *starts.first().ok_or(Error::TooEarly(first.time))?;
        let next = all.iter().find(|name| *name > best && !target.includes(name.time)).map(|name| name.time);
        let mut warnings = Vec::new();
        for start in starts {
            let snapshot = match archive.fetch_snapshot(start, download).await {
                Ok(file) => file,
                Err(error) => {
                    warnings.push(error);
                    continue;
                }
            };
            let mut moment = Self {
                snapshot,
                changes: BTreeMap::new(),
                leases: BTreeMap::new(),
                revision: start.revision,
                time: start.time,
                warnings,
            };
            let segments = archive.segments(start.timeline, start.revision).await?;
            let gap = match (moment.replay(archive, &segments, target).await?, target) {
                (Stop::LaterChange, _) | (Stop::EndOfTimeline, Target::Latest) => {
                    return Ok(moment);
                }
                (_, Target::Time(time)) if time == moment.time => return Ok(moment),
                (Stop::EndOfTimeline, _) if next.is_none() => {
                    return Err(Error::TooLate(moment.time));
                }
                (Stop::EndOfTimeline, _) => Gap::Missing(moment.revision),
                (Stop::Gap(gap), _) => gap,
            };
            return Err(Error::Gap { gap, last: Some(moment.time), next });
        }
        let earlier = windows(archive).await?.into_iter().rfind(|window| window.timeline < best.timeline.number);
        Err(Error::Gap {
            gap: Gap::Snapshot(Box::new(warnings.swap_remove(0))),
            last: earlier.map(|window| window.to),
            next,
        })
    }

    async fn replay(&mut self, archive: &Archive, segments: &[SegmentName], target: Target) -> Result<Stop, Error> {
        let downloads =
            stream::iter(0..segments.len()).map(|at| async move { (at, archive.read(&segments[at].path()).await) });
        let mut downloads = downloads.buffered(PARALLEL_DOWNLOADS);
        let mut gap = None;
        while let Some((at, packed)) = downloads.next().await {
            let (name, reached) = (&segments[at], self.revision);
            // Two leaders may have uploaded the same changes, so a later segment can make up for one that is unusable.
            if segments[at..].iter().all(|name| name.after > reached) {
                return Ok(Stop::Gap(gap.unwrap_or(Gap::Missing(reached))));
            }
            if !(name.after..name.upto).contains(&reached) {
                continue;
            }
            let segment = match Segment::unpack(name, &packed?) {
                Ok(segment) => segment,
                Err(damage) => {
                    gap = Some(Gap::Segment(format!("{archive}/{}", name.path()), damage));
                    continue;
                }
            };
            gap = None;
            self.leases.extend(segment.leases);
            for change in segment.changes.into_iter().filter(|change| change.revision > reached) {
                if change.revision > self.revision && !target.includes(change.time()) {
                    return Ok(Stop::LaterChange);
                }
                (self.revision, self.time) = (change.revision, self.time.max(change.time()));
                self.changes.insert(change.key.clone(), change);
            }
        }
        Ok(gap.map_or(Stop::EndOfTimeline, Stop::Gap))
    }

    /// Restores the cluster's data, as it was at this point in time, into the data directory of one member of a new cluster.
    pub fn restore(&self, options: &RestoreOptions) -> Result<(), RestoreError> {
        let mut changes: Vec<_> = self.changes.values().collect();
        changes.sort_by_key(|change| change.revision);
        raft_store::restore_and_advance(&self.snapshot, options, self.revision, |loader| {
            changes.into_iter().try_for_each(|change| {
                if let Some(ttl) = self.leases.get(&change.lease) {
                    loader.lease(change.lease, *ttl);
                }
                let (kind, kv) = change.to_event();
                loader.change(kind, kv)
            })
        })
    }
}

/// Returns the snapshots from which a restore to `target` can start, the best first. They all belong to the latest backup timeline that had
/// begun by the target time.
fn starts(all: &[SnapshotName], target: Target) -> Vec<&SnapshotName> {
    let mut starts: Vec<_> = all.iter().rev().filter(|name| target.includes(name.time)).collect();
    let timeline = starts.first().map(|name| name.timeline);
    starts.retain(|name| Some(name.timeline) == timeline);
    if let Target::Time(_) = target {
        // A clock that was far behind has given a late state an early time.
        starts.sort_by_key(|name| std::cmp::Reverse(name.time));
    }
    starts
}

/// A period of time that the backup archive covers: the cluster can be restored to any moment in it. The archive has a snapshot from the
/// start of the period, and all changes from then until its end.
pub struct Window {
    pub timeline: u32,
    /// The UID of the cluster's namespace `kube-system`.
    pub owner: String,
    pub from: Timestamp,
    pub to: Timestamp,
    /// The store's revision at the time `to`, which ends this period of the backup archive.
    pub revision: i64,
    /// Whether this restorable period of the backup archive ends because the next segment of changes is missing, although later segments
    /// exist.
    pub ends_at_gap: bool,
}

/// Returns the time periods for which the backup archive allows a point-in-time restore. They are derived from the names of the archive's
/// files. The content of the files is verified only by a restore.
pub async fn windows(archive: &Archive) -> Result<Vec<Window>, Error> {
    let mut windows = Vec::new();
    let all = archive.snapshots().await?;
    let mut covered = None;
    for start in &all {
        if covered >= Some((start.timeline, start.revision)) {
            continue;
        }
        let segments = archive.segments(start.timeline, start.revision).await?;
        let (reached, to) = reach(start, &segments);
        covered = Some((start.timeline, reached));
        windows.push(Window {
            timeline: start.timeline.number,
            owner: start.owner.clone(),
            from: start.time,
            to: to.max(start.time),
            revision: reached,
            ends_at_gap: segments.last().is_some_and(|last| last.upto > reached),
        });
    }
    Ok(windows)
}
