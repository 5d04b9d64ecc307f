//! The watchdog of self-fencing: a process that kills the pods that should have stopped by now, because the cluster replaces them whether
//! they have stopped or not.
//!
//! A pod's worker stops it gracefully, but may be waiting for the runtime, and the agent may be frozen or unable to start. The watchdog
//! therefore outlives the agent, and must depend only on the pods' checkpoints and their cgroups. On its standard input, the agent keeps
//! sending it the seconds since the last contact with a master, one number on each line.

use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use node_core::self_fence::{Contact, MIN_FENCE_DELAY, is_overdue};
use node_core::spec;
use node_io::{same_file, subprocess};
use node_resources::cgroups::{Cgroup, Cgroups, Driver};
use node_resources::stats::group::Group;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};

use crate::pod::checkpoint;

/// The subcommand with which the agent starts its own binary, with `--agent-dir`. The binary must dispatch it to [`watch`].
pub const COMMAND: &str = "fence-watchdog";
/// The first word of the watchdog's command line.
const NAME: &str = "xebec-fence";
const PERIOD: Duration = Duration::from_secs(4);

/// Replaces the watchdog of the agent in `agent_dir`, and keeps it informed of `contact`. It goes on when this future is dropped.
///
/// # Errors
///
/// Fails if the watchdog cannot be started, or has ended.
pub async fn start_and_feed(agent_dir: &Path, contact: &Contact) -> io::Result<()> {
    let mut former = subprocess::find(NAME, agent_dir);
    let mut command = subprocess::command(NAME, COMMAND, agent_dir)?;
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    let mut input = child.stdin.take().expect("it is piped");
    loop {
        input.write_all(format!("{}\n", contact.silence().as_secs()).as_bytes()).await?;
        // Not earlier, because this one may fail to start. Not later, because nobody feeds the former one.
        subprocess::kill_all(std::mem::take(&mut former)).await;
        if let Ok(status) = timeout(PERIOD, child.wait()).await {
            return Err(io::Error::other(format!("{NAME} has ended with {}", status?)));
        }
    }
}

/// Ends the watchdog of the agent in `agent_dir`, if it has one.
pub async fn stop(agent_dir: &Path) {
    subprocess::kill(NAME, agent_dir).await;
}

/// Runs the watchdog. It returns only if its agent has ended and the binary has been replaced, because an agent of Xebec 0.5 would neither
/// feed nor stop it.
///
/// # Errors
///
/// Fails if the binary's path or standard input cannot be read.
pub async fn watch(agent_dir: &Path) -> io::Result<()> {
    let binary = std::env::current_exe()?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let (mut reported, mut reported_at) = (Duration::ZERO, Instant::now());
    loop {
        if let Ok(line) = timeout(PERIOD, lines.next_line()).await {
            match line?.and_then(|line| line.parse().ok()) {
                Some(seconds) => (reported, reported_at) = (Duration::from_secs(seconds), Instant::now()),
                None if same_file(&binary, Path::new("/proc/self/exe")) => sleep(PERIOD).await,
                None => return Ok(()),
            }
        }
        let silence = reported + reported_at.elapsed();
        if silence >= MIN_FENCE_DELAY {
            checkpoints(agent_dir).iter().filter(|pod| is_overdue(pod, silence)).for_each(kill);
        }
    }
}

fn checkpoints(agent_dir: &Path) -> Vec<Pod> {
    let directories = std::fs::read_dir(agent_dir.join("kubelet/pods")).into_iter().flatten().flatten();
    directories.filter_map(|directory| checkpoint::read(&directory.path())).collect()
}

fn kill(pod: &Pod) {
    // A pod's cgroup is found under either driver.
    let cgroups = Cgroups::detect(Driver::Cgroupfs);
    let group = Group::new(&cgroups, cgroups.path(&Cgroup::of(pod)));
    let was_running = group.threads().is_some_and(|(threads, _)| threads > 0);
    group.kill();
    if was_running {
        let pod = spec::format_pod(pod);
        let _ =
            writeln!(io::stderr(), "{NAME}: killed the pod {pod}, because its node has not reached a master in time");
    }
}
