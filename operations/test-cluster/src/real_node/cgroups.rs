//! The cgroups that the node sees as its root cgroups. They are named after the node's temporary directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(super) const ROOT: &str = "/sys/fs/cgroup";
/// The options in `/proc/mounts` that are mount flags rather than options of the file system.
const MOUNT_FLAGS: [&str; 8] = ["rw", "ro", "nosuid", "nodev", "noexec", "relatime", "noatime", "seclabel"];

/// A mounted cgroup hierarchy.
pub(super) struct Hierarchy {
    pub path: PathBuf,
    /// The file system type: `cgroup` or `cgroup2`.
    pub kind: String,
    pub options: String,
}

pub(super) fn hierarchies() -> io::Result<Vec<Hierarchy>> {
    let mounts = fs::read("/proc/mounts")?;
    let parse = |line: &str| match Vec::from_iter(line.split(' '))[..] {
        [_, path, kind @ ("cgroup" | "cgroup2"), options, ..] if path.starts_with(ROOT) => {
            let options = options
                .split(',')
                .filter(|option| !MOUNT_FLAGS.contains(option) && !option.starts_with("release_agent="));
            Some(Hierarchy { path: path.into(), kind: kind.into(), options: Vec::from_iter(options).join(",") })
        }
        _ => None,
    };
    let mut all: Vec<Hierarchy> = String::from_utf8_lossy(&mounts).lines().filter_map(parse).collect();
    all.sort_by(|a, b| a.path.cmp(&b.path));
    all.dedup_by(|a, b| a.path == b.path);
    Ok(all)
}

/// Creates a cgroup below `parent`, named like the last component of `directory`, and moves this process into it.
pub(super) fn enter(parent: &Path, directory: &Path) -> io::Result<()> {
    let own = parent.join(directory.file_name().unwrap_or_default());
    fs::create_dir(&own)?;
    let controllers = fs::read_to_string(parent.join("cgroup.controllers"));
    // With cgroup v1 a new cpuset is empty.
    if controllers.is_err() && own.join("cpuset.cpus").exists() {
        for file in ["cpuset.cpus", "cpuset.mems"] {
            fs::write(own.join(file), fs::read(parent.join(file))?)?;
        }
    }
    fs::write(own.join("cgroup.procs"), "0")?;
    for controller in controllers.unwrap_or_default().split_whitespace() {
        // The agent reports the controllers that it lacks.
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"));
    }
    Ok(())
}

/// If `directory` is the temporary directory of a test node, removes the cgroups that are named after it. The processes in those cgroups
/// must have ended.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    match directory.file_name().filter(|_| directory.join(super::DATA).exists()) {
        Some(name) => hierarchies()?.iter().try_for_each(|hierarchy| remove_tree(&hierarchy.path.join(name))),
        None => Ok(()),
    }
}

fn remove_tree(cgroup: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(cgroup) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for child in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        remove_tree(&child.path())?;
    }
    fs::remove_dir(cgroup)
}
