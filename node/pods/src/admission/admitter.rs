//! Runs the admission checks against the current state of the node, and terminates the pods that a critical pod preempts. It is the only
//! part of pod admission that has side effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_core::pod_set::PodSet;
use node_core::shutdown::Shutdown;
use node_core::spec;
use node_core::sysctls::Allowlist;
use node_core::termination::{Disruption, Termination};
use node_resources::devices::Capacities;
use node_resources::eviction::metrics;
use node_runtime::cri::runtime_features::SharedFeatures;
use tokio::sync::watch;

use super::{AdmitAttributes, Rejection, preemption};
use crate::interfaces::Dependencies;

/// How long a critical pod waits for the pods that it preempts. All other new pods wait behind it.
const PREEMPTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs pod admission, and holds the state of the node that it needs.
pub struct Admitter {
    pub shutdown: Shutdown,
    /// The Node as it was last seen.
    pub node: watch::Sender<Arc<Node>>,
    /// The node's allocatable resources: millicores for CPU, whole units otherwise.
    pub allocatable: BTreeMap<String, i64>,
    pub devices: watch::Receiver<Capacities>,
    pub runtime_features: SharedFeatures,
    /// Whether the kernel has AppArmor.
    pub app_armor: bool,
    pub sysctls: Allowlist,
}

/// The pods to preempt, each with the name of the resource for which it is preempted.
type Victims = Vec<(Arc<Pod>, String)>;

impl Admitter {
    /// Decides whether a pod that is new to the node may run beside the others.
    pub(crate) async fn admit(&self, pod: &Pod, deps: &Dependencies, pods: &dyn PodSet) -> Result<(), Rejection> {
        if self.shutdown.is_shutting_down() {
            let message = "Pod was rejected as the node is shutting down.";
            return Err(Rejection::new("NodeShutdown", message));
        }
        let mut result = self.check(pod, deps);
        // A label or taint may have changed just before the pod was bound here. A static pod waits for no master.
        if result.as_ref().is_err_and(Rejection::depends_on_node_object)
            && !spec::is_static(pod)
            && let Ok(node) = deps.api.get_node().await
        {
            self.node.send_replace(Arc::new(node));
            result = self.check(pod, deps);
        }
        let victims = result?;
        join_all(victims.iter().map(|(victim, resource)| preempt(victim, resource, deps, pods))).await;
        let cpus = deps.allocations.cpu_manager.admit(pod);
        cpus.map_err(|error| Rejection::new(error.reason(), error.to_string()))
    }

    fn check(&self, pod: &Pod, deps: &Dependencies) -> Result<Victims, Rejection> {
        let (node, devices) = (self.node.borrow().clone(), self.devices.borrow().clone());
        let attributes = AdmitAttributes {
            node: &node,
            allocatable: &self.allocatable,
            devices: &devices,
            others: &deps.allocations.pods(),
            runtime_features: &self.runtime_features.read(),
            app_armor: self.app_armor,
            sysctls: &self.sysctls,
        };
        super::admit(pod, &attributes)?;
        preemption::victims(pod, &attributes)
    }
}

async fn preempt(victim: &Pod, resource: &str, deps: &Dependencies, pods: &dyn PodSet) {
    let (reason, message) = ("Preempting", "Preempted in order to admit critical pod");
    tracing::warn!(pod = spec::format_pod(victim), resource, "preempting a pod for a critical pod");
    deps.recorder.warning(victim, None, reason, message);
    metrics::preempted(resource);
    let termination = Termination {
        disruption: Some(Disruption {
            reason: "TerminationByKubelet".into(),
            message: "Pod was preempted by Kubelet to accommodate a critical pod.".into(),
        }),
        ..Termination::new(reason, message)
    };
    let stopped = pods.kill(spec::uid(victim), termination);
    let _ = tokio::time::timeout(PREEMPTION_TIMEOUT, stopped).await;
    // Not only once its volumes are unmounted.
    deps.allocations.remove(spec::uid(victim));
}
