//! Upgrades the format of this member's data directory, once its start has proven to last (ADR 0151). A start that is rejected leaves
//! the data as the former version can open it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::prober::Prober;
use crate::data_dir::{COMPACT_FORMAT, DataDir};
use crate::limits;
use crate::threads::spawn_blocking;

/// The retry delay after the new format version could not be written, such as on a full disk.
const RETRY: Duration = Duration::from_secs(60);

pub struct FormatUpgrade {
    pub data_dir: Arc<DataDir>,
    /// The delay before the data directory is upgraded to the newest format. It counts from when all members are able to read that format.
    pub delay: Duration,
}

impl FormatUpgrade {
    /// Upgrades the data directory to the newest format once all members have been able to read that format for `self.delay`. Returns when
    /// the directory has the newest format.
    pub async fn run(self, prober: &Prober) {
        let mut since = None;
        while !self.data_dir.is_compact() {
            let all_read = prober.all_read(COMPACT_FORMAT);
            since = all_read.then(|| since.unwrap_or_else(Instant::now));
            if since.is_none_or(|since| since.elapsed() < self.delay) {
                sleep(limits::PROBE_INTERVAL).await;
            } else if let Err(error) = self.raise().await {
                tracing::warn!(%error, "failed to raise the format of the data directory; retrying");
                sleep(RETRY).await;
            } else {
                prober.integrity.log.compress();
                tracing::info!(format = COMPACT_FORMAT, "raised the format of the data directory");
            }
        }
    }

    async fn raise(&self) -> io::Result<()> {
        let data_dir = self.data_dir.clone();
        spawn_blocking(move || data_dir.make_compact()).await?
    }
}
