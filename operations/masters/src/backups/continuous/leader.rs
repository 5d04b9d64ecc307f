//! Starts the continuous backup on a master that has become the leader. It continues the backup's last timeline if it can prove that no
//! change is missing from it, and otherwise begins a new timeline.

use std::convert::Infallible;

use bytes::Bytes;
use futures::future::try_join;
use health::Backoff;
use raft_store::{KeyRange, WatchRequest, Watcher};
use serde_json::Value;
use tokio::sync::watch;

use super::changes::{IDLE_KEY, Position};
use super::names::{SegmentName, SnapshotName, Timeline};
use super::segment::{Change, Segment};
use super::{Backup, Error, HOUSEKEEPING, INTERVAL};
use crate::json_key;

/// The key of the namespace whose UID identifies a cluster.
pub const KUBE_SYSTEM: Bytes = Bytes::from_static(b"/registry/namespaces/kube-system");

impl Backup {
    pub(super) async fn lead(&self) {
        let mut backoff = Backoff::new(INTERVAL, HOUSEKEEPING / 2);
        loop {
            self.progress.set_has_snapshot(false);
            let Err(error) = self.write_timeline().await;
            *self.end.lock() = None;
            if self.check.passes() {
                backoff.reset();
            }
            self.check.fail(health::describe(&error));
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn write_timeline(&self) -> Result<Infallible, Error> {
        let (_, namespace) = json_key::get::<Value>(&self.store, KUBE_SYSTEM).await?.ok_or(Error::NoIdentity)?;
        let owner = namespace["metadata"]["uid"].as_str().ok_or(Error::NoIdentity)?;
        let all = self.own_snapshots(owner).await?;
        let cluster_id = self.store.status().cluster_id;
        let newest = all.last().filter(|name| name.timeline.cluster_id == cluster_id);
        let (newest, position, first) = if let Some(newest) = newest
            && let Some(position) = self.resume(newest, &all).await?
        {
            (newest.clone(), position, None)
        } else {
            let number = all.last().map_or(1, |name| name.timeline.number.saturating_add(1));
            let (name, stream) = self.take_snapshot(Timeline { number, cluster_id }, owner).await?;
            if newest.is_some() {
                tracing::warn!(number, "the continuous backup has a gap, and begins a new timeline");
            }
            (name.clone(), Position::at_snapshot(&name), Some(stream))
        };
        let timeline = newest.timeline;
        let (uploaded, written) = watch::channel(position.clone());
        // A slow snapshot must not let compaction overtake the changes that follow it.
        let snapshots = async {
            if let Some(stream) = first {
                self.archive.write_snapshot(&newest, stream).await?;
            }
            tracing::info!(archive = %self.archive, %timeline, "writing the continuous backup");
            self.progress.set_has_snapshot(true);
            self.check.pass();
            self.keep_snapshots(newest, written).await
        };
        let both = try_join(snapshots, self.upload_changes(timeline, position, uploaded)).await;
        both.map(|(never, _)| never)
    }

    /// Returns the archive's snapshots, unless they are of another cluster or end with those of this cluster's successor.
    pub(super) async fn own_snapshots(&self, owner: &str) -> Result<Vec<SnapshotName>, Error> {
        let all = self.archive.snapshots().await?;
        if all.iter().any(|name| name.owner != owner) {
            return Err(Error::OtherCluster(self.archive.to_string()));
        }
        // Every restore and reset raises the revision above all that the former cluster can reach.
        let status = self.store.status();
        match all.last() {
            Some(last) if last.timeline.cluster_id != status.cluster_id && last.revision > status.revision => {
                Err(Error::Replaced(last.timeline.number))
            }
            _ => Ok(all),
        }
    }

    /// Returns the position from which the backup can resume: the end of the archived history that the snapshot `newest` belongs to.
    /// Returns `None` if the store's history is not a continuation of it.
    async fn resume(&self, newest: &SnapshotName, all: &[SnapshotName]) -> Result<Option<Position>, Error> {
        let timeline = newest.timeline;
        let last = match self.archive.segments(timeline, newest.revision).await?.pop() {
            None => self.archive.segments(timeline, 0).await?.pop(),
            last => last,
        };
        let end = match &last {
            Some(last) => Position::at_segment(last),
            None => Position::at_snapshot(all.iter().find(|name| name.timeline == timeline).unwrap_or(newest)),
        };
        if end.uploaded.max(newest.revision) > self.store.read_index().await? {
            return Ok(None);
        }
        let compacted = self.store.compacted_revision();
        if end.uploaded < compacted {
            let idle = json_key::get::<Position>(&self.store, IDLE_KEY).await?.map(|(_, idle)| idle);
            return Ok(idle.filter(|idle| idle.uploaded == end.uploaded && idle.seen >= compacted));
        }
        match last {
            Some(last) if !self.is_in_history(&last).await? => Ok(None),
            _ => Ok(Some(end)),
        }
    }

    /// Returns whether the last change in an archived segment is also in the store's history. It may not be if the machine was reverted to
    /// a disk image, because the store then reuses the same revisions for other changes.
    async fn is_in_history(&self, name: &SegmentName) -> Result<bool, Error> {
        let segment = Segment::unpack(name, &self.archive.read(&name.path()).await?);
        let Some(last) = segment.ok().and_then(|mut segment| segment.changes.pop()) else {
            return Ok(false);
        };
        let events = self.watch_from(last.revision)?.next().await?.events;
        Ok(events.iter().any(|event| Change::new(event, last.time()) == last))
    }

    pub(super) fn watch_from(&self, start_revision: i64) -> Result<Watcher, Error> {
        Ok(self.store.watch(WatchRequest { range: KeyRange::all(), start_revision, ..WatchRequest::default() })?)
    }
}
