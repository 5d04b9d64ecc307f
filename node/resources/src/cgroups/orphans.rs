//! Removes the cgroups of pods that are gone. Only empty ones are removed: the others may belong to another node on this machine.
//!
//! Upstream: `cleanupOrphanedPodCgroups` in `pkg/kubelet/kubelet_pods.go`.

use std::collections::BTreeSet;
use std::path::Path;

use super::tree::subdirectories;
use super::{Cgroup, Cgroups, Driver, name};

impl Cgroups {
    /// Removes the cgroups of unknown pods, but only once two calls in a row have found them empty. `suspects` holds the pod UIDs that the
    /// previous call returned. Returns the UIDs of the unknown pods whose cgroups this call has found empty for the first time.
    pub(super) async fn remove_orphans(
        &self,
        is_known: impl Fn(&str) -> bool,
        suspects: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let (mut empty, mut in_use) = (BTreeSet::new(), BTreeSet::new());
        let hierarchies =
            if self.tree.unified { vec![self.tree.root.clone()] } else { subdirectories(&self.tree.root).collect() };
        let parents = name::CLASSES.map(|class| Driver::ALL.map(|driver| Cgroup::Class(class).path(driver)));
        for parent in parents.as_flattened() {
            let below = hierarchies.iter().flat_map(|root| subdirectories(&root.join(&parent[1..])));
            for directory in below {
                match pod_uid(&directory).filter(|uid| !is_known(uid)) {
                    Some(uid) if has_processes(&directory) => in_use.insert(uid),
                    Some(uid) => empty.insert(uid),
                    None => false,
                };
            }
        }
        let empty = &empty - &in_use;
        for uid in empty.intersection(suspects) {
            tracing::info!(uid, "removing the cgroup of an orphaned pod");
            self.remove_pod(uid).await;
        }
        &empty - suspects
    }
}

fn pod_uid(directory: &Path) -> Option<String> {
    let name = directory.file_name()?.to_str()?;
    match name.strip_suffix(".slice") {
        Some(slice) => Some(slice.rsplit_once("-pod")?.1.replace('_', "-")),
        None => name.strip_prefix("pod").map(str::to_owned),
    }
}

fn has_processes(directory: &Path) -> bool {
    std::fs::read(directory.join("cgroup.procs")).is_ok_and(|list| !list.is_empty())
        || subdirectories(directory).any(|below| has_processes(&below))
}

#[cfg(test)]
mod tests {
    use super::super::Tree;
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
        let slice = Path::new("kubepods-burstable-poda_b.slice");
        assert_eq!(pod_uid(slice).as_deref(), Some("a-b"));
    }
}
