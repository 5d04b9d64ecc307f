//! Finds and kills the processes of pods by their cgroups alone, in the layouts of both drivers. It reads no disk, and asks no runtime.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use super::tree::subdirectories;
use super::{Cgroup, Cgroups, Driver, name};

impl Cgroups {
    /// Returns the directory of every pod's cgroup in every hierarchy, with the pod's UID.
    pub(super) fn pod_directories(&self) -> Vec<(String, PathBuf)> {
        let hierarchies =
            if self.tree.unified { vec![self.tree.root.clone()] } else { subdirectories(&self.tree.root).collect() };
        let parents = name::CLASSES.map(|class| Driver::ALL.map(|driver| Cgroup::Class(class).path(driver)));
        let parents =
            parents.as_flattened().iter().flat_map(|parent| hierarchies.iter().map(|root| root.join(&parent[1..])));
        let directories = parents.flat_map(|parent| subdirectories(&parent));
        directories.filter_map(|directory| Some((pod_uid(&directory)?, directory))).collect()
    }

    /// Returns the processes of each pod that has any, by UID. The pods may be those of any node on this machine.
    pub fn pod_processes(&self) -> BTreeMap<String, Vec<u32>> {
        let mut all = BTreeMap::<String, Vec<u32>>::new();
        for (uid, directory) in self.pod_directories() {
            all.entry(uid).or_default().extend(processes_below(&directory));
        }
        all.retain(|_, processes| {
            processes.sort_unstable();
            processes.dedup();
            !processes.is_empty()
        });
        all
    }

    /// Returns whether the pod has a process.
    pub fn pod_runs(&self, uid: &str) -> bool {
        possible_paths(uid).any(|path| may_have_processes(&self.directory("memory", &path)))
    }

    /// Sends SIGKILL to all processes of the pod.
    pub fn kill_pod(&self, uid: &str) {
        possible_paths(uid).for_each(|path| kill_below(&self.directory("memory", &path)));
    }
}

fn possible_paths(uid: &str) -> impl Iterator<Item = String> {
    Cgroup::candidates(uid).into_iter().flat_map(|cgroup| Driver::ALL.map(|driver| cgroup.path(driver)))
}

fn pod_uid(directory: &Path) -> Option<String> {
    let name = directory.file_name()?.to_str()?;
    match name.strip_suffix(".slice") {
        Some(slice) => Some(slice.rsplit_once("-pod")?.1.replace('_', "-")),
        None => name.strip_prefix("pod").map(str::to_owned),
    }
}

/// Returns whether the cgroup or one below it has a process, or cannot be read although it exists.
fn may_have_processes(directory: &Path) -> bool {
    let look = || -> io::Result<bool> {
        let mut has_process = !std::fs::read(directory.join("cgroup.procs"))?.is_empty();
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            has_process = has_process || (entry.file_type()?.is_dir() && may_have_processes(&entry.path()));
        }
        Ok(has_process)
    };
    // A cgroup that is removed during a read gives ENODEV.
    look().unwrap_or_else(|error| !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NODEV)))
}

pub(super) fn processes_below(directory: &Path) -> Vec<u32> {
    let own = std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    let own = own.lines().filter_map(|line| line.parse().ok());
    own.chain(subdirectories(directory).flat_map(|below| processes_below(&below))).collect()
}

/// Sends SIGKILL to all processes in a cgroup and in those below it.
pub(crate) fn kill_below(directory: &Path) {
    let file = File::options().write(true).open(directory.join("cgroup.kill"));
    if file.and_then(|mut file| file.write_all(b"1")).is_err() {
        // Processes outside the agent's PID namespace are shown as 0, which `from_raw` refuses.
        for process in processes_below(directory).into_iter().filter_map(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(process, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Tree;
    use super::*;

    #[test]
    fn processes_of_pods_are_found_in_the_layouts_of_both_drivers() {
        let root = tempfile::tempdir().expect("a directory");
        let slice = "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-poda_b.slice/cri-containerd-c.scope";
        for (path, processes) in [
            (format!("memory/{slice}"), "7\n8\n"),
            (format!("pids/{slice}"), "7\n8\n"),
            ("memory/kubepods/podc".to_owned(), "9\n"),
            ("memory/kubepods/besteffort/podempty/c".to_owned(), ""),
            ("memory/system.slice/podman".to_owned(), "10\n"),
        ] {
            std::fs::create_dir_all(root.path().join(&path)).expect("a cgroup");
            for parent in Path::new(&path).ancestors().map(|parent| root.path().join(parent).join("cgroup.procs")) {
                File::options().create(true).append(true).open(parent).expect("every cgroup has the file");
            }
            std::fs::write(root.path().join(path).join("cgroup.procs"), processes).expect("processes");
        }
        let cgroups = Cgroups { tree: Tree::at(root.path().into()), ..Cgroups::detect(Driver::Cgroupfs) };
        assert_eq!(cgroups.pod_processes(), [("a-b".into(), vec![7, 8]), ("c".into(), vec![9])].into());
        assert_eq!(["a-b", "c", "empty", "none"].map(|uid| cgroups.pod_runs(uid)), [true, true, false, false]);
        std::fs::create_dir_all(root.path().join("memory/kubepods/podunreadable/cgroup.procs")).expect("a cgroup");
        assert!(cgroups.pod_runs("unreadable"));
    }
}
