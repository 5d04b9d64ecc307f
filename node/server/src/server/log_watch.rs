//! Tells the follower of a log when to read again: by inotify, or by a timer if inotify instances are scarce.
//!
//! By default root has 128 inotify instances, which the agent shares with shims and pods. A log collector that follows every container of a
//! full node must neither take them all, nor fail for lack of them.

use std::path::Path;
use std::time::Duration;

use node_core::dir_watch::DirWatch;
use rustix::fs::inotify::WatchFlags;
use tokio::sync::{Semaphore, SemaphorePermit};

const MAX_INSTANCES: usize = 32;
const POLL_PERIOD: Duration = Duration::from_millis(500);

static INSTANCES: Semaphore = Semaphore::const_new(MAX_INSTANCES);

pub(super) struct LogWatch(Option<(DirWatch, SemaphorePermit<'static>)>);

impl LogWatch {
    pub(super) fn new(directory: &Path) -> LogWatch {
        let events = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
        let permit = INSTANCES.try_acquire().ok();
        LogWatch(permit.and_then(|permit| Some((DirWatch::new(directory, events).ok()?, permit))))
    }

    /// Waits until a file in the log directory may have changed.
    pub(super) async fn changed(&self) -> std::io::Result<()> {
        match &self.0 {
            Some((watch, _)) => drop(watch.changes().await?),
            None => tokio::time::sleep(POLL_PERIOD).await,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hundreds_of_log_followers_are_notified_of_a_write_with_few_inotify_instances() {
        let directory = tempfile::tempdir().unwrap();
        let watches: Vec<_> = (0..500).map(|_| LogWatch::new(directory.path())).collect();
        assert!(watches.iter().filter(|watch| watch.0.is_some()).count() <= MAX_INSTANCES);
        std::fs::write(directory.path().join("0.log"), "a line").unwrap();
        let all = futures::future::try_join_all(watches.iter().map(LogWatch::changed));
        let outcome = tokio::time::timeout(Duration::from_secs(60), all).await;
        outcome.unwrap().unwrap();
    }
}
