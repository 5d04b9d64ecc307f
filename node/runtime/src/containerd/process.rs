//! Starts containerd, and finds the containerd processes that an earlier run of the agent started. This module must not decide when
//! containerd is restarted.

use std::path::Path;
use std::process::Stdio;

use nix::sys::prctl;
use node_io::{Process, processes, same_file};
use rustix::process::Pid;
use tokio::process::Command;

use super::config::{MachineFacts, Paths};
use super::fingerprint::Fingerprint;
use super::{ContainerdError, fingerprint, log_file, programs};

/// Returns the containerd processes that were started with the configuration file `config`.
pub(super) fn started_with(config: &Path) -> Vec<Process> {
    let is_one = |at: &Path| {
        let line = std::fs::read_to_string(at.join("cmdline")).ok()?;
        let words: Vec<&str> = line.split_terminator('\0').collect();
        let [program, "--config", named] = words[..] else {
            return None;
        };
        // Seen from the process's own root: in a container the same path is another file.
        let named = at.join("root").join(named.strip_prefix('/')?);
        Some(program.ends_with("containerd") && same_file(named.parent()?, config.parent()?))
    };
    let found = processes().filter(|(_, at)| is_one(at) == Some(true));
    found.filter_map(|(pid, _)| Process::of(pid).ok()).collect()
}

/// Starts containerd in a process group of its own, so that Ctrl-C in a terminal does not reach it.
pub(super) fn spawn(
    paths: &Paths,
    facts: &MachineFacts,
    fingerprint: &Fingerprint,
) -> Result<Process, ContainerdError> {
    let cannot_start = || ContainerdError::file("cannot start", &facts.containerd);
    let log = log_file::open(&paths.log);
    let log = log.map_err(ContainerdError::file("cannot open", &paths.log))?;
    let errors = log.try_clone().map_err(cannot_start())?;
    let mut command = Command::new(&facts.containerd);
    command
        .arg("--config")
        .arg(&paths.config)
        .env("PATH", programs::search_path(&facts.containerd))
        .env(fingerprint::VARIABLE, &fingerprint.0)
        .env_remove("NOTIFY_SOCKET")
        .env_remove("XEBEC_TOKEN")
        .stdin(Stdio::null())
        .stdout(Stdio::from(log))
        .stderr(Stdio::from(errors))
        .process_group(0)
        .kill_on_drop(false);
    let mut child = with_transparent_huge_pages(|| command.spawn()).map_err(cannot_start())?;
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let pid = pid.ok_or(ContainerdError::Exited(None))?;
    // A child has to be waited for, or it stays behind as a zombie.
    tokio::spawn(async move { child.wait().await });
    Process::of(pid).map_err(cannot_start())
}

/// Runs `spawn` with transparent huge pages enabled. Xebec disables them for itself, and containerd and every container would inherit that.
fn with_transparent_huge_pages<T>(spawn: impl FnOnce() -> T) -> T {
    // Where this is not allowed, they were not disabled either.
    let _ = prctl::set_thp_disable(false);
    let child = spawn();
    let _ = prctl::set_thp_disable(true);
    child
}

/// Checks that a containerd binary can run on this machine at all.
pub(super) async fn try_program(program: &Path) -> Result<(), ContainerdError> {
    let mut command = Command::new(program);
    let output = command.arg("--version").kill_on_drop(true).output().await;
    let outcome = output.and_then(|output| {
        if output.status.success() { Ok(()) } else { Err(std::io::Error::other(output.status.to_string())) }
    });
    outcome.map_err(ContainerdError::file("cannot run", program))
}
