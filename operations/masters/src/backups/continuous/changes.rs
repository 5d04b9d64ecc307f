//! Collects the store's changes into backup segments, and uploads one segment at a time. Changes that are made during an upload wait in the
//! store's history.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use raft_store::{Event, EventKind, PutRequest, Watcher};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::names::{SegmentName, SnapshotName, Timeline};
use super::segment::{Change, Segment};
use super::{Backup, Error, HOUSEKEEPING, INTERVAL};
use crate::{heartbeat, versions, witness};

/// The store key under which the leader records the [`Position`] of the continuous backup while there are no changes to upload.
pub const IDLE_KEY: Bytes = Bytes::from_static(b"/xebec/backup");
const LEASES: &str = "/registry/leases/";
/// The total size of a segment's keys and values, in bytes, at which the segment is uploaded without further waiting.
const FULL_BYTES: usize = 4 << 20;
/// The time to live that a segment of the continuous backup records for a lease which had already expired or been revoked when the segment
/// was written.
const ENDED_LEASE_SECONDS: i64 = 60;
/// How long a master that stops waits for its last uploads.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping master waits for the leader to report the remaining time to live of the leases in its last backup segment. The wait
/// is short because the other masters may be stopping too, so that there is no leader.
const FLUSH_LEASES_TIMEOUT: Duration = Duration::from_secs(1);

/// The position up to which a timeline of the continuous backup has been written.
#[derive(Clone, Serialize, Deserialize)]
pub struct Position {
    /// The revision of the last change that has been uploaded to the archive of the continuous backup.
    pub uploaded: i64,
    pub time: Timestamp,
    /// The revision up to which the store's changes have been examined. Each of them has either been uploaded or needs no upload.
    pub seen: i64,
}

impl Position {
    pub fn at_snapshot(name: &SnapshotName) -> Self {
        Self { uploaded: name.revision, time: name.time, seen: name.revision }
    }

    pub fn at_segment(name: &SegmentName) -> Self {
        Self { uploaded: name.upto, time: name.time, seen: name.upto }
    }
}

#[derive(PartialEq)]
enum Upload {
    Never,
    WithOthers,
    Soon,
}

fn when_to_upload(event: &Event) -> Upload {
    let is_below = |prefix: &str| event.kv.key.starts_with(prefix.as_bytes());
    let is_renewal = is_below(LEASES) && event.kind == EventKind::Put && !event.is_create();
    if is_renewal || is_below(heartbeat::PREFIX) || is_below(witness::REPORTS) || event.kv.key == IDLE_KEY {
        Upload::Never
    } else if is_below(LEASES) || is_below(versions::PREFIX) {
        Upload::WithOthers
    } else {
        Upload::Soon
    }
}

impl Backup {
    pub(super) async fn upload_changes(
        &self,
        timeline: Timeline,
        mut position: Position,
        uploaded: watch::Sender<Position>,
    ) -> Result<Infallible, Error> {
        let mut watcher = self.watch_from(position.seen + 1)?;
        loop {
            self.progress.set_waiting_since(None);
            *self.end.lock() = Some((timeline, position.clone()));
            if let Some(mut segment) = self.collect(&mut watcher, &mut position, i64::MAX).await? {
                self.add_leases(&mut segment).await?;
                position = self.upload(timeline, &position, segment).await?;
                uploaded.send_replace(position.clone());
            }
        }
    }

    /// Uploads the store's last changes to the continuous backup when this master stops. They are the changes that were pending when
    /// [`Self::run`] was dropped, and those that have been applied since. It needs no quorum.
    pub async fn flush(&self) {
        let end = self.end.lock().take();
        let Some((timeline, position)) = end else {
            return;
        };
        let error = match timeout(FLUSH_TIMEOUT, self.upload_rest(timeline, position)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => health::describe(&error),
            Err(_) => "timed out".to_owned(),
        };
        tracing::warn!(%error, "failed to upload the last changes to the continuous backup; the next leader uploads them");
    }

