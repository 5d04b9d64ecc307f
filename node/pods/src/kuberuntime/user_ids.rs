//! Host UID and GID ranges for pods with a user namespace (`hostUsers: false`). Each pod gets a distinct range, which is stored beside its
//! volumes so that it survives a restart of the agent, as in the kubelet.
//!
//! Upstream: `pkg/kubelet/userns`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use k8s_cri::v1 as cri;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The number of ids in one pod's range. The node's own users are in the first range, which no pod gets.
const LENGTH: u32 = 1 << 16;
const FILE_NAME: &str = "userns";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mappings {
    uid_mappings: Vec<Mapping>,
    gid_mappings: Vec<Mapping>,
}

impl Mappings {
    fn starting_at(host_id: u32) -> Mappings {
        let one = Mapping { host_id, container_id: 0, length: LENGTH };
        Mappings { uid_mappings: vec![one.clone()], gid_mappings: vec![one] }
    }

    /// Returns the first host ID of the mapped range, or `None` if the mappings are not in the form that this agent writes.
    fn first(&self) -> Option<u32> {
        let first = self.uid_mappings.first()?.host_id;
        let good = first >= LENGTH && first.is_multiple_of(LENGTH);
        (good && *self == Mappings::starting_at(first)).then_some(first)
    }
}

/// The reason why no user id range could be allocated for a pod, with the kubelet's message.
#[derive(Debug, thiserror::Error)]
pub enum AllocateError {
    #[error("could not find an empty slot to allocate a user namespace")]
    Exhausted,
    #[error("create user namespace: {0}")]
    Write(#[source] std::io::Error),
}

/// The allocator of pods' user id ranges.
pub struct UserIds {
    pods_dir: PathBuf,
    /// The first id of each pod's range, keyed by the pod's uid.
    used: Mutex<BTreeMap<String, u32>>,
}

/// Returns the user namespace setting of a pod that shares the node's users.
pub(crate) fn of_node() -> cri::UserNamespace {
    cri::UserNamespace { mode: cri::NamespaceMode::Node.into(), ..Default::default() }
}

impl UserIds {
    /// Creates the allocator for pods with a directory below `pods_dir`. Pods keep the ranges from an earlier run of the agent.
    pub fn new(pods_dir: &Path) -> UserIds {
        let entries = std::fs::read_dir(pods_dir).into_iter().flatten().flatten();
        let restored = entries.filter_map(|entry| {
            let text = std::fs::read(entry.path().join(FILE_NAME)).ok()?;
            let mappings: Mappings = serde_json::from_slice(&text).ok()?;
            Some((entry.file_name().into_string().ok()?, mappings.first()?))
        });
        UserIds { used: Mutex::new(restored.collect()), pods_dir: pods_dir.to_path_buf() }
    }

    /// Returns the pod's user id range, allocating a free range if it has none yet.
    pub(crate) fn allocate(&self, uid: &str) -> Result<cri::UserNamespace, AllocateError> {
        let mut used = self.used.lock();
        let first = match used.get(uid) {
            Some(first) => *first,
            None => {
                // The last range holds the id 2^32-1, which the kernel does not map.
                let first = (1..u32::MAX / LENGTH)
                    .map(|range| range * LENGTH)
                    .find(|first| !used.values().any(|taken| taken == first))
                    .ok_or(AllocateError::Exhausted)?;
                write_mappings(&self.pods_dir.join(uid), &Mappings::starting_at(first))
                    .map_err(AllocateError::Write)?;
                used.insert(uid.into(), first);
                first
            }
        };
        let ids = vec![cri::IdMapping { host_id: first, container_id: 0, length: LENGTH }];
        Ok(cri::UserNamespace { mode: cri::NamespaceMode::Pod.into(), uids: ids.clone(), gids: ids })
    }

    /// Releases the user ID range of the pod `uid`, so that another pod may get it. Call it only when nothing of the pod is left on the
    /// node.
    pub fn release(&self, uid: &str) {
        self.used.lock().remove(uid);
    }
}

/// Durably writes a pod's id mappings. This must precede the pod's start, or after a power loss another pod could get the same ids.
fn write_mappings(directory: &Path, mappings: &Mappings) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let (path, text) = (directory.join(FILE_NAME), serde_json::to_vec(mappings)?);
    Ok(atomic_file::write(&path, text, 0o644)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_get_distinct_user_id_ranges_and_keep_them() {
        let directory = tempfile::tempdir().expect("a directory");
        let first = |ids: &UserIds, uid: &str| {
            let found = ids.allocate(uid).expect("a range");
            assert_eq!(found.uids, found.gids);
            found.uids[0].host_id
        };
        let ids = UserIds::new(directory.path());
        let both = [first(&ids, "a"), first(&ids, "b")];
        assert_eq!(both, [LENGTH, 2 * LENGTH], "never those of the node");
        let restarted = UserIds::new(directory.path());
        assert_eq!(first(&restarted, "c"), 3 * LENGTH);
        assert_eq!(first(&restarted, "b"), 2 * LENGTH);
        restarted.release("a");
        assert_eq!(first(&restarted, "d"), LENGTH);
    }
}
