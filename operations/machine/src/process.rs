//! The process's interaction with the system: signals, and notifications to systemd.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Error, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long systemd may take to say whether the system is stopping.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the service may take to stop after its pods have stopped. It equals `TimeoutStopSec` in its systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// SIGTERM and SIGINT: the first asks for a clean stop, a second one stops at once.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub fn install() -> Result<Self> {
        let install = |kind| signal(kind).context("cannot install a signal handler");
        Ok(Self { terminate: install(SignalKind::terminate())?, interrupt: install(SignalKind::interrupt())? })
    }

    /// Waits for the next SIGTERM or SIGINT.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Raises the soft limit on open files to the hard limit, as Go programs do. The soft limit is low only for the sake of old programs that
/// cannot use many files.
pub fn raise_file_limit() {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: now.maximum, ..now };
    // Allowed to everyone. If it fails, connections wait earlier.
    let _ = setrlimit(Resource::Nofile, raised);
}

/// Lowers the OOM score, so that the kernel kills every container before this process, which holds the store and the agent, and before
/// containerd, which inherits the score. The systemd units set the same score.
pub fn lower_oom_score() {
    // It needs CAP_SYS_RESOURCE. Without that, containers get no score below ours either.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-999");
}

/// Replaces this process with a new start of the same command line, which keeps the process id. Returns only if that fails.
pub fn restart() -> Error {
    // The path keeps the process's name. Once a package has replaced the file it leads nowhere, and the version must not
    // change by accident.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    Error::new(command.args(arguments).exec()).context("cannot restart")
}

/// Sets the line that `systemctl status` shows.
pub fn notify_status(status: &str) {
    notify(&[sd_notify::NotifyState::Status(status)]);
}

/// Notifies the init system that the service is up: systemd by its socket, others by the file that `XEBEC_READY_FILE` names.
pub fn notify_ready() {
    if let Some(file) = std::env::var_os("XEBEC_READY_FILE")
        && let Err(error) = std::fs::write(file, std::process::id().to_string())
    {
        tracing::warn!(%error, "failed to write XEBEC_READY_FILE");
    }
    notify(&[sd_notify::NotifyState::Ready]);
}

/// Notifies systemd that the service is stopping.
pub fn notify_stopping() {
    notify(&[sd_notify::NotifyState::Stopping]);
}

/// Stops the node's pods if the service is stopped because the machine shuts down. Any other stop leaves them running.
pub async fn stop_pods_at_shutdown(shutdown: &node::Shutdown) {
    let Some(timeout) = shutdown.timeout() else {
        return;
    };
    if crate::service::openrc_is_shutting_down() || system_is_stopping().await {
        let microseconds = timeout.saturating_add(STOP_TIMEOUT).as_micros();
        let microseconds = u32::try_from(microseconds).unwrap_or(u32::MAX);
        notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(microseconds)]);
        shutdown.stop_pods().await;
    }
}

/// Returns whether the system is shutting down, according to systemctl. As root, systemctl needs no D-Bus daemon.
async fn system_is_stopping() -> bool {
    let Some(systemctl) = node::find_program("systemctl") else {
        return false;
    };
    let mut command = tokio::process::Command::new(systemctl);
    let state = command.arg("is-system-running").kill_on_drop(true).output();
    let state = tokio::time::timeout(SYSTEMCTL_TIMEOUT, state).await;
    matches!(state, Ok(Ok(state)) if state.stdout.trim_ascii() == b"stopping")
}

fn notify(state: &[sd_notify::NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "failed to notify systemd");
    }
}
