//! Access to the kernel's cgroup file system, for cgroup v1 and v2. Every cgroup driver reads cgroups through this module, but only the
//! `cgroupfs` driver writes them through it.

use std::io;
use std::path::{Path, PathBuf};

use super::limit::Limit;
use super::{CgroupError, limit};

const ROOT: &str = "/sys/fs/cgroup";
/// The cgroup controllers through which the agent limits pods.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

#[derive(Debug, Clone)]
pub(super) struct Tree {
    pub(super) root: PathBuf,
    /// Whether the tree is the unified hierarchy of cgroup v2.
    pub(super) unified: bool,
    /// The controllers from [`CONTROLLERS`] that the kernel has.
    controllers: Vec<&'static str>,
}

impl Tree {
    pub(super) fn detect() -> Tree {
        Tree::at(ROOT.into())
    }

    /// Detects the cgroup tree at `root`: version 2 if that has controllers, otherwise version 1.
    pub(super) fn at(root: PathBuf) -> Tree {
        let listed = std::fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        let unified = !listed.trim().is_empty();
        let is_there = |name: &&str| {
            if unified { listed.split_whitespace().any(|has| has == *name) } else { root.join(name).is_dir() }
        };
        Tree { controllers: CONTROLLERS.into_iter().filter(is_there).collect(), root, unified }
    }

    pub(super) fn supports(&self, limit: Limit) -> bool {
        self.controllers.contains(&limit.controller())
    }

    pub(super) fn directory(&self, controller: &str, path: &str) -> PathBuf {
        let below = path.trim_start_matches('/');
        if self.unified { self.root.join(below) } else { self.root.join(controller).join(below) }
    }

    pub(super) fn exists(&self, path: &str) -> bool {
        self.directory("memory", path).is_dir()
    }

    pub(super) fn file(&self, path: &str, limit: Limit) -> PathBuf {
        let directory = self.directory(limit.controller(), path);
        directory.join(limit.file(self.unified))
    }

    /// Reads the current value of one limit of the cgroup at `path`. The variant of `kind` selects the limit.
    pub(super) fn read(&self, path: &str, kind: Limit) -> Option<u64> {
        limit::parse(&std::fs::read_to_string(self.file(path, kind)).ok()?)
    }

    /// Returns a cgroup's memory usage in bytes, including the page cache.
    pub(super) fn memory_usage(&self, path: &str) -> Option<u64> {
        let file = if self.unified { "memory.current" } else { "memory.usage_in_bytes" };
        let text = std::fs::read_to_string(self.directory("memory", path).join(file)).ok()?;
        text.trim().parse().ok()
    }

    /// Returns a cgroup's memory usage in bytes without reclaimable caches. The kernel can free this memory only by killing processes.
    pub(super) fn unreclaimable_memory(&self, path: &str) -> u64 {
        let cache: &[&str] = if self.unified {
            &["active_file", "inactive_file", "slab_reclaimable"]
        } else {
            &["total_active_file", "total_inactive_file"]
        };
        let stat = std::fs::read_to_string(self.directory("memory", path).join("memory.stat"));
        let stat = stat.unwrap_or_default();
        let rows = stat.lines().filter_map(|line| line.split_once(' '));
        let rows = rows.filter(|(name, _)| cache.contains(name));
        let cached: u64 = rows.filter_map(|(_, n)| n.parse::<u64>().ok()).sum();
        self.memory_usage(path).unwrap_or(0).saturating_sub(cached)
    }

    /// Creates the cgroup if it is missing, and tries to write every limit. Returns the first error.
    pub(super) fn apply(&self, path: &str, limits: &[Limit]) -> Result<(), CgroupError> {
        for controller in &self.controllers {
            let directory = self.directory(controller, path);
            std::fs::create_dir_all(&directory).map_err(failed(&directory))?;
        }
        if self.unified {
            self.delegate(&self.directory("", path));
        }
        let mut outcome = Ok(());
        for limit in limits {
            if !limit.holds(self.unified, self.read(path, *limit)) {
                let file = self.file(path, *limit);
                let written = std::fs::write(&file, limit.text(self.unified));
                outcome = outcome.and(written.map_err(failed(&file)));
            }
        }
        outcome
    }

    /// Enables the cgroup controllers, such as `cpu` and `memory`, for `directory`, by writing `cgroup.subtree_control` in each of its
    /// ancestors from the root down.
    fn delegate(&self, directory: &Path) {
        let above = directory.ancestors().skip(1);
        let above: Vec<&Path> = above.take_while(|p| p.starts_with(&self.root)).collect();
        for ancestor in above.into_iter().rev() {
            // One by one: a kernel without one of them refuses them all together.
            for wanted in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
                let _ = std::fs::write(ancestor.join("cgroup.subtree_control"), wanted);
            }
        }
    }

    /// Removes an empty cgroup and those below it, in every hierarchy.
    pub(super) fn remove(&self, path: &str) {
        if self.unified {
            return remove_tree(&self.directory("", path));
        }
        for hierarchy in subdirectories(&self.root) {
            remove_tree(&hierarchy.join(path.trim_start_matches('/')));
        }
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> CgroupError {
    move |source| CgroupError::File { path: path.to_owned(), source }
}

pub(super) fn subdirectories(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let entries = entries.filter(|e| e.file_type().is_ok_and(|t| t.is_dir()));
    entries.map(|entry| entry.path())
}

fn remove_tree(directory: &Path) {
    subdirectories(directory).for_each(|below| remove_tree(&below));
    if let Err(error) = std::fs::remove_dir(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::debug!(%error, path = %directory.display(), "failed to remove a pod's cgroup");
    }
}
