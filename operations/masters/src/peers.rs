//! Records beside the store what a master knows of its cluster: the other members' peer URLs, and the ids of the clusters that it has been
//! a member of. A start, a restore and a reset need them when the store is lost, unreadable or older.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use file_util::atomic_file;
use raft_store::Store;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::copy;
use crate::directory::{MEMBERSHIPS, PEERS, Recorded};

const PERIOD: Duration = Duration::from_secs(1);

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
    update(&server.join(PEERS), |held: &mut Vec<String>| *held = urls);
    update(
        &server.join(MEMBERSHIPS),
        |ids: &mut BTreeSet<u64>| {
            if copy::is_copy(server) { ids.clear() } else { ids.extend([cluster]) }
        },
    );
}

fn update<T: DeserializeOwned + Serialize + Default + Clone + PartialEq>(path: &Path, change: impl FnOnce(&mut T)) {
    let held = Recorded::<T>::read(path).present().cloned().unwrap_or_default();
    let mut wanted = held.clone();
    change(&mut wanted);
    if wanted != held
        && let Err(error) = atomic_file::write_private(path, serde_json::json!(wanted).to_string())
    {
        tracing::debug!(%error, "failed to record this master's cluster; retrying");
    }
}
