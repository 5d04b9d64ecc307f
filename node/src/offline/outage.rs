//! Decides when the node is offline, which is when no master has served any of its requests, not even a read, for a while.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::Api;
use node_core::api;
use tokio::time::{Instant, sleep};

use super::{Offline, PERIOD};

/// How long no master must have served the node before it counts as offline. This is longer than an election or a failover to another
/// master takes.
const OFFLINE_AFTER: Duration = Duration::from_secs(10);

/// Monitors the contact with the masters and decides when the node is offline. Never returns.
pub(super) async fn watch(node: Offline) {
    let (config, nodes) = (&node.config, Api::<Node>::all(node.masters.clone()));
    let set = |offline: bool| {
        let replace = |old: &mut bool| std::mem::replace(old, offline) != offline;
        match (config.offline.send_if_modified(replace), offline) {
            (true, true) => {
                tracing::warn!("no master responds: the node works offline, with the objects that it has stored")
            }
            (true, false) => tracing::info!("a master responds: the node is online again"),
            (false, _) => {}
        }
    };
    loop {
        let problems = config.health.problems();
        if !node.is_offline() && problems.iter().all(|problem| problem.check != api::CHECK) {
            config.health.changed_from(&problems).await;
            continue;
        }
        // Masters with a full disk refuse the Lease, but still have current objects and issue tokens.
        let since = Instant::now();
        while let Err(error) = api::with_heartbeat_timeout(nodes.get(&config.node_name)).await
            && matches!(api::code(&error), None | Some(401 | 500..))
        {
            if since.elapsed() >= OFFLINE_AFTER {
                set(true);
            }
            sleep(PERIOD).await;
        }
        set(false);
        sleep(PERIOD).await;
    }
}
