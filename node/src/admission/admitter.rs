//! Runs the admission checks against the current state of the node, and ends the pods that a critical pod preempts. The only part
//! of admission with effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use tokio::sync::watch;

use super::{AdmitAttributes, Allowlist, Rejection, preemption};
use crate::cri::runtime_features::SharedFeatures;
use crate::devices::Capacities;
use crate::dispatch::Pods;
use crate::eviction::metrics;
use crate::pod::{Disruption, Termination, spec};
use crate::shared::Shared;

/// How long a critical pod waits for those that it preempts. All other new pods wait behind it.
const PREEMPTION_TIMEOUT: Duration = Duration::from_secs(60);

/// What admission needs to know of the node.
pub(crate) struct Admitter {
    pub(crate) nodes: Api<Node>,
    pub(crate) node_name: String,
    /// The Node as it was last seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    /// Millicores for CPU, else whole units.
    pub(crate) allocatable: BTreeMap<String, i64>,
    pub(crate) devices: watch::Receiver<Capacities>,
    pub(crate) runtime_features: SharedFeatures,
    /// Whether the kernel has AppArmor.
    pub(crate) app_armor: bool,
    pub(crate) sysctls: Allowlist,
}

/// Pods to preempt, each with the resource for which it is.
type Victims = Vec<(Arc<Pod>, String)>;

impl Admitter {
    /// Whether a pod that is new to the node may run beside the others.
    pub(crate) async fn admit(
        &self,
        pod: &Pod,
        shared: &Shared,
        pods: &Pods,
    ) -> Result<(), Rejection> {
        if shared.config.shutdown.is_shutting_down() {
            let message = "Pod was rejected as the node is shutting down.";
            return Err(Rejection::new("NodeShutdown", message));
        }
        let mut result = self.check(pod, shared);
        // A label or taint may have changed just before the pod was bound here. A static pod waits for no master.
        if result
            .as_ref()
            .is_err_and(Rejection::depends_on_node_object)
            && !spec::is_static(pod)
            && let Ok(node) = self.nodes.get(&self.node_name).await
        {
            self.node.send_replace(Arc::new(node));
            result = self.check(pod, shared);
        }
        let victims = result?;
        join_all(
            victims
                .iter()
                .map(|(victim, resource)| preempt(victim, resource, shared, pods)),
        )
        .await;
        let cpus = shared.allocations.cpu_manager.admit(pod);
        cpus.map_err(|error| Rejection::new(error.reason(), error.to_string()))
    }

    fn check(&self, pod: &Pod, shared: &Shared) -> Result<Victims, Rejection> {
        let (node, devices) = (self.node.borrow().clone(), self.devices.borrow().clone());
        let attributes = AdmitAttributes {
            node: &node,
            allocatable: &self.allocatable,
            devices: &devices,
            others: &shared.allocations.pods(),
            runtime_features: &self.runtime_features.read(),
            app_armor: self.app_armor,
            sysctls: &self.sysctls,
        };
        super::admit(pod, &attributes)?;
        preemption::victims(pod, &attributes)
    }
}

async fn preempt(victim: &Pod, resource: &str, shared: &Shared, pods: &Pods) {
    let (reason, message) = ("Preempting", "Preempted in order to admit critical pod");
    tracing::warn!(
        pod = spec::format_pod(victim),
        resource,
        "preempting a pod for a critical pod"
    );
    shared.recorder.warning(victim, None, reason, message);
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
    shared.allocations.remove(spec::uid(victim));
}
