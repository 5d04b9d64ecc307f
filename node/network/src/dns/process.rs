//! Manages DNS processes: starts one, finds those of a previous agent and takes over their sockets, and stops them.
//!
//! No state about the processes is kept in a file, so this works on a full disk too. This module must not decide when processes are started
//! or stopped.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node_io::{Process, same_file, subprocess};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::time::timeout;

use super::socket::Sockets;
use super::{COMMAND, DnsConfig};

/// The first word of the DNS process's command line.
const NAME: &str = "xebec-dns";
/// How long a DNS server process that is being stopped may take to finish its queries before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// Starts the running binary as a DNS process, even if the file at its path was replaced, and returns the connection to it. The process
/// outlives the agent.
pub(super) fn spawn(config: &DnsConfig, sockets: &Sockets) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let level = tracing::level_filters::LevelFilter::current();
    let child = subprocess::command(NAME, COMMAND, &config.agent_dir)?
        .arg(format!("--cluster-domain={}", config.cluster_domain))
        .arg(format!("--log-level={level}"))
        .stdin(OwnedFd::from(sockets.udp.try_clone()?))
        .stdout(OwnedFd::from(sockets.tcp.try_clone()?))
        .stderr(OwnedFd::from(theirs))
        .spawn()?;
    Ok((child, UnixStream::from_std(ours)?))
}

/// Returns the running DNS processes that belong to the agent whose directory is `agent_dir`.
pub(super) fn find(agent_dir: &Path) -> Vec<Process> {
    subprocess::find(NAME, agent_dir)
}

/// Duplicates the UDP and TCP sockets of a running DNS `process`. Returns `None` unless they are bound to `address` in this network
/// namespace.
pub(super) fn sockets_of(process: &Process, address: IpAddr) -> Option<Sockets> {
    let pidfd = pidfd_open(Pid::from_raw(process.pid())?, PidfdFlags::empty()).ok()?;
    let copy = |number| {
        let socket = pidfd_getfd(&pidfd, number, PidfdGetfdFlags::empty());
        let socket = socket.inspect_err(|error| {
            tracing::warn!(%error, "failed to take over the sockets of the cluster DNS");
        });
        // Any user can give a process that command line, but not a socket that root has made.
        let is_roots = |socket: &OwnedFd| rustix::fs::fstat(socket).is_ok_and(|s| s.st_uid == 0);
        socket.ok().filter(is_roots)
    };
    let sockets = Sockets { udp: copy(0)?.into(), tcp: copy(1)?.into() };
    let namespace = PathBuf::from(format!("/proc/{}/ns/net", process.pid()));
    let is_here = same_file(&namespace, Path::new("/proc/thread-self/ns/net"));
    let addresses = [sockets.udp.local_addr().ok()?, sockets.tcp.local_addr().ok()?];
    let fits = addresses.iter().all(|found| found.ip() == address);
    (is_here && fits).then_some(sockets)
}

/// Sends SIGTERM to the DNS processes so that they finish their queries, and waits until they exit. A process that does not exit in time is
/// killed.
pub(super) async fn end(processes: Vec<Process>) {
    for process in &processes {
        process.signal(Signal::TERM);
    }
    for process in processes {
        if timeout(STOP_TIMEOUT, process.ended()).await.is_err() {
            process.signal(Signal::KILL);
            let _ = timeout(STOP_TIMEOUT, process.ended()).await;
        }
    }
}

/// Kills the cluster DNS process that belongs to the agent with the directory `agent_dir`.
pub async fn halt(agent_dir: &Path) {
    subprocess::kill(NAME, agent_dir).await;
}
