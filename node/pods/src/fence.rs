//! The process `xebec-fence`, which kills the pods that should have stopped by now, and the kernel's watchdog behind it (ADR 0165).
//!
//! A pod's worker stops it gracefully, but may be waiting for the runtime, and the agent may be frozen or unable to start. `xebec-fence`
//! therefore outlives the agent. This module is the agent's side: it sends one line of orders at a time, and gets a line back, which is
//! empty or says what is wrong.

mod process;
mod softdog;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use node_core::self_fence::{Fenced, SelfFence};
use node_io::subprocess;
use node_resources::cgroups::Cgroups;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::{sleep, timeout};

pub use process::run;
pub use softdog::{Unusable, check as check_softdog};

/// The subcommand with which the agent starts its own binary, with `--agent-dir`. The binary must dispatch it to [`run`].
pub const COMMAND: &str = "fence-watchdog";
/// The first word of the process's command line.
const NAME: &str = "xebec-fence";
/// The interval of the agent's orders, and of the watchdog's feeding.
const PERIOD: Duration = Duration::from_secs(1);
/// The interval at which something is tried again that must not take long.
const RETRY: Duration = Duration::from_millis(100);
/// How long the process may take to respond. It must be replaced before the watchdog's timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the first response may take, before which the process reads the whole binary.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the node cannot promise to fence itself.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    #[error(transparent)]
    Softdog(#[from] Unusable),
    #[error("cannot run {NAME}: {0}")]
    Process(#[from] io::Error),
    #[error("{NAME} does not respond")]
    Hangs,
    #[error("{NAME} {0}")]
    Reported(String),
}

#[derive(Serialize, Deserialize)]
struct Orders {
    device: PathBuf,
    /// The file to which the UID of each killed pod is appended.
    killed_list: PathBuf,
    /// The node's last contact, on the [`monotonic`] clock. A delay on the way thus postpones no deadline.
    contact: Duration,
    /// All pods to fence, if they have changed.
    pods: Option<Vec<Fenced>>,
}

fn monotonic() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).expect("Linux has this clock").into()
}

/// A running `xebec-fence`. It goes on when this is dropped.
pub struct Guard {
    fence: SelfFence,
    device: PathBuf,
    killed_list: PathBuf,
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    revision: Option<u64>,
}

impl Guard {
    /// Replaces the `xebec-fence` of the agent in `agent_dir`, and returns once the new one guards the pods of `fence`.
    pub async fn start(agent_dir: &Path, fence: &SelfFence) -> Result<Guard, FenceError> {
        let device = softdog::load(agent_dir).await?;
        fence.set_on(true);
        let former = subprocess::find(NAME, agent_dir);
        let mut command = subprocess::command(NAME, COMMAND, agent_dir)?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let (killed_list, output) = (killed_list(agent_dir), BufReader::new(output));
        let mut guard = Guard { fence: fence.clone(), device, killed_list, child, input, output, revision: None };
        // The former one still holds the device, so this one can only complain. But it has the deadlines from now on.
        guard.exchange(START_TIMEOUT).await?;
        subprocess::kill_all(former).await;
        let begun = Instant::now();
        while let Some(problem) = guard.exchange(RESPONSE_TIMEOUT).await? {
            if begun.elapsed() > RESPONSE_TIMEOUT {
                return Err(FenceError::Reported(problem));
            }
            sleep(RETRY).await;
        }
        Ok(guard)
    }

    /// Keeps the process informed until it fails.
    pub async fn keep_informed(mut self) -> FenceError {
        loop {
            let changed = self.fence.delivered(self.revision.unwrap_or_default());
            tokio::select! {
                _ = timeout(PERIOD, changed) => {}
                _ = self.child.wait() => {}
            }
            match self.exchange(RESPONSE_TIMEOUT).await {
                Ok(None) => {}
                Ok(Some(problem)) => return FenceError::Reported(problem),
                Err(error) => return error,
            }
        }
    }

    /// Sends the current orders, and returns the problem that the process reports.
    async fn exchange(&mut self, limit: Duration) -> Result<Option<String>, FenceError> {
        let contact = self.fence.contact().await;
        // In this order, a pause between the two readings makes the contact older.
        let contact = monotonic().saturating_sub(contact.elapsed());
        let (revision, pods) = self.fence.pods_since(self.revision).unzip();
        self.revision = revision.or(self.revision);
        let orders = Orders { device: self.device.clone(), killed_list: self.killed_list.clone(), contact, pods };
        let line = serde_json::to_string(&orders).map_err(io::Error::from)? + "\n";
        let mut response = String::new();
        let call = async {
            self.input.write_all(line.as_bytes()).await?;
            self.output.read_line(&mut response).await
        };
        match timeout(limit, call).await {
            Ok(Ok(1..)) => Ok(Some(response.trim().to_owned()).filter(|problem| !problem.is_empty())),
            Ok(_) => Err(FenceError::Reported("has ended".into())),
            // The agent itself may have been paused, so the process is killed only once it has a successor.
            Err(_) => Err(FenceError::Hangs),
        }
    }
}

fn killed_list(agent_dir: &Path) -> PathBuf {
    node_runtime::containerd::volatile_dir(agent_dir).join("xebec-fenced")
}

/// Returns the UIDs of the pods that were killed since the last call, and have not been started again by an agent of another version.
pub fn take_killed(agent_dir: &Path, cgroups: &Cgroups) -> Vec<String> {
    let path = killed_list(agent_dir);
    let list = std::fs::read_to_string(&path).unwrap_or_default();
    let _ = std::fs::remove_file(path);
    list.lines().filter(|uid| !cgroups.pod_runs(uid)).map(str::to_owned).collect()
}

/// Ends the `xebec-fence` of the agent in `agent_dir`, if it has one, and stops the kernel's watchdog.
pub async fn stop(agent_dir: &Path) {
    let found = subprocess::find(NAME, agent_dir);
    for process in &found {
        process.signal(Signal::USR1);
        let _ = timeout(RESPONSE_TIMEOUT, process.ended()).await;
    }
    subprocess::kill_all(found).await;
    softdog::stop(agent_dir);
}
