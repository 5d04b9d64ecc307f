//! The node's health check `disk`, which checks that the data directory has free bytes and inodes, and that it and the disks of logs
//! and images can be written. While it fails, the DiskPressure condition is True, so the node takes no new pods. Only the eviction manager
//! evicts any.
//!
//! It leaves a disk for local volumes alone: few pods need that one, and a write that stalls there would keep this process from ending.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use file_util::disk_space::DiskSpace;
use health::{Check, Problem};
use node_core::config::AgentConfig;
use node_core::thresholds::{Signal, Thresholds};
use node_runtime::logs::LOG_ROOT;
use rustix::io::Errno;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const PERIOD: Duration = Duration::from_secs(5);
/// While all is well, only every so many rounds write, which spares flash memory.
const ROUNDS_PER_WRITE: u32 = 6;
/// How long a round may take. A busy SD card can need half a minute to sync a file.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK: &str = "disk";
/// The free disk space below which no pod starts, regardless of `--eviction-hard`.
const MIN_FREE_BYTES: u64 = 4 << 20;
const MIN_FREE_INODES: u64 = 64;
const FIX: &str = "delete pods, images or files on that filesystem, or enlarge it";
const WRITE_FIX: &str = "see `dmesg` for errors of that disk, and repair or replace it";

/// Returns a message if the disk at `path` has too few free bytes or inodes. The message names the threshold and not the free amount, so it
/// stays the same while that amount changes.
fn shortage_at(hard: &Thresholds, path: &Path) -> Option<String> {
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

/// Returns why the node has DiskPressure whatever the eviction manager says. It looks at the free space itself, so that the first status of
/// a run does not lack it.
pub(super) fn pressure(config: &AgentConfig, problems: &[Problem]) -> Option<String> {
    let reported = || Some(problems.iter().find(|problem| problem.check == CHECK)?.cause.clone());
    shortage_at(&config.kubelet.eviction_hard, &config.data_dir).or_else(reported)
}

/// Writes and syncs a file without a name, so that nothing stays behind, on the disk that has or will have `directory`.
fn write_to(directory: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(directory.ancestors().find(|path| path.exists()).unwrap_or(directory))?;
    file.write_all(b"x")?;
    file.sync_data()
}

/// Returns what is wrong with the disks, and its fix.
fn look(config: &AgentConfig, writes: bool) -> Option<(String, &'static str)> {
    let data = &config.data_dir;
    if let Some(short) = shortage_at(&config.kubelet.eviction_hard, data) {
        return Some((format!("{short} in {}", data.display()), FIX));
    }
    let directories = [data, Path::new(LOG_ROOT), &data.join("containerd/root")];
    directories.into_iter().filter(|_| writes).find_map(|directory| {
        let error = write_to(directory).err()?;
        let is_broken = matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO));
        let fix = if error.kind() == io::ErrorKind::StorageFull { FIX } else { WRITE_FIX };
        // Pods run beside a full disk for logs, and nothing would ever free it.
        (is_broken || directory == data).then(|| (format!("cannot write to {}: {error}", directory.display()), fix))
    })
}

/// Runs one round on a thread of its own. If it stalls, the check says so until that thread has returned, and no second one is started.
async fn report(check: &Check, data_dir: &Path, round: impl Future<Output = Option<(String, &'static str)>>) {
    let mut round = std::pin::pin!(round);
    let problem = match timeout(STALL_TIMEOUT, &mut round).await {
        Ok(problem) => problem,
        Err(_) => {
            let cause = format!(
                "the disk of {}, or of the logs or images, has not responded for {STALL_TIMEOUT:?}",
                data_dir.display()
            );
            check.fail_with_fix(cause, WRITE_FIX);
            round.await
        }
    };
    check.fail_each(problem);
}

/// Periodically updates the health check `disk`. Never returns.
pub(crate) async fn probe_disk(config: Arc<AgentConfig>) {
    let check = config.health.check(CHECK, FIX);
    for round in (0..ROUNDS_PER_WRITE).cycle() {
        let (shared, writes) = (config.clone(), round == 0 || !check.passes());
        let thread = spawn_blocking(move || look(&shared, writes));
        report(&check, &config.data_dir, async { thread.await.ok().flatten() }).await;
        sleep(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_disk_fails_the_check_until_it_responds_and_a_slow_one_does_not() {
        let check = health::Health::default().check(CHECK, FIX);
        for (seconds, passes_meanwhile) in [(45, true), (600, false)] {
            let round = async {
                sleep(Duration::from_secs(seconds)).await;
                assert_eq!(check.passes(), passes_meanwhile, "{seconds}");
                None
            };
            report(&check, Path::new("/data"), round).await;
            assert!(check.passes());
        }
    }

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
