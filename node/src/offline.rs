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

/// The interval at which changes are saved to the checkpoint. During an outage, it is also the interval at which Service endpoints are
/// updated from this node's pods.
const PERIOD: Duration = Duration::from_secs(1);

/// The dependencies of the tasks that keep pods running while the node is offline.
#[derive(Clone)]
pub(crate) struct Offline {
    pub(crate) config: Arc<AgentConfig>,
    /// A client that gets its responses only from the masters, and never from the objects that the node has saved for offline operation.
    pub(crate) masters: kube::Client,
    pub(crate) store: Store,
    pub(crate) pods: Arc<Pods>,
    /// The Node as it was last seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    pub(crate) services: Arc<ServiceCache>,
    pub(crate) policy_gate: Arc<PolicyGate>,
}

/// Returns the API client for everything that pods need, which replays stored objects while the node is offline.
pub(crate) fn client(config: &AgentConfig, masters: &kube::Client, store: &Store) -> kube::Client {
    if config.self_fence {
        masters.clone()
    } else {
        node_offline::client(masters.clone(), store.clone(), config.offline.subscribe())
    }
}

impl Offline {
    /// Starts the tasks that keep the node working while no master is reachable. They are not started with `--self-fence`, because a
    /// self-fencing node must not start anything that a master has not confirmed.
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
        let _ = self.config.offline.subscribe().wait_for(|offline| *offline).await;
    }
}
