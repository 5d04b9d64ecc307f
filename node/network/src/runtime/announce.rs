//! The task that announces the pool addresses of LoadBalancer Services.

use std::sync::Arc;

use tokio::sync::watch;

use super::{Shared, TaskResult};
use crate::announce::{self, Pool, Standby};
use crate::checkpoint::Checkpoint;
use crate::proxy::Saved;

impl Shared {
    pub(super) async fn announce(self: Arc<Self>) -> TaskResult {
        let network = &self.network;
        let saved = self.saved_services.load::<Saved>();
        let standby = Standby::new(&network.config.agent_dir, &network.config.node_name).await;
        let saved_uid = Checkpoint::new(&network.config.agent_dir, "cluster-uid.json");
        let (known_uid, cluster_uid) = watch::channel(saved_uid.load::<String>());
        let learning = async {
            announce::learn_cluster_uid(network.client.clone(), known_uid, saved_uid).await;
            std::future::pending::<TaskResult>().await
        };
        let pool = Pool {
            node_name: network.config.node_name.clone(),
            cluster_uid,
            interface: network.config.interface.clone(),
            services: network.services.clone(),
            saved: saved.map(|saved| saved.services.to_state()),
            node: network.local_node.clone(),
            agent: network.agent.clone(),
            health: network.health.clone(),
            routes: self.published.subscribe(),
            balancing: self.balancing.clone(),
            parked: announce::parked_checkpoint(&network.config.agent_dir),
            standby: Some(standby),
        };
        tokio::select! {
            ended = announce::run(pool, &self.stop) => Ok(ended?),
            never = learning => never,
        }
    }
}
