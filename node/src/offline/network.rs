//! Tells the node's networking when no master is reachable. Meanwhile it passes on the addresses and the readiness of this node's pods, so
//! that they stay endpoints of their Services.

use std::time::Duration;

use node_core::pod_set::PodSet;
use node_network::LocalEndpoints;
use tokio::time::{Instant, sleep};

use super::{Offline, PERIOD};

/// How long the node keeps using the Service endpoints that it computed offline after the masters are reachable again. The masters need
/// this time to catch up, because at first they still have the pods' old addresses and count the pods as not ready.
const HANDOVER: Duration = Duration::from_secs(30);

/// Makes this node's pods endpoints of their Services, using local state, whenever no master is reachable. Never returns.
pub(super) async fn run(node: Offline) {
    loop {
        node.services.forget_local_endpoints();
        node.goes_offline().await;
        let mut last_offline = Instant::now();
        while last_offline.elapsed() < HANDOVER {
            let is_offline = node.is_offline();
            node.policy_gate.set_offline(is_offline);
            let local = LocalEndpoints {
                node_name: &node.config.node_name,
                pods: &node.pods.serving(),
                are_preferred: is_offline && node.config.offline_key_file.is_some(),
            };
            node.services.set_local_endpoints(&local, &node.config.data_dir);
            sleep(PERIOD).await;
            if is_offline || !node.pods.is_synced() || !node.services.is_listed() {
                last_offline = Instant::now();
            }
        }
    }
}
