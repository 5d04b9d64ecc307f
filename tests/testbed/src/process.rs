//! A child process with its log in a file. Tests wait for it by blocking, while chaos runs and benchmarks wait asynchronously.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::eventually;

/// How long a process may take to end on SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which a task polls whether a process has exited. Measured failover times include up to this much error.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of log lines that a failed test shows.
pub(crate) const SHOWN_LINES: usize = 200;

/// A running process. It is killed when dropped.
pub struct Process {
    child: Child,
    /// Whether the process has been reaped, after which another process may have its id.
    is_reaped: bool,
    log: PathBuf,
    is_quiet: bool,
}

impl Process {
    /// Starts the command, and appends its output to `log`. When the returned process is dropped, the log is printed, and the test fails if
    /// Xebec has logged Rust `Debug` output.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        Ok(Self { child: spawn(command, log)?, is_reaped: false, log: log.to_owned(), is_quiet: false })
    }

    /// Starts the command like [`Process::start`], for a caller that is not a test: the log is neither printed nor checked.
    pub fn start_quietly(command: &mut Command, log: &Path) -> Result<Self> {
        let mut process = Self::start(command, log)?;
        process.is_quiet = true;
        Ok(process)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the end of the process's log.
    pub fn tail(&self) -> String {
        tail(&self.log, SHOWN_LINES)
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        self.is_reaped = status.is_some();
        Ok(status)
    }

    /// Sends a signal, unless the process is known to have ended.
    pub fn send(&self, signal: Signal) -> Result<()> {
        if self.is_reaped {
            return Ok(());
        }
        let pid = Pid::from_raw(self.pid().try_into()?);
        kill(pid, signal).with_context(|| format!("sending {signal} to {pid}"))
    }

    /// Sends a signal by its name: `STOP`, `CONT`, `TERM`. Fails if the process is known to have ended.
    pub fn signal(&self, name: &str) -> Result<()> {
        ensure!(!self.is_reaped, "it has ended: {}", self.tail());
        self.send(format!("SIG{name}").parse()?)
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Stops the process with SIGTERM, and waits for a clean exit.
    pub fn stop(mut self) -> Result<()> {
        self.signal("TERM")?;
        let status = eventually("it ends on SIGTERM", STOP_TIMEOUT, || self.ended()?.context("still running"))?;
        ensure!(status.success(), "it ended with {status}: {}", self.tail());
        Ok(())
    }

    /// Waits asynchronously until the process exits by itself.
    pub async fn wait_async(&mut self) -> Result<()> {
        while self.ended()?.is_none() {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Kills the process with SIGKILL, and waits asynchronously for its exit.
    pub async fn kill_async(mut self) -> Result<()> {
        self.send(Signal::SIGKILL)?;
        self.wait_async().await
    }

    /// Stops the process as a service manager does: with SIGTERM, and with SIGKILL after `timeout`. Its exit status is ignored.
    pub async fn stop_async(mut self, timeout: Duration) -> Result<()> {
        self.send(Signal::SIGTERM)?;
        match tokio::time::timeout(timeout, self.wait_async()).await {
            Ok(ended) => ended,
            Err(_) => self.kill_async().await,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if !self.is_quiet {
            // The runner shows what tests print only for those that failed.
            eprintln!("--- {} ends with ---\n{}", self.log.display(), self.tail());
            crate::debug_text::check_log(&self.log);
        }
    }
}

/// Starts the command without input, and appends its output to `log`.
pub(crate) fn spawn(command: &mut Command, log: &Path) -> Result<Child> {
    let file = File::options().create(true).append(true).open(log);
    let file = file.with_context(|| format!("cannot open {}", log.display()))?;
    command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .spawn()
        .with_context(|| format!("cannot start {command:?}"))
}

/// Returns the last `count` lines of a log file, or an empty string if it cannot be read.
pub fn tail(log: &Path, count: usize) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
