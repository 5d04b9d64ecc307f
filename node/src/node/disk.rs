//! The check `disk`: free bytes and inodes where the data directory is. DiskPressure follows the same rule.

use std::sync::Arc;
use std::time::Duration;

use super::eviction::{EvictionHard, Resource};
use super::machine::Free;
use crate::config::AgentConfig;

const PERIOD: Duration = Duration::from_secs(2);
const STAT_TIMEOUT: Duration = Duration::from_secs(5);
/// With less than this no pod starts, whatever `--eviction-hard` says.
const MIN_FREE_BYTES: u64 = 4 << 20;
const MIN_FREE_INODES: u64 = 64;
const FIX: &str = "delete pods, images or files on that filesystem, or enlarge it";

/// What the disk is short of, if of anything. The text stays the same while the amounts change.
pub(super) fn shortage(eviction: &EvictionHard, free: &Free) -> Option<String> {
    let bytes = eviction.least(Resource::Disk, free.disk.all);
    let inodes = eviction.least(Resource::Inodes, free.inodes.all);
    let (bytes, inodes) = (bytes.max(MIN_FREE_BYTES), inodes.max(MIN_FREE_INODES));
    // Some filesystems count no inodes.
    if free.disk.all > 0 && free.disk.free < bytes {
        Some(format!("less than {} MiB are free", bytes >> 20))
    } else if free.inodes.all > 0 && free.inodes.free < inodes {
        Some(format!("fewer than {inodes} inodes are free"))
    } else {
        None
    }
}

/// Never returns.
pub(crate) async fn probe_disk(config: Arc<AgentConfig>) {
    let check = config.health.check("disk", FIX);
    let probe = || {
        let config = config.clone();
        async move {
            let directory = config.data_dir.clone();
            let free = tokio::task::spawn_blocking(move || Free::read(&directory)).await;
            match shortage(&config.eviction_hard, &free.unwrap_or_default()) {
                Some(short) => Err(format!("{short} in {}", config.data_dir.display())),
                None => Ok(()),
            }
        }
    };
    check.probe(PERIOD, STAT_TIMEOUT, probe).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Supply;

    #[test]
    fn bytes_and_inodes_count_with_and_without_thresholds() {
        let check = |thresholds: &str, mebibytes: u64, (free, all), expected: Option<&str>| {
            let free = Free {
                disk: Supply {
                    free: mebibytes << 20,
                    all: 1000 << 20,
                },
                inodes: Supply { free, all },
                ..Free::default()
            };
            let found = shortage(&thresholds.parse().unwrap(), &free);
            assert_eq!(found.as_deref(), expected);
        };
        let usual = EvictionHard::DEFAULT;
        check(usual, 50, (500, 10_000), None);
        check(usual, 49, (500, 10_000), Some("less than 50 MiB are free"));
        check(
            usual,
            50,
            (499, 10_000),
            Some("fewer than 500 inodes are free"),
        );
        check(usual, 50, (0, 0), None);
        check("", 5, (100, 10_000), None);
        check("", 0, (100, 10_000), Some("less than 4 MiB are free"));
        check("", 5, (0, 10_000), Some("fewer than 64 inodes are free"));
    }
}
