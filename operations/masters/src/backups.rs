//! Scheduled snapshots: each master saves a snapshot of its own store member, verifies it, and keeps the newest few, locally and optionally
//! in a bucket. The [`continuous`] backup runs in addition to them.

mod bucket;
pub mod continuous;
mod file;
mod folder;
mod format;
mod metrics;
mod saved;
mod upload;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use control_plane::Schedule;
use futures::future::{BoxFuture, OptionFuture, join4};
use futures::{FutureExt, TryStreamExt};
use health::Health;
use jiff::Timestamp;
use raft_store::Store;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use bucket::{Bucket, BucketOptions};
pub use file::save;
use folder::Folder;
pub use folder::ON_DEMAND_NAME;
pub use format::{restore, status};
pub use saved::Saved;

/// The retry delay after a failed snapshot, unless the next snapshot is due sooner.
const RETRY: Duration = Duration::from_secs(300);
/// The longest time that the snapshot scheduler sleeps before it reads the clock again. It is short because timers account neither for
/// changes of the clock nor for the time that a machine is suspended.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// The interval at which the snapshot directory is checked for the latest on-demand snapshot, so that the master's backup report can show
/// it.
const ON_DEMAND_PERIOD: Duration = Duration::from_secs(3);
/// The disk space that a snapshot must leave free, since the store may share the disk.
const SPARE_BYTES: u64 = 256 << 20;

/// What a master reports about its snapshots.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The time of the last snapshot that was saved and verified successfully.
    pub last_good: Option<Timestamp>,
    /// The reason why the last attempt to take a scheduled snapshot failed, if it did.
    pub error: Option<String>,
    /// The time at which `xebec snapshot save` last wrote into the directory. Such a snapshot does not affect the backup schedule.
    #[serde(skip)]
    last_on_demand: Option<Timestamp>,
    /// The status of the continuous backup, or `None` if it is turned off.
    pub continuous: Option<continuous::Status>,
    #[serde(skip)]
    progress: Option<Arc<continuous::Progress>>,
}

impl Report {
    /// Returns a copy of the master's backup report for display. In the copy, the time of the last good snapshot also covers on-demand
    /// snapshots, and the status of the continuous backup is current.
    pub(crate) fn current(&self) -> Self {
        Self {
            last_good: self.last_good.max(self.last_on_demand),
            continuous: self.progress.as_ref().map(|progress| progress.status()),
            ..self.clone()
        }
    }
}

/// When a master saves snapshots, and where it keeps them.
pub struct ScheduleOptions {
    pub is_enabled: bool,
    pub schedule: Schedule,
    /// The directory for snapshots; `DATA_DIR/server/snapshots` if none is given.
    pub directory: Option<PathBuf>,
    /// How many snapshots are kept in the directory; 0 keeps all.
    pub retention: usize,
    pub bucket: Option<Bucket>,
    pub bucket_retention: usize,
    pub continuous: Option<continuous::Options>,
}

/// The background tasks of a master's backups.
pub struct Tasks {
    /// The task that takes the backups, which runs until it is dropped.
    pub run: BoxFuture<'static, ()>,
    /// The future that uploads the store's last changes to the continuous backup. Await it after the future in the field `run` was dropped,
    /// and before the store stops.
    pub flush: BoxFuture<'static, ()>,
}

/// Returns the directory for the snapshots of the master in `server`. A test copy ignores the `configured` one, which it may share with its
/// original.
pub fn snapshot_dir(server: &Path, configured: Option<PathBuf>) -> PathBuf {
    match configured {
        Some(directory) if !crate::copy::is_test_copy(server) => directory,
        _ => server.join("snapshots"),
    }
}

