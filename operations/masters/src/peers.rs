//! Saves the peer URLs of the other members in a file beside the store. They are needed when a master starts and finds its store lost or
//! unreadable.

use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use raft_store::Store;

use crate::rejoin;

/// The file in `DATA_DIR/server` that stores the peer URLs of the other members.
const FILE: &str = "peers.json";
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "{server}/store/store.json is missing, but this master's cluster has other members. Run `xebec member remove` for this one on \
     another master, and then `{rejoin} --join https://MASTER:6443` here. If no other master serves, see docs/disaster-recovery.md. \
     To create a new cluster instead, remove {server}",
    rejoin = rejoin::command(.server)
)]
pub struct LostStore {
    server: PathBuf,
}

/// Rejects the start of a first master that has lost its store, because it would create an empty cluster beside the real one. Nodes would
/// trust that cluster, because it has the same CA, and would stop their pods.
pub fn refuse_second_cluster(server: &Path) -> Result<(), LostStore> {
    if server.join("store/store.json").exists() || recorded(server).is_empty() {
        Ok(())
    } else {
        Err(LostStore { server: server.to_owned() })
    }
}

pub fn recorded(server: &Path) -> Vec<String> {
    let json = std::fs::read(server.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Returns whether the master in `server` knew other members when it last ran.
pub fn has_recorded_peers(server: &Path) -> bool {
    !recorded(server).is_empty()
}

/// Keeps the file with the other members' peer URLs up to date. Runs until it is dropped.
pub async fn keep_recording(store: &Store, server: &Path) {
    loop {
        let status = store.status();
        let others = status.members.into_iter().filter(|member| member.id != status.member_id);
        let urls = Vec::from_iter(others.flat_map(|member| member.peer_urls));
        let server = server.to_owned();
        // A member with an empty log knows nobody until the leader reaches it.
        if store.has_vote(status.member_id) {
            let _ = tokio::task::spawn_blocking(move || record(&server, &urls)).await;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn record(server: &Path, urls: &[String]) {
    if recorded(server) != urls
        && let Err(error) = atomic_file::write_private(&server.join(FILE), serde_json::json!(urls).to_string())
    {
        tracing::debug!(%error, "failed to record the other members' addresses; retrying");
    }
}
