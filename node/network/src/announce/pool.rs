//! Announces the addresses that LoadBalancer Services have from the load balancer pool.
//!
//! While the agent runs, these addresses are not assigned to any interface. The agent itself responds to ARP and NDP for them, and the
//! service proxy's rules handle the packets that then arrive. This has three effects: an address moves to another node if the agent
//! freezes, it is never used as a source address, and it exposes no port of the node.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::AnnounceError;
use super::announcer::{self, Desired, Node, REFRESH_INTERVAL};
use super::candidates::{OwnState, candidates, pool_addresses};
use super::identity::id_of;
use super::parked::Parked;
use super::standby::Standby;
use super::thread::run_with_priority;
use crate::agent::NodeAgent;
use crate::checkpoint::Checkpoint;
use crate::local_node::LocalNode;
use crate::routes::{Balancing, Published};
use crate::services::{ServiceCache, ServiceState};

/// The inputs and outputs of the task that announces the IP addresses of the load balancer pool on the local network.
pub(crate) struct Pool {
    pub(crate) node_name: String,
    pub(crate) cluster_uid: watch::Receiver<Option<String>>,
    /// The interface on which to announce addresses that are in no subnet of this node.
    pub(crate) interface: Option<String>,
    pub(crate) services: Arc<ServiceCache>,
    /// The Services that the agent saved on disk in its previous run. They are used until a master responds.
    pub(crate) saved: Option<ServiceState>,
    pub(crate) node: watch::Receiver<LocalNode>,
    pub(crate) agent: Arc<dyn NodeAgent>,
    pub(crate) health: health::Health,
    /// A receiver of the state that the routing task publishes. It is used for its list of the nodes that this node cannot reach.
    pub(crate) routes: watch::Receiver<Option<Published>>,
    /// The channel that publishes the pool addresses that this node holds.
    pub(crate) balancing: watch::Sender<Balancing>,
    /// The checkpoint that records the parked addresses: the pool addresses for which the kernel keeps responding while the agent restarts.
    pub(crate) parked: Checkpoint,
    /// The standby process that assigns the held pool addresses to their interfaces if the agent crashes, so that the kernel keeps
    /// responding for them. Only the `xebec` binary can run it.
    pub(crate) standby: Option<Standby>,
}

/// Announces the addresses of the load balancer pool until `stop` is cancelled. It then assigns the addresses that this node holds to their
/// interfaces, so that the kernel responds for them while the agent is down.
///
/// It uses neither sockets nor timers while no Service has a pool address.
pub(crate) async fn run(mut pool: Pool, stop: &CancellationToken) -> Result<(), AnnounceError> {
    let (forwarded, for_standby) = watch::channel(Parked::new());
    let node = Node {
        name: pool.node_name.clone(),
        interface: pool.interface.clone(),
        agent: pool.agent.clone(),
        balancing: pool.balancing.clone(),
        parked: pool.parked.clone(),
        forwarded,
    };
    let (standby, cluster_uid) = (pool.standby.take(), pool.cluster_uid.clone());
    let standing_by = async {
        match standby {
            Some(standby) => standby.follow(for_standby, cluster_uid).await,
            None => pending().await,
        }
    };
    let (desired, for_announcer) = watch::channel(pool.desired(&pool.health.problems()));
    tokio::select! {
        ended = run_with_priority(announcer::run(node, for_announcer, stop.clone())) => ended.map_err(AnnounceError::Thread)?,
        never = pool.publish(desired) => match never {},
        never = standing_by => match never {},
    }
}

impl Pool {
    /// Keeps `desired` up to date. While it has addresses, it is also sent unchanged, which shows that the agent does not hang.
    async fn publish(&mut self, desired: watch::Sender<Desired>) -> Infallible {
        let mut progress = self.services.progress();
        loop {
            let problems = self.health.problems();
            let next = self.desired(&problems);
            let has_addresses = !next.addresses.is_empty();
            if has_addresses || *desired.borrow() != next {
                desired.send_replace(next);
            }
            tokio::select! {
                () = sleep(REFRESH_INTERVAL), if has_addresses => {}
                Ok(()) = progress.changed() => {}
                Ok(()) = self.cluster_uid.changed() => {}
                Ok(()) = self.node.changed() => {}
                Ok(()) = self.routes.changed() => {}
                _ = self.health.changed_from(&problems) => {}
            }
        }
    }

    fn desired(&mut self, problems: &[health::Problem]) -> Desired {
        self.saved.take_if(|_| self.services.synced());
        let cluster = self.cluster_uid.borrow().as_deref().map_or(0, id_of);
        let node = self.node.borrow().clone();
        let routes = self.routes.borrow().clone().unwrap_or_default();
        let own = OwnState {
            name: &self.node_name,
            problems,
            is_synced: self.services.synced(),
            silent_nodes: &routes.silent_nodes,
        };
        if node.excluded || !node.eligible {
            return Desired { cluster, ..Desired::default() };
        }
        let listed = self.services.state();
        let state = self.saved.as_ref().unwrap_or(&listed);
        Desired { cluster, addresses: pool_addresses(state), candidates: candidates(state, &own) }
    }
}
