//! The resource usage of a single process, for the agent and the container runtime. They share a cgroup, so its statistics cannot tell them
//! apart.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::jiff;
use tokio::net::UnixStream;

use super::group::Memory;
use crate::host;

/// The length of a clock tick in `/proc`, in nanoseconds.
const TICK: u64 = 10_000_000;

/// A process, identified by its PID.
#[derive(Debug, Clone, Copy)]
pub struct Process(u32);

impl Process {
    pub(super) fn own() -> Process {
        Process(std::process::id())
    }

    /// Returns the process that listens on a Unix socket, or `None` if there is none or it is in another PID namespace.
    pub(super) async fn listening_at(socket: &Path) -> Option<Process> {
        let peer = UnixStream::connect(socket).await.ok()?.peer_cred().ok()?;
        let id = u32::try_from(peer.pid()?).ok()?;
        (id > 0).then_some(Process(id))
    }

    /// Reads the fields with the given `numbers` from the process's `/proc/ID/stat`. The fields are numbered as in proc(5).
    fn stat<const N: usize>(self, numbers: [usize; N]) -> Option<[u64; N]> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0)).ok()?;
        // The name in parentheses may hold anything; the third field follows.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3)?.parse().ok();
        Some(numbers.map(|number| field(number).unwrap_or(0)))
    }

    /// Returns the CPU time of the process in nanoseconds.
    pub(super) fn cpu_time(self) -> Option<u64> {
        self.stat([14, 15]).map(|[user, system]| (user + system) * TICK)
    }

    pub fn started(self) -> Option<Timestamp> {
        let [ticks] = self.stat([22])?;
        let after_boot = SignedDuration::from_nanos((ticks * TICK).cast_signed());
        host::boot_time()?.checked_add(after_boot).ok()
    }

    pub fn memory(self) -> Option<Memory> {
        let [minor, major] = self.stat([10, 12])?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0)).ok()?;
        let resident = host::bytes_in(&status, "VmRSS");
        Some(Memory {
            usage: resident,
            working_set: resident,
            rss: host::bytes_in(&status, "RssAnon"),
            page_faults: minor + major,
            major_page_faults: major,
            ..Memory::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_that_listens_at_a_socket_is_found_and_its_usage_is_measured() {
        let directory = tempfile::tempdir().expect("a directory");
        let socket = directory.path().join("socket");
        assert!(Process::listening_at(&socket).await.is_none());
        let _listener = tokio::net::UnixListener::bind(&socket).expect("a socket");
        let process = Process::listening_at(&socket).await.expect("a process");
        assert_eq!(process.0, Process::own().0);
        let memory = process.memory().expect("its memory");
        assert!(memory.rss > 0 && memory.rss < memory.working_set, "{memory:?}");
        assert!(process.cpu_time().is_some() && process.started().is_some());
    }
}
