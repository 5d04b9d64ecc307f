//! The task that announces the pool addresses of LoadBalancer Services.

use std::sync::Arc;

use super::{Shared, TaskResult};
use crate::announce::{self, Pool, Standby};
use crate::proxy::Saved;

impl Shared {
    pub(super) async fn announce(self: Arc<Self>) -> TaskResult {
        let network = &self.network;
        let saved = self.saved_services.load::<Saved>();
        let standby = Standby::new(&network.config.agent_dir).await;
        let pool = Pool {
            node_name: network.config.node_name.clone(),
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
        Ok(announce::run(pool, &self.stop).await?)
    }
}
