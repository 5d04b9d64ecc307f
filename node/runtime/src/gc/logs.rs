//! Removes the log directories of pods that are gone, and the links to logs that are gone.
//!
//! Two agents on one machine share these directories, and neither knows the other's pods. So each holds a shared lock, and directories are
//! removed only by an agent that is alone, and only if nothing was written to them for a while.

use std::collections::HashSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::logs;

/// How long an orphaned log directory must be unchanged before it is removed. This also gives log collectors time to read the last lines.
const MIN_IDLE_TIME: Duration = Duration::from_secs(3600);

pub(super) struct LogRoot {
    pods: PathBuf,
    links: PathBuf,
    lock: Option<File>,
}

impl LogRoot {
    pub(super) fn of_machine() -> Self {
        Self::open(logs::LOG_ROOT.into(), logs::LINKS.into())
    }

    fn open(pods: PathBuf, links: PathBuf) -> Self {
        let lock = fs::create_dir_all(&pods).and_then(|()| File::open(&pods));
        let root = Self { lock: lock.ok(), pods, links };
        root.share();
        root
    }

    /// Tries to take a shared lock on the pod log directories, which tells other agents on this machine that the directories are in use. It
    /// fails only while another agent briefly holds the lock exclusively, and is retried in the next round of garbage collection.
    fn share(&self) {
        if let Some(lock) = &self.lock {
            let _ = lock.try_lock_shared();
        }
    }

    /// Removes the log directories of pods that are gone. `known` has the uids of all pods of this node.
    pub(super) fn remove_orphans(&self, known: &HashSet<String>) {
        let is_alone = self.lock.as_ref().is_some_and(|l| l.try_lock().is_ok());
        self.share();
        for directory in entries(&self.pods).filter(|_| is_alone) {
            let name = directory.file_name().unwrap_or_default().to_string_lossy();
            let [_, _, uid] = name.split('_').collect::<Vec<_>>()[..] else {
                continue;
            };
            if !known.contains(uid) && is_idle(&directory) {
                match fs::remove_dir_all(&directory) {
                    Ok(()) => tracing::info!(%name, "removed the logs of a pod that is gone"),
                    Err(error) => tracing::debug!(%name, %error, "failed to remove logs"),
                }
            }
        }
        // The log itself is missing for a moment when it is rotated.
        for link in entries(&self.links) {
            let target = fs::read_link(&link).unwrap_or_default();
            let directory = target.parent().filter(|_| target.starts_with(&self.pods));
            if directory.is_some_and(|directory| !directory.exists()) {
                let _ = fs::remove_file(link);
            }
        }
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.map(|entry| entry.path())
}

fn is_idle(path: &Path) -> bool {
    let Ok(metadata) = path.symlink_metadata() else {
        return false;
    };
    let age = metadata.modified().ok().and_then(|at| at.elapsed().ok());
    age.is_some_and(|age| age >= MIN_IDLE_TIME) && (!metadata.is_dir() || entries(path).all(|below| is_idle(&below)))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn pod_logs_are_removed_only_if_they_are_old_their_pod_is_unknown_and_no_other_agent_runs() {
        let root = tempfile::tempdir().unwrap();
        let (pods, links) = (root.path().join("pods"), root.path().join("containers"));
        fs::create_dir(&links).unwrap();
        for name in ["n_p_gone", "n_p_known", "n_p_written", "other"] {
            let log = pods.join(name).join("c/0.log");
            fs::create_dir_all(log.parent().unwrap()).unwrap();
            fs::write(&log, "").unwrap();
            std::os::unix::fs::symlink(&log, links.join(name)).unwrap();
            let old = log.ancestors().take(3);
            for path in old.skip(usize::from(name == "n_p_written")) {
                let then = SystemTime::now() - 2 * MIN_IDLE_TIME;
                File::open(path).unwrap().set_modified(then).unwrap();
            }
        }
        let known = HashSet::from(["known".to_owned()]);
        let ours = LogRoot::open(pods.clone(), links.clone());
        let other = LogRoot::open(pods.clone(), links.clone());
        ours.remove_orphans(&known);
        other.remove_orphans(&HashSet::new());
        assert_eq!(entries(&pods).count(), 4);
        // Explicitly: a child process of another test may have inherited the descriptor.
        other.lock.as_ref().unwrap().unlock().unwrap();
        ours.remove_orphans(&known);
        for directory in [pods, links] {
            assert_eq!(entries(&directory).count(), 3);
            assert!(!entries(&directory).any(|path| path.ends_with("n_p_gone")));
        }
    }
}
