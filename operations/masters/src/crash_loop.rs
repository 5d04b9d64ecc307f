//! Delays the scheduler and controllers of a master whose process keeps ending soon after they start, so that its API stays up (ADR 0161).
//!
//! A process that is killed records nothing. So a file counts the crash in advance, and is removed once it has not happened.

use std::path::{Path, PathBuf};
use std::time::Duration;

use control_plane::LivingMasters;
use health::{Backoff, Check, Health};
use raft_store::{Leadership, Store};
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::hand_over;

const FILE: &str = "controller-crashes";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// How long after the start of the controllers an end of the process counts as their crash.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// How long a master that does not lead remembers its earlier crashes.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// The number of consecutive crashes that cause no delay.
const TOLERATED_CRASHES: u32 = 2;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(20), Duration::from_secs(300));
const FIX: &str = "look for a lack of memory in the kernel's log, and delete the objects that came last or switch their controller \
                   off with --controllers; a restart of the service ends the wait";

/// Decides when this master may run its scheduler and controllers. Clones share the decision.
#[derive(Clone)]
pub struct CrashLoopBackoff {
    file: PathBuf,
    boot_id: String,
    /// The number of consecutive crashes before this start.
    crashes: u32,
    check: Check,
    elapsed: CancellationToken,
}

impl CrashLoopBackoff {
    /// Reads the count of crashes from the directory `server`.
    pub fn load(server: &Path, health: &Health) -> Self {
        Self::in_boot(std::fs::read_to_string(BOOT_ID).unwrap_or_default(), server, health)
    }

    fn in_boot(boot_id: String, server: &Path, health: &Health) -> Self {
        let file = server.join(FILE);
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let crashes = text.strip_prefix(&boot_id).and_then(|count| count.parse().ok()).unwrap_or(0);
        Self {
            file,
            boot_id,
            crashes,
            check: health.check("controller-backoff", FIX),
            elapsed: CancellationToken::new(),
        }
    }

    /// Waits until [`Self::run`] lets the controllers start.
    pub async fn elapsed(&self) {
        self.elapsed.cancelled().await;
    }

    /// Waits for the delay, and then counts crashes until `stop` is cancelled. Call it once the API is served.
    pub async fn run(self, store: Store, living: LivingMasters, stop: CancellationToken) {
        self.run_with(store.leadership(), hand_over::run(&store, &living, "controller-backoff"), stop).await;
    }

    async fn run_with(
        &self,
        leadership: watch::Receiver<Leadership>,
        hand_over: impl Future<Output = ()>,
        stop: CancellationToken,
    ) {
        if self.crashes > 0 {
            self.record(0).await;
        }
        if self.crashes > TOLERATED_CRASHES {
            let delay = BACKOFF.after(self.crashes - TOLERATED_CRASHES);
            self.check.fail(format_args!(
                "this master has crashed {} times soon after its scheduler and controllers started, so it runs without them for {delay:?}",
                self.crashes
            ));
            if stop.run_until_cancelled(timeout(delay, hand_over)).await.is_none() {
                return;
            }
            self.check.pass();
        }
        self.elapsed.cancel();
        self.count_crashes(leadership, stop).await;
    }

    async fn count_crashes(&self, mut leadership: watch::Receiver<Leadership>, stop: CancellationToken) {
        let mut crashes = self.crashes;
        let mut led_term = None;
        let mut is_recorded = false;
        loop {
            let new_term = async {
                leadership.wait_for(|now| now.is_leader && Some(now.term) != led_term).await.map(|now| now.term)
            };
            tokio::select! {
                Ok(term) = new_term => {
                    led_term = Some(term);
                    is_recorded = true;
                    self.record(crashes.saturating_add(1)).await;
                }
                // Also after a loss of leadership: a master that runs out of memory often stalls before it is killed.
                () = sleep(STABLE_AFTER), if is_recorded => {
                    crashes = 0;
                    is_recorded = false;
                    self.record(0).await;
                }
                () = sleep(FORGOTTEN_AFTER), if crashes > 0 => crashes = 0,
                () = stop.cancelled() => return self.record(0).await,
            }
        }
    }

    /// Sets the count that the next start finds. The file is not synced, because it is void after a boot.
    async fn record(&self, crashes: u32) {
        let outcome = if crashes == 0 {
            tokio::fs::remove_file(&self.file).await
        } else {
            write_for_owner(&self.file, &format!("{}{crashes}", self.boot_id)).await
        };
        if let Err(error) = outcome
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, file = %self.file.display(), "failed to record the count of crashes");
        }
    }
}

async fn write_for_owner(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = tokio::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path).await?;
    file.write_all(text.as_bytes()).await?;
    file.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[derive(Clone, Copy, PartialEq)]
    enum Run {
        Crashes,
        CrashesLate,
        CrashesAsFollower,
        CrashesInAnotherBoot,
        Stops,
    }

    /// Plays one run of a master's process, and returns for how many seconds its controllers were delayed.
    async fn delay_of(run: Run, server: &Path) -> u64 {
        let health = Health::default();
        let boot_id = if run == Run::CrashesInAnotherBoot { "b\n" } else { "a\n" };
        let backoff = CrashLoopBackoff::in_boot(boot_id.into(), server, &health);
        let leadership =
            watch::Sender::new(Leadership { is_leader: run != Run::CrashesAsFollower, ..Leadership::default() });
        let stop = CancellationToken::new();
        let start = Instant::now();
        let hand_over = async {
            assert_eq!(health.problems().len(), 1);
            std::future::pending().await
        };
        let process = async {
            backoff.run_with(leadership.subscribe(), hand_over, stop.clone()).await;
            std::future::pending().await
        };
        let end = async {
            backoff.elapsed().await;
            let delay = start.elapsed().as_secs();
            assert_eq!(health.problems(), []);
            sleep(if run == Run::CrashesLate { STABLE_AFTER } else { STABLE_AFTER / 2 }).await;
            if run == Run::Stops {
                stop.cancel();
            }
            sleep(Duration::from_secs(1)).await;
            delay
        };
        tokio::select! {
            never = process => never,
            delay = end => delay,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delay_of_the_controllers_grows_with_consecutive_early_crashes_and_any_other_end_resets_it() {
        let server = tempfile::tempdir().expect("a directory");
        for other in [Run::CrashesLate, Run::CrashesAsFollower, Run::CrashesInAnotherBoot, Run::Stops] {
            for expected in [0, 0, 0, 20, 40, 80, 160, 300, 300] {
                assert_eq!(delay_of(Run::Crashes, server.path()).await, expected);
            }
            delay_of(other, server.path()).await;
        }
        assert_eq!(delay_of(Run::Crashes, server.path()).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn follower_forgets_its_crashes_after_a_quiet_time() {
        let server = tempfile::tempdir().expect("a directory");
        let load = || CrashLoopBackoff::in_boot("a\n".into(), server.path(), &Health::default());
        let backoff = CrashLoopBackoff { crashes: 5, ..load() };
        let leadership = watch::Sender::new(Leadership::default());
        let counting = backoff.count_crashes(leadership.subscribe(), CancellationToken::new());
        let election = async {
            sleep(2 * FORGOTTEN_AFTER).await;
            leadership.send_modify(|now| now.is_leader = true);
        };
        let (outcome, ()) = tokio::join!(timeout(2 * FORGOTTEN_AFTER + STABLE_AFTER / 2, counting), election);
        assert!(outcome.is_err());
        assert_eq!(load().crashes, 1);
    }
}
