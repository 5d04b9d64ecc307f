//! Learns the cluster's UID, which tells its advertisements from those of other clusters on the link.
//!
//! It is the UID of the namespace `kube-system`, which cannot be deleted, and outlasts a restore and a new CA. So nodes agree on it even
//! while some of them reach no master.

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use node_io::retrying_object_watch;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::checkpoint::Checkpoint;

const CLUSTER_UID: &str = "xebec.io/cluster-uid";

/// Returns the number that stands for a node's name or a cluster's UID in advertisements.
pub(super) fn id_of(name: &str) -> u64 {
    let hash = Sha256::digest(name);
    u64::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

/// Waits until a master has published the UID, sends it to `known`, and saves it for a start without masters.
pub(crate) async fn learn_cluster_uid(
    client: kube::Client,
    known: watch::Sender<Option<String>>,
    checkpoint: Checkpoint,
) {
    let maps = kube::Api::<ConfigMap>::namespaced(client, "kube-system");
    let mut changes = retrying_object_watch(maps, "xebec-config", drop);
    while let Some(map) = changes.next().await {
        let Some(uid) = map.and_then(|map| map.metadata.annotations?.remove(CLUSTER_UID)) else {
            continue;
        };
        let former = known.send_replace(Some(uid.clone()));
        if former.as_ref() != Some(&uid)
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || checkpoint.save(&uid)).await
        {
            tracing::warn!(%error, "failed to save the cluster's UID");
        }
        return;
    }
}