    async fn upload_rest(&self, timeline: Timeline, mut position: Position) -> Result<(), Error> {
        let last = self.store.revision();
        while position.seen < last {
            let mut watcher = self.watch_from(position.seen + 1)?;
            let Some(mut segment) = self.collect(&mut watcher, &mut position, last).await? else {
                break;
            };
            let _ = timeout(FLUSH_LEASES_TIMEOUT, self.add_leases(&mut segment)).await;
            position = self.upload(timeline, &position, segment).await?;
        }
        Ok(())
    }

    /// Records in a backup segment the TTL of each lease that the segment's changes refer to. If the call fails or is cancelled, the leases
    /// that it has not looked up yet are recorded as expired.
    async fn add_leases(&self, segment: &mut Segment) -> Result<(), Error> {
        for change in segment.changes.iter().filter(|change| change.lease != 0) {
            segment.leases.insert(change.lease, ENDED_LEASE_SECONDS);
        }
        for (lease, seconds) in &mut segment.leases {
            let found = self.store.lease_time_to_live(*lease, false).await?;
            if found.granted_ttl > 0 {
                *seconds = found.granted_ttl;
            }
        }
        Ok(())
    }

    /// Uploads a segment of changes to the backup archive, retrying until it is written. Returns the position at the end of that segment,
    /// from which the next segment continues.
    async fn upload(&self, timeline: Timeline, after: &Position, segment: Segment) -> Result<Position, Error> {
        let last = segment.changes.last().expect("a change has made it due");
        let name = SegmentName { timeline, upto: last.revision, after: after.uploaded, time: last.time() };
        let packed = spawn_blocking(move || segment.pack(&name)).await?;
        while let Err(error) = self.archive.write(&name.path(), packed.clone()).await {
            self.check.fail(health::describe(&error));
            sleep(INTERVAL).await;
        }
        self.check.pass();
        Ok(Position::at_segment(&name))
    }

    /// Collects the store's changes into a backup segment until the segment is due for upload, or until the revision `last` is reached.
    /// Returns `None` if no change up to that revision needs to be uploaded.
    async fn collect(
        &self,
        watcher: &mut Watcher,
        position: &mut Position,
        last: i64,
    ) -> Result<Option<Segment>, Error> {
        let (mut segment, mut bytes, mut due) = (Segment::default(), 0, None);
        let mut recorded = Instant::now();
        while bytes < FULL_BYTES {
            // A batch that is ready is returned even after the deadline, so a backlog makes full segments.
            let batch = match due {
                None => watcher.next().await?,
                Some(due) => match timeout_at(due, watcher.next()).await {
                    Ok(batch) => batch?,
                    Err(_) => break,
                },
            };
            for event in &batch.events {
                let upload = when_to_upload(event);
                if upload == Upload::Never {
                    continue;
                }
                let time = self.times.of(event.kv.mod_revision);
                if upload == Upload::Soon && due.is_none() {
                    let age = self.times.now().duration_since(time).try_into().unwrap_or_default();
                    let since = Instant::now().checked_sub(age).unwrap_or_else(Instant::now);
                    self.progress.set_waiting_since(Some(since.into_std()));
                    due = Some(since + INTERVAL);
                }
                bytes += event.kv.key.len() + event.kv.value.len();
                segment.changes.push(Change::new(event, time));
            }
            if batch.revision >= last {
                return Ok(due.map(|_| segment));
            }
            if due.is_none() && recorded.elapsed() >= HOUSEKEEPING {
                position.seen = batch.revision;
                self.record_idle(position).await;
                recorded = Instant::now();
            }
        }
        Ok(Some(segment))
    }

    async fn record_idle(&self, position: &Position) {
        if let Some((_, end)) = self.end.lock().as_mut() {
            end.seen = position.seen;
        }
        let put = PutRequest {
            key: IDLE_KEY,
            value: serde_json::to_vec(position).expect("a position is JSON").into(),
            ..PutRequest::default()
        };
        // Without it, the next leader may have to begin a new timeline.
        if let Err(error) = self.store.with_reserve().put(put).await {
            tracing::debug!(%error, "failed to record the position of the continuous backup");
        }
    }
}
