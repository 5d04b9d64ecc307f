//! Signals and waits for processes that need not be children of the agent, such as containerd, its shims and the cluster DNS, which outlive
//! the agent. A process's exit is detected through a pidfd.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid};
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

/// How long a process may take to end after SIGTERM before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A running process whose exit can be awaited.
#[derive(Debug)]
pub struct Process {
    pid: Pid,
    pidfd: AsyncFd<OwnedFd>,
}

impl Process {
    pub fn of(pid: Pid) -> std::io::Result<Process> {
        // It is only polled, so it needs no `PIDFD_NONBLOCK`, which Linux before 5.10 refuses.
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Process { pid, pidfd: async_fd(pidfd)? })
    }

    /// Returns the process that listens on a Unix socket, if it accepts a connection.
    pub async fn attached(socket: &Path) -> Option<Process> {
        let stream = UnixStream::connect(socket).await.ok()?;
        let pid = Pid::from_raw(stream.peer_cred().ok()?.pid()?)?;
        Process::of(pid).ok()
    }

    /// The process id.
    pub fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Returns whether the process is stopped by a signal.
    pub fn is_stopped(&self) -> bool {
        ProcessStat::read(Path::new(&format!("/proc/{}", self.pid()))).is_some_and(|stat| stat.state == 'T')
    }

    /// Waits until the process has ended. It also reaps the process if that is a child which the agent started before it re-executed
    /// itself.
    pub async fn ended(&self) {
        // A pidfd is readable once its process has ended; an error can only mean the same.
        let _ = self.pidfd.readable().await;
        // It fails for a process that is no child, or was reaped already.
        let _ = waitid(WaitId::PidFd(self.pidfd.as_fd()), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
    }

    /// Sends a signal to the process. Does nothing if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let _ = pidfd_send_signal(self.pidfd.get_ref(), signal);
    }

    /// Asks the process to end, and kills it when it takes too long.
    pub async fn terminate(&self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        if tokio::time::timeout(STOP_TIMEOUT, self.ended()).await.is_err() {
            self.signal(Signal::KILL);
            self.ended().await;
        }
    }
}

/// The first fields of a process's file `stat`.
#[derive(Debug)]
pub struct ProcessStat {
    pub name: String,
    pub state: char,
    pub parent: u32,
}

impl ProcessStat {
    /// Reads them from the process's directory in `/proc`. Returns `None` if the process has ended.
    pub fn read(directory: &Path) -> Option<ProcessStat> {
        let bytes = std::fs::read(directory.join("stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The name may hold anything.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(") ")?;
        Some(ProcessStat {
            name: name.to_owned(),
            state: rest.chars().next()?,
            parent: rest.split(' ').nth(1)?.parse().ok()?,
        })
    }
}

/// Every process, with its directory in `/proc`.
pub fn processes() -> impl Iterator<Item = (Pid, PathBuf)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, entry.path()))
    })
}

/// Whether two paths name one inode.
pub fn same_file(a: &Path, b: &Path) -> bool {
    let identity = |path| rustix::fs::stat(path).map(|file| (file.st_dev, file.st_ino));
    identity(a).is_ok_and(|a| Ok(a) == identity(b))
}

/// Makes a descriptor awaitable.
#[expect(deprecated, reason = "its successor is unsafe; an owned descriptor stays open, which is all that it asks for")]
pub fn async_fd(fd: OwnedFd) -> std::io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::new(fd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[expect(clippy::zombie_processes, reason = "the test is that none stays")]
    async fn waiting_for_a_child_process_through_its_pidfd_leaves_no_zombie() {
        let child = std::process::Command::new("true").spawn().unwrap();
        let process = Process::of(Pid::from_child(&child)).unwrap();
        process.ended().await;
        assert!(!Path::new(&format!("/proc/{}", child.id())).exists());
    }
}
