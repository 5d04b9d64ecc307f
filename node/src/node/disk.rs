//! The node's health check `disk`, which checks the free bytes and inodes on the file system of the data directory. While it fails, the
//! DiskPressure condition is True, even before the eviction manager has started.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use file_util::disk_space::DiskSpace;

use node_core::config::AgentConfig;
use node_core::thresholds::{Signal, Thresholds};

const PERIOD: Duration = Duration::from_secs(5);
const STAT_TIMEOUT: Duration = Duration::from_secs(5);
/// The free disk space below which no pod starts, regardless of `--eviction-hard`.
const MIN_FREE_BYTES: u64 = 4 << 20;
const MIN_FREE_INODES: u64 = 64;
const FIX: &str = "delete pods, images or files on that filesystem, or enlarge it";

/// Returns a message if the disk at `path` has too few free bytes or inodes. The message names the threshold and not the free amount, so it
/// stays the same while that amount changes.
pub(super) fn shortage_at(hard: &Thresholds, path: &Path) -> Option<String> {
    shortage(hard, DiskSpace::of(path).ok()?)
}

fn shortage(hard: &Thresholds, disk: DiskSpace) -> Option<String> {
    let bytes = hard.of(Signal::NodeFs, disk.bytes.total);
    let inodes = hard.of(Signal::NodeFsInodes, disk.inodes.total);
    let (bytes, inodes) = (bytes.max(MIN_FREE_BYTES), inodes.max(MIN_FREE_INODES));
    if disk.bytes.total > 0 && disk.bytes.available < bytes {
        Some(format!("less than {} MiB are free", bytes >> 20))
    } else if disk.available_inodes() < inodes {
        Some(format!("fewer than {inodes} inodes are free"))
    } else {
        None
    }
}

/// Periodically updates the health check `disk`. Never returns.
pub(crate) async fn probe_disk(config: Arc<AgentConfig>) {
    let check = config.health.check("disk", FIX);
    let probe = || {
        let config = config.clone();
        async move {
            let look = move || {
                let short = shortage_at(&config.kubelet.eviction_hard, &config.data_dir)?;
                Some(format!("{short} in {}", config.data_dir.display()))
            };
            let cause = tokio::task::spawn_blocking(look).await;
            cause.ok().flatten().map_or(Ok(()), Err)
        }
    };
    check.probe(PERIOD, STAT_TIMEOUT, probe).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_health_check_fails_on_too_few_free_bytes_or_inodes_even_without_eviction_thresholds() {
        let check = |thresholds: &str, mebibytes: u64, (free, all), expected: Option<&str>| {
            let usage = |available, total| file_util::disk_space::Usage { total, free: available, available };
            let disk = DiskSpace { bytes: usage(mebibytes << 20, 1000 << 20), inodes: usage(free, all) };
            let found = shortage(&thresholds.parse().unwrap(), disk);
            assert_eq!(found.as_deref(), expected);
        };
        let usual = Thresholds::DEFAULT_HARD;
        check(usual, 50, (500, 10_000), None);
        check(usual, 49, (500, 10_000), Some("less than 50 MiB are free"));
        check(usual, 50, (499, 10_000), Some("fewer than 500 inodes are free"));
        check(usual, 50, (0, 0), None);
        check("", 5, (100, 10_000), None);
        check("", 0, (100, 10_000), Some("less than 4 MiB are free"));
        check("", 5, (0, 10_000), Some("fewer than 64 inodes are free"));
    }
}
