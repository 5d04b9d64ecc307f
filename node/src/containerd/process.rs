//! One containerd process: spawn it, see whether it answers, wait for its end, ask it to end.
//!
//! A process that was started by an earlier run of the agent is not our child: its pid comes from the socket's peer
//! credentials and its end from a pidfd. It must not know when to restart.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::process::Command;

use super::ContainerdError;
use super::config::{MachineFacts, Paths, program_path};
use super::dir_watch::async_fd;
use super::fingerprint::{self, Fingerprint};
use super::log_file;

/// How long containerd may take to end after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A living process whose end can be awaited.
#[derive(Debug)]
pub(crate) struct Process {
    pid: Pid,
    pidfd: AsyncFd<OwnedFd>,
}

impl Process {
    pub(crate) fn of(pid: Pid) -> std::io::Result<Process> {
        // It is only polled, so it needs no `PIDFD_NONBLOCK`, which Linux before 5.10 refuses.
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Process {
            pid,
            pidfd: async_fd(pidfd)?,
        })
    }

    /// The process that listens on a socket, if it answers.
    pub(super) async fn attached(socket: &Path) -> Option<Process> {
        let stream = UnixStream::connect(socket).await.ok()?;
        let pid = Pid::from_raw(stream.peer_cred().ok()?.pid()?)?;
        Process::of(pid).ok()
    }

    /// The processes that were started with this configuration file.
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
        let mut child = Command::new(&facts.containerd)
            .arg("--config")
            .arg(&paths.config)
            .env("PATH", program_path())
            .env(fingerprint::VARIABLE, &fingerprint.0)
            .env_remove("NOTIFY_SOCKET")
            .env_remove("XEBEC_TOKEN")
            .stdin(Stdio::null())
            .stdout(Stdio::from(log))
            .stderr(Stdio::from(errors))
            .process_group(0)
            .kill_on_drop(false)
            .spawn()
            .map_err(cannot_start())?;
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid = pid.ok_or(ContainerdError::Exited(None))?;
        // A child has to be waited for, or it stays behind as a zombie.
        tokio::spawn(async move { child.wait().await });
        Process::of(pid).map_err(cannot_start())
    }

    /// The process id.
    pub(crate) fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Whether a signal has stopped it.
    pub(super) fn is_stopped(&self) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid()));
        let stat = stat.unwrap_or_default();
        let state = stat.rsplit_once(") ");
        state.is_some_and(|(_, rest)| rest.starts_with('T'))
    }

    /// Waits until the process has ended.
    pub(crate) async fn ended(&self) {
        // A pidfd is readable once its process has ended; an error can only mean the same.
        let _ = self.pidfd.readable().await;
    }

    /// One that has ended needs none.
    pub(crate) fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(self.pidfd.get_ref(), signal);
    }

    /// Asks the process to end, and kills it when it takes too long.
    pub(super) async fn terminate(&self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        if tokio::time::timeout(STOP_TIMEOUT, self.ended())
            .await
            .is_err()
        {
            self.signal(Signal::KILL);
            self.ended().await;
        }
    }
}

/// Whether a containerd binary runs on this machine at all.
pub(super) async fn try_program(program: &Path) -> Result<(), ContainerdError> {
    let mut command = Command::new(program);
    let output = command.arg("--version").kill_on_drop(true).output().await;
    let outcome = output.and_then(|output| match output.status.success() {
        true => Ok(()),
        false => Err(std::io::Error::other(output.status.to_string())),
    });
    outcome.map_err(ContainerdError::file("cannot run", program))
}

/// Every process, with its directory in `/proc`.
pub(super) fn processes() -> impl Iterator<Item = (Pid, PathBuf)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, entry.path()))
    })
}

pub(crate) fn same_file(a: &Path, b: &Path) -> bool {
    let identity = |path| rustix::fs::stat(path).map(|file| (file.st_dev, file.st_ino));
    identity(a).is_ok_and(|a| Ok(a) == identity(b))
}
