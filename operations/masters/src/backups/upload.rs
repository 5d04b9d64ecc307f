//! Uploads a master's newest scheduled snapshot to the bucket, and deletes old snapshots from the bucket. Saving local snapshots never
//! waits for an upload.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use health::Check;
use jiff::Timestamp;
use tokio::sync::watch;

use super::metrics::UPLOADS;
use super::{Bucket, Folder, Report};
use crate::copy;

pub const FIX: &str =
    "check the --etcd-s3 flags, and that the key may list, write and delete in the bucket; it is retried every minute";
const RETRY: Duration = Duration::from_secs(60);

/// Uploads each new scheduled snapshot to the bucket, and prunes old snapshots there according to the retention settings in `folder`. The
/// first upload round runs immediately, so that wrong flags are reported before a snapshot is due.
pub async fn run(bucket: Bucket, folder: Folder, server: PathBuf, mut report: watch::Receiver<Report>, check: Check) {
    // A restore of `latest` would take the copy's snapshot for the original's.
    while copy::is_copy(&server) {
        check.fail_with_fix(copy::NO_UPLOAD, "in a test of a backup, remove --etcd-s3");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let [successes, failures] = ["success", "failure"].map(|result| UPLOADS.with([result]));
    loop {
        let latest = report.borrow().last_good;
        let synced = sync(&bucket, &folder, latest).await;
        match synced {
            Ok(()) => successes.inc(),
            Err(_) => failures.inc(),
        }
        check.record(&synced.as_ref().map_err(|error| format!("{error:#}")));
        let newer = async { report.wait_for(|report| report.last_good != latest).await.is_ok() };
        tokio::select! {
            is_open = newer => if !is_open { return },
            () = tokio::time::sleep(RETRY), if synced.is_err() => {}
        }
    }
}

async fn sync(bucket: &Bucket, folder: &Folder, latest: Option<Timestamp>) -> Result<()> {
    // A listing that fails must not keep a snapshot from leaving this machine.
    if let Some(latest) = latest
        && let name = folder.name(latest)
        && !bucket.has(&name).await?
    {
        bucket.upload(&folder.file(latest)).await?;
        tracing::info!(name, %bucket, "uploaded a snapshot");
    }
    let listed = bucket.list().await?;
    let Some(latest) = latest else { return Ok(()) };
    let ours = listed.iter().filter_map(|saved| folder.taken(&saved.name));
    for taken in folder.surplus(ours.collect(), latest) {
        bucket.delete(&folder.name(taken)).await?;
    }
    Ok(())
}
