//! What a master records of its cluster beside the store: the other members' peer URLs, and the ids of the clusters that it has been a
//! member of. A start, a restore and a reset need them when the store is lost, unreadable or older.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use raft_store::Store;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{copy, keys, rejoin};

/// The file in `DATA_DIR/server` that stores the peer URLs of the other members.
pub const FILE: &str = "peers.json";
/// The file in `DATA_DIR/server` that stores the ids of this master's clusters. A test copy has none.
pub const MEMBERSHIPS: &str = "memberships.json";
/// A file in `DATA_DIR/server` that every release writes when its API starts.
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum LostStore {
    #[error(
        "{0}/store/store.json is missing, but this master's cluster has other members. Run `xebec member remove` for this one on \
         another master, and then `{rejoin} --join https://MASTER:6443` here. If no other master serves, run `xebec cluster restore \
         SNAPSHOT` (docs/disaster-recovery.md). To create a new cluster instead, remove {0}, which by default has your \
         snapshots",
        rejoin = rejoin::command(.0)
    )]
    WithPeers(PathBuf),
    #[error(
        "{0}/store/store.json is missing, but this master has served a cluster. Mount the datastore's disk or put its files back, or \
         run `xebec cluster restore SNAPSHOT` (docs/disaster-recovery.md). To create a new cluster instead, remove {0}, which by \
         default has your snapshots"
    )]
    Alone(PathBuf),
}

/// Rejects the start of a master without a store if it has served, because it would create an empty cluster. Nodes would trust that
/// cluster, because it has the same CA, and would stop their pods.
pub fn refuse_second_cluster(server: &Path) -> Result<(), LostStore> {
    if has_recorded_peers(server) {
        Err(LostStore::WithPeers(server.to_owned()))
    } else if [ADMIN_KUBECONFIG, keys::SAVED, MEMBERSHIPS].iter().any(|name| server.join(name).exists()) {
        Err(LostStore::Alone(server.to_owned()))
    } else {
        Ok(())
    }
}

pub fn recorded(server: &Path) -> Vec<String> {
    read(&server.join(FILE))
}

pub fn memberships(server: &Path) -> BTreeSet<u64> {
    read(&server.join(MEMBERSHIPS))
}

/// Returns whether the master in `server` knew other members when it last ran.
pub fn has_recorded_peers(server: &Path) -> bool {
    !recorded(server).is_empty()
}

/// Keeps both files up to date. Runs until it is dropped.
pub async fn keep_recording(store: &Store, server: &Path) {
    loop {
        let status = store.status();
        let others = status.members.into_iter().filter(|member| member.id != status.member_id);
        let urls = Vec::from_iter(others.flat_map(|member| member.peer_urls));
        let server = server.to_owned();
        // A member with an empty log knows nobody until the leader reaches it.
        if store.has_vote(status.member_id) {
            let _ = tokio::task::spawn_blocking(move || record(&server, status.cluster_id, urls)).await;
        }
        health::tick(PERIOD).await;
    }
}

fn record(server: &Path, cluster: u64, urls: Vec<String>) {
    update(&server.join(FILE), |held: &mut Vec<String>| *held = urls);
    update(
        &server.join(MEMBERSHIPS),
        |ids: &mut BTreeSet<u64>| {
            if copy::is_copy(server) { ids.clear() } else { ids.extend([cluster]) }
        },
    );
}

/// Reads a list. A file that is missing or damaged is an empty one, with which a restore or reset ends fewer clusters.
fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    serde_json::from_slice(&std::fs::read(path).unwrap_or_default()).unwrap_or_default()
}

fn update<T: DeserializeOwned + Serialize + Default + Clone + PartialEq>(path: &Path, change: impl FnOnce(&mut T)) {
    let held: T = read(path);
    let mut wanted = held.clone();
    change(&mut wanted);
    if wanted != held
        && let Err(error) = atomic_file::write_private(path, serde_json::json!(wanted).to_string())
    {
        tracing::debug!(%error, "failed to record this master's cluster; retrying");
    }
}
