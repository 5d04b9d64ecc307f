//! Continuous backup: the leader writes snapshots and the store's changes to an archive, from which the state at any point in time can be
//! restored (ADR 0123).
//!
//! The module `leader` determines where to continue in the archive, and then runs `changes` and `snapshots` concurrently. The module
//! `moment` reads the archive for a restore.

mod archive;
mod changes;
mod error;
mod leader;
mod moment;
mod names;
mod progress;
mod segment;
mod snapshots;
#[cfg(test)]
mod tests;
mod times;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use health::{Check, Health};
use parking_lot::Mutex;
use raft_store::Store;

use crate::copy;
pub use archive::Archive;
use changes::Position;
pub use error::Error;
pub use leader::KUBE_SYSTEM;
pub use moment::{Moment, Target, Window, windows};
use names::Timeline;
pub(super) use progress::Progress;
pub use progress::Status;
use times::Times;

const FIX: &str = "check that the bucket or folder of the continuous backup can be read and written; if it is full, lower --continuous-backup-retention; it is retried";
/// How long the store's changes are collected into one segment of the continuous backup.
const INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 3_000 });
/// The interval of two routine tasks of the continuous backup. While there are no changes to upload, the leader records the backup's
/// position in the store. It also checks that the archive still has the newest snapshot. The interval is far below the five minutes of
/// history that the store keeps after a compaction.
const HOUSEKEEPING: Duration = INTERVAL.saturating_mul(20);

pub struct Options {
    pub archive: Archive,
    /// The minimum time for which the continuous backup keeps each past state restorable.
    pub retention: Duration,
}

/// The continuous backup as it runs on one master.
pub(super) struct Backup {
    archive: Archive,
    retention: Duration,
    store: Store,
    times: Times,
    /// The position up to which this master has written the backup archive. It is `Some` only while this master is uploading, or after it
    /// was stopped while uploading.
    end: Mutex<Option<(Timeline, Position)>>,
    pub progress: Arc<Progress>,
    check: Check,
    snapshot_check: Check,
}

impl Backup {
    pub fn new(Options { archive, retention }: Options, store: Store, health: &Health) -> Self {
        Self {
            progress: Arc::new(Progress::new(archive.to_string())),
            archive,
            retention,
            times: Times::new(store.clone()),
            end: Mutex::default(),
            store,
            check: health.check("continuous-backup", FIX),
            snapshot_check: health.check("continuous-backup-snapshot", FIX),
        }
    }

    /// Runs this master's part in the continuous backup, until the future is dropped or the store stops.
    pub async fn run(self: Arc<Self>, server: PathBuf) {
        let _metrics = self.progress.clone().show();
        while copy::is_copy(&server) {
            let fix = "promote it if the original is lost; in a test of a backup, remove the --continuous-backup flags";
            self.check.fail_with_fix(copy::NO_UPLOAD, fix);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        tokio::select! {
            () = self.times.follow() => {}
            _ = self.follow_leadership() => {}
        }
    }

    async fn follow_leadership(&self) -> Option<()> {
        let mut leadership = self.store.leadership();
        loop {
            *self.end.lock() = None;
            self.progress.set_active(false);
            self.check.pass();
            self.snapshot_check.pass();
            leadership.wait_for(|now| now.is_leader).await.ok()?;
            self.progress.set_active(true);
            let deposed = async { leadership.wait_for(|now| !now.is_leader).await.is_ok() };
            tokio::select! {
                _ = deposed => {}
                () = self.lead() => {}
            }
            leadership.has_changed().ok()?;
        }
    }
}
