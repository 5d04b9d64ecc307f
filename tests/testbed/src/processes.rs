//! Finds processes that are not children of the caller, such as those of pods, by their network namespace or their environment variables.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The PID of a process. The process may exit at any moment, after which its name, namespace and environment variables can no longer be
/// read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId(pub i32);

fn all() -> impl Iterator<Item = ProcessId> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(ProcessId))
}

/// Returns the processes in a host's network namespace. This excludes containers, which have their own namespaces.
pub fn in_namespace(namespace: &Path) -> Vec<ProcessId> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let Some(wanted) = identity(namespace) else {
        return Vec::new();
    };
    let is_inside = |process: &ProcessId| identity(&process.file("ns/net")) == Some(wanted);
    all().filter(is_inside).collect()
}

/// Returns the processes whose environment contains all of these `NAME=VALUE` entries.
pub fn with_variables(marks: &[String]) -> Vec<ProcessId> {
    let has_all = |process: &ProcessId| {
        let environment = fs::read(process.file("environ")).unwrap_or_default();
        let has = |mark: &String| environment.split(|b| *b == 0).any(|v| v == mark.as_bytes());
        marks.iter().all(has)
    };
    all().filter(has_all).collect()
}

/// Returns the child processes of `parents`, such as the containers of a shim.
pub fn children(parents: &[ProcessId]) -> Vec<ProcessId> {
    let is_child = |process: &ProcessId| process.parent().is_some_and(|p| parents.contains(&p));
    all().filter(is_child).collect()
}

impl ProcessId {
    fn file(self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.0).into()
    }

    fn parent(self) -> Option<Self> {
        let status = fs::read_to_string(self.file("status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        parent.trim().parse().ok().map(Self)
    }

    /// Returns the process's start time in clock ticks since the boot, or `None` once all its threads have ended.
    pub(crate) fn start_time(self) -> Option<u64> {
        let stat = fs::read_to_string(self.file("stat")).ok()?;
        // The name in parentheses may hold blanks. These are the fields from the third on.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let (state, threads, start_time) = (fields.first()?, fields.get(17)?, fields.get(19)?);
        let has_ended = matches!((*state, *threads), ("Z" | "X", "0" | "1"));
        start_time.parse().ok().filter(|_| !has_ended)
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

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use anyhow::{Result, ensure};

    use super::*;

    #[test]
    fn a_process_that_has_ended_has_no_start_time_even_before_it_is_reaped() -> Result<()> {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn()?;
        let process = ProcessId(child.id().try_into()?);
        let own = ProcessId(std::process::id().try_into()?).start_time();
        assert!(own > Some(0) && process.start_time() >= own);
        drop(child.stdin.take());
        crate::eventually("it ends", Duration::from_secs(60), || {
            ensure!(process.start_time().is_none());
            Ok(())
        })?;
        assert!(process.file("stat").exists() && child.wait()?.success());
        Ok(())
    }
}
