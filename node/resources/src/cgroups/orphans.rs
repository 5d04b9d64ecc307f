//! Removes the cgroups of pods that are gone. Only empty ones are removed: the others may belong to another node on this machine.
//!
//! Upstream: `cleanupOrphanedPodCgroups` in `pkg/kubelet/kubelet_pods.go`.

use std::collections::BTreeSet;

use super::Cgroups;
use super::processes::processes_below;

impl Cgroups {
    /// Removes the cgroups of unknown pods, but only once two calls in a row have found them empty. `suspects` holds the pod UIDs that the
    /// previous call returned. Returns the UIDs of the unknown pods whose cgroups this call has found empty for the first time.
    pub(super) async fn remove_orphans(
        &self,
        is_known: impl Fn(&str) -> bool,
        suspects: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let (mut empty, mut in_use) = (BTreeSet::new(), BTreeSet::new());
        for (uid, directory) in self.pod_directories().into_iter().filter(|(uid, _)| !is_known(uid)) {
            if processes_below(&directory).is_empty() {
                empty.insert(uid)
            } else {
                in_use.insert(uid)
            };
        }
        let empty = &empty - &in_use;
        for uid in empty.intersection(suspects) {
            tracing::info!(uid, "removing the cgroup of an orphaned pod");
            self.remove_pod(uid).await;
        }
        &empty - suspects
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Driver, Tree};
    use super::*;

    #[tokio::test]
    async fn only_cgroups_of_unknown_pods_that_stay_empty_are_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let paths = [
            "pids/kubepods/besteffort/podleaked/c",
            "pids/kubepods/podknown",
            "pids/kubepods/podbusy/c",
            "cpu/kubepods/podbusy",
        ];
        let paths = paths.map(|path| root.path().join(path));
        for path in &paths {
            std::fs::create_dir_all(path).expect("a cgroup");
        }
        std::fs::write(paths[2].join("cgroup.procs"), "7\n").expect("a process");
        let cgroups = Cgroups { tree: Tree::at(root.path().into()), ..Cgroups::detect(Driver::Cgroupfs) };
        let mut suspects = BTreeSet::new();
        for expected in [[true; 4], [false, true, true, true]] {
            suspects = cgroups.remove_orphans(|uid| uid == "known", &suspects).await;
            assert_eq!(paths.each_ref().map(|path| path.exists()), expected);
        }
    }
}