/// Sets up scheduled snapshots, and returns their report and the tasks that keep it current. Returns `None` if snapshots are turned off.
pub fn schedule(
    options: ScheduleOptions,
    store: &Store,
    server: &Path,
    name: &str,
    health: &Health,
) -> Option<(watch::Receiver<Report>, Tasks)> {
    let folder = Folder {
        path: snapshot_dir(server, options.directory),
        prefix: format!("{name}-{:x}-", store.status().cluster_id),
        retention: options.retention,
    };
    let backup = options.continuous.map(|options| Arc::new(continuous::Backup::new(options, store.clone(), health)));
    let (sender, report) =
        watch::channel(Report { progress: backup.as_ref().map(|backup| backup.progress.clone()), ..Report::default() });
    let (schedule, store) = (options.schedule, store.clone());
    let bucket = options.bucket.map(|bucket| (bucket, health.check("snapshot-upload", upload::FIX)));
    let retention = options.bucket_retention;
    let server = server.to_owned();
    let flush = backup.clone().map(|backup| async move { backup.flush().await });
    let flush = OptionFuture::from(flush).map(drop).boxed();
    let start = move || {
        let uploading = bucket.clone().map(|(bucket, check)| {
            let folder = Folder { retention, ..folder.clone() };
            upload::run(bucket, folder, server.clone(), sender.subscribe(), check)
        });
        let saving = run(schedule.clone(), folder.clone(), store.clone(), sender.clone());
        let noticing = notice_on_demand(folder.clone(), sender.clone());
        let continuous = backup.clone().map(|backup| backup.run(server.clone()).boxed());
        join4(saving, noticing, OptionFuture::from(uploading), OptionFuture::from(continuous)).map(drop)
    };
    // A snapshot that fails is in the report, and leaves the master ready.
    let check = health.check("snapshot-schedule", api_server::TASK_FIX);
    let run = check.keep_running(CancellationToken::new(), start).boxed();
    options.is_enabled.then_some((report, Tasks { run, flush }))
}

async fn run(schedule: Schedule, folder: Folder, store: Store, report: watch::Sender<Report>) {
    let last_good = aside(&folder, Folder::last_good).await.unwrap_or_default();
    report.send_modify(|report| report.last_good = last_good);
    let _metrics = metrics::show(report.subscribe(), schedule.clone());
    // One that was missed while the master was down is due at once.
    let mut next = schedule.after(last_good.unwrap_or(Timestamp::MAX).min(Timestamp::now()));
    while let Some(mut due) = next {
        while let Ok(left) = Duration::try_from(due.duration_since(Timestamp::now())) {
            tokio::time::sleep(left.min(LONGEST_WAIT)).await;
            // The clock may have been set back.
            due = due.min(schedule.after(Timestamp::now()).unwrap_or(due));
        }
        let error = take(&folder, &store, &report).await.err();
        let error = error.map(|error| format!("{error:#}"));
        next = schedule.after(Timestamp::now());
        if let Some(error) = &error {
            tracing::error!(error, "a scheduled snapshot failed");
            next = next.min(Some(Timestamp::now() + RETRY));
        }
        report.send_modify(|report| report.error = error);
    }
    std::future::pending().await
}

async fn notice_on_demand(folder: Folder, report: watch::Sender<Report>) {
    loop {
        let last = aside(&folder, Folder::last_on_demand).await.unwrap_or_default();
        report.send_if_modified(|report| std::mem::replace(&mut report.last_on_demand, last) != last);
        health::tick(ON_DEMAND_PERIOD).await;
    }
}

async fn take(folder: &Folder, store: &Store, report: &watch::Sender<Report>) -> Result<()> {
    // A master that is cut off would replace its snapshots with copies of one old state.
    store.read_index().await.context("this master has no quorum")?;
    let (now, snapshot) = (Timestamp::now(), store.snapshot().await?);
    let (free, needed) = (aside(folder, Folder::prepare).await?, snapshot.size + SPARE_BYTES);
    ensure!(
        free >= needed,
        "{} has {} MiB free, and {} MiB are needed: free up space, or set --etcd-snapshot-dir",
        folder.path.display(),
        free >> 20,
        needed >> 20
    );
    let file = folder.file(now);
    let status = save(&file, snapshot.err_into()).await?;
    tracing::info!(file = %file.display(), revision = status.revision, "saved a snapshot");
    report.send_modify(|report| report.last_good = Some(now));
    aside(folder, move |folder| folder.prune(now)).await
}

/// Runs `work` on the snapshot directory in a blocking thread, since the directory may be on a network, and slow.
async fn aside<T: Send + 'static>(
    folder: &Folder,
    work: impl FnOnce(&Folder) -> Result<T> + Send + 'static,
) -> Result<T> {
    let folder = folder.clone();
    spawn_blocking(move || work(&folder)).await?
}
