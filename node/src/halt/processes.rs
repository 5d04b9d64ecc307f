//! Finds and ends an agent's containerd, its shims and their containers.

use std::io;
use std::path::Path;
use std::time::Duration;

use node_io::{Process, same_file};
use rustix::process::{Pid, Signal};
use tokio::time::timeout;

use super::entries;

/// How long to wait for killed processes to exit. A process that waits for a disk or a network may never exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

struct ProcessInfo {
    pid: i32,
    parent: i32,
    /// Whether the process is the agent's containerd, or one of its shims.
    is_runtime: bool,
}

fn list_processes(folder: &Path) -> Vec<ProcessInfo> {
    let one = |(name, path): (String, std::path::PathBuf)| {
        let pid = name.parse().ok()?;
        let read = |file| Some(String::from_utf8_lossy(&std::fs::read(path.join(file)).ok()?).into_owned());
        let parent = node_io::ProcessStat::read(&path)?.parent.cast_signed();
        let line = read("cmdline")?;
        let mut words = line.split('\0').map(Path::new);
        let program = words.next()?.file_name().unwrap_or_default().to_string_lossy();
        // Seen from the process's own root: in a container the same path is another folder.
        let is_here = |word: &Path| {
            let root = path.join("root");
            let named = word.parent().and_then(|named| named.strip_prefix("/").ok());
            named.map(|named| root.join(named)).is_some_and(|seen| {
                // Only its former path still identifies a folder that was moved away.
                let was_moved = word.parent() == Some(folder) && !seen.exists() && same_file(&root, Path::new("/"));
                was_moved || same_file(&seen, folder)
            })
        };
        // Not an operator's snapshotter, such as `containerd-stargz-grpc`, which may name the socket too.
        let is_containerd = program == "containerd" || program.starts_with("containerd-shim");
        let is_runtime = is_containerd && words.any(is_here);
        Some(ProcessInfo { pid, parent, is_runtime })
    };
    entries("/proc").filter_map(one).collect()
}

/// Returns the pids of the container runtime's processes in `all`, followed by the pids of their descendants.
fn family(all: &[ProcessInfo]) -> Vec<i32> {
    let mut found: Vec<i32> = all.iter().filter(|seen| seen.is_runtime).map(|seen| seen.pid).collect();
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let children = all.iter().filter(|seen| seen.parent == parent && !seen.is_runtime);
        found.extend(children.map(|seen| seen.pid));
        next += 1;
    }
    found
}

/// Returns whether the containerd in `folder`, or one of its shims, runs.
pub(super) fn exist(folder: &Path) -> bool {
    list_processes(folder).iter().any(|seen| seen.is_runtime)
}

/// Kills all processes that belong to the containerd in `folder`, and waits for them to exit.
pub(super) async fn end(folder: &Path) -> io::Result<()> {
    // Stopped first: a child that is started after the last look would lose its parent, and not be found again.
    let mut stopped: Vec<Process> = Vec::new();
    loop {
        let is_new = |pid: &i32| stopped.iter().all(|process| process.pid() != *pid);
        let new = family(&list_processes(folder)).into_iter().filter(is_new);
        let new: Vec<_> = new.filter_map(|pid| Process::of(Pid::from_raw(pid)?).ok()).collect();
        if new.is_empty() {
            break;
        }
        new.iter().for_each(|process| process.signal(Signal::STOP));
        stopped.extend(new);
    }
    stopped.iter().for_each(|process| process.signal(Signal::KILL));
    for process in stopped {
        let ended = timeout(EXIT_TIMEOUT, process.ended()).await;
        ended.map_err(|_| io::Error::other(format!("process {} did not exit", process.pid())))?;
    }
    Ok(())
}
