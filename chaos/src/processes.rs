//! The processes of this run's hosts and pods, found by their network namespace or their environment.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// One process. It may end at any moment: then it has no name, no namespace and no variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(pub i32);

fn all() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Process))
}

/// Those on the host that has this network namespace. Containers have namespaces of their own.
pub fn in_namespace(namespace: &Path) -> Vec<Process> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let Some(wanted) = identity(namespace) else {
        return Vec::new();
    };
    let is_inside = |process: &Process| identity(&process.file("ns/net")) == Some(wanted);
    all().filter(is_inside).collect()
}

/// Those whose environment has every one of these `NAME=VALUE`.
pub fn with_variables(marks: &[String]) -> Vec<Process> {
    let has_all = |process: &Process| {
        let environment = fs::read(process.file("environ")).unwrap_or_default();
        let has = |mark: &String| environment.split(|b| *b == 0).any(|v| v == mark.as_bytes());
        marks.iter().all(has)
    };
    all().filter(has_all).collect()
}

/// Those that were started by one of `parents`, as a container is by its shim.
pub fn children(parents: &[Process]) -> Vec<Process> {
    let is_child = |process: &Process| process.parent().is_some_and(|p| parents.contains(&p));
    all().filter(is_child).collect()
}

impl Process {
    fn file(self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.0).into()
    }

    fn parent(self) -> Option<Self> {
        let status = fs::read_to_string(self.file("status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        parent.trim().parse().ok().map(Self)
    }

    pub fn is_named(self, name: &str) -> bool {
        fs::read_to_string(self.file("comm")).is_ok_and(|own| own.trim_end() == name)
    }

    pub fn has_ended(self) -> bool {
        !self.file("ns/net").exists()
    }

    pub fn signal(self, signal: Signal) {
        // It may have ended meanwhile.
        let _ = kill(Pid::from_raw(self.0), signal);
    }
}
