//! The process among others: signals, and what systemd wants to know.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Error, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGTERM and SIGINT: the first asks for a clean stop, a second one stops at once.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub fn install() -> Result<Self> {
        let install = |kind| signal(kind).context("cannot install a signal handler");
        Ok(Self {
            terminate: install(SignalKind::terminate())?,
            interrupt: install(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Raises the soft limit of open files to the hard one, as Go's programs do: the soft one is low for the sake of old programs
/// that cannot use many.
pub fn raise_file_limit() {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: now.maximum,
        ..now
    };
    // Allowed to everyone. If it fails, connections wait earlier.
    let _ = setrlimit(Resource::Nofile, raised);
}

/// Replaces this process with a new start of the same command line; it keeps its id. Returns only if that fails.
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

/// Notifies systemd (if it started us) that the service is up.
pub fn notify_ready() {
    notify(&[sd_notify::NotifyState::Ready]);
}

/// Notifies systemd that the service is stopping.
pub fn notify_stopping() {
    notify(&[sd_notify::NotifyState::Stopping]);
}

fn notify(state: &[sd_notify::NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::debug!(%error, "failed to notify systemd");
    }
}
