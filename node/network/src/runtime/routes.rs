//! The tasks that follow the other nodes and keep routes to their pods.

use std::sync::Arc;

use tokio::sync::watch;

use super::{KERNEL_FIX, Shared, TaskResult};
use crate::routes::{self, Outputs, PEERS_FIX, RoutesConfig};

impl Shared {
    pub(super) async fn watch_nodes(self: Arc<Self>) -> TaskResult {
        let (client, name) = (&self.network.client, &self.network.config.node_name);
        let (stored, seen) = watch::channel(None);
        tokio::join!(
            routes::watch_nodes(client.clone(), name, &self.nodes, &stored),
            routes::publish(client.clone(), name, self.published.subscribe(), self.balancing.subscribe(), seen),
        );
        Ok(())
    }

    /// Runs the task that maintains the routes to other nodes. The task also runs when another CNI provider is used, to remove what an
    /// earlier network backend has left behind.
    pub(super) async fn routes(self: Arc<Self>) -> TaskResult {
        let outputs = Outputs {
            check: self.check("routes", KERNEL_FIX),
            peers: self.check("peer-routes", PEERS_FIX),
            published: self.published.clone(),
            probe_pods: self.probe_pods.clone(),
        };
        let config = RoutesConfig::from(&self.network.config);
        Ok(routes::run(&config, self.nodes.subscribe(), &self.saved_nodes, &outputs).await?)
    }
}
