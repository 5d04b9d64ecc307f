//! Keeps the node's pods running and reachable while no master responds (docs/offline.md, ADR 0104).
//!
//! `outage` decides when the node is offline. `checkpoint` stores the pods with the objects that they need, and starts them if the
//! node is offline before a master has listed them. `network` gives Services the endpoints of this node's pods meanwhile.
//!
//! The kubelet has no counterpart.

mod checkpoint;
mod keys;
mod network;
mod outage;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use node_core::config::AgentConfig;
use node_core::tasks::Tasks;
use node_network::{PolicyGate, ServiceCache};
use node_offline::Store;
use node_pods::dispatch::Pods;
use tokio::sync::watch;

pub use checkpoint::has_stored_pods;

/// How often changes are stored, and how often endpoints follow the pods during an outage.
const PERIOD: Duration = Duration::from_secs(1);

/// What the tasks work with.
#[derive(Clone)]
pub(crate) struct Offline {
    pub(crate) config: Arc<AgentConfig>,
    /// The client that replays nothing.
    pub(crate) masters: kube::Client,
    pub(crate) store: Store,
    pub(crate) pods: Arc<Pods>,
    /// The Node as it was last seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) services: Arc<ServiceCache>,
    pub(crate) policy_gate: Arc<PolicyGate>,
}

/// The client for all that pods need of the API.
pub(crate) fn client(config: &AgentConfig, masters: &kube::Client, store: &Store) -> kube::Client {
    if config.self_fence {
        masters.clone()
    } else {
        node_offline::client(masters.clone(), store.clone(), config.offline.subscribe())
    }
}

impl Offline {
    /// A node that fences itself has promised the opposite: it starts nothing that no master has confirmed.
    pub(crate) fn start(self, tasks: &Tasks) {
        checkpoint::remove_unused(&self.config);
        if !self.config.self_fence {
            tasks.keep_running("offline-watch", self.clone(), outage::watch);
            tasks.keep_running("offline-network", self.clone(), network::run);
            tasks.supervise("offline-task", self, checkpoint::run);
        }
    }

    fn is_offline(&self) -> bool {
        *self.config.offline.borrow()
    }

    async fn goes_offline(&self) {
        // The sender lives in `self`.
        let _ = self
            .config
            .offline
            .subscribe()
            .wait_for(|offline| *offline)
            .await;
    }
}
