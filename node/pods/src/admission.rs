//! Admission of the pods that are bound to the node. It makes the kubelet's checks in the same order, with the same reasons and messages.
//! Only the submodule `admitter` does I/O.
//!
//! The scheduler has already made most of these checks, but a pod that is created with `spec.nodeName` bypasses the scheduler. A pod that
//! the node has admitted is not checked again.
//!
//! Upstream: `pkg/kubelet/lifecycle`.

mod admitter;
mod fit;
mod platform;
mod preemption;
mod pressure;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use node_core::spec;
use node_core::sysctls::Allowlist;
use node_resources::devices::Capacities;
use node_runtime::cri::runtime_features::RuntimeFeatures;

pub use admitter::Admitter;

/// The reason why admission rejects a pod on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The reason for the rejection, which is shown in the pod's status and in the Event.
    pub reason: String,
    pub message: String,
}

impl Rejection {
    fn new(reason: &str, message: impl Into<String>) -> Rejection {
        Rejection { reason: reason.into(), message: message.into() }
    }

    /// Returns whether the rejection is based on the Node object, of which the agent may have a stale copy.
    pub(crate) fn depends_on_node_object(&self) -> bool {
        [fit::AFFINITY, fit::TAINTS, pressure::REASON].contains(&self.reason.as_str())
    }
}

/// The state of the node that a pod is checked against.
pub struct AdmitAttributes<'a> {
    /// The Node object, which provides the labels, taints and conditions, and the resources that other components have added.
    pub node: &'a Node,
    /// The machine's allocatable resources by name, without those that others add to the Node. CPU is in millicores, and all other
    /// resources are in whole units.
    pub allocatable: &'a BTreeMap<String, i64>,
    /// The capacity that device plugins advertise.
    pub devices: &'a Capacities,
    /// The other pods that the node has admitted, with their allocated resources.
    pub others: &'a [Arc<Pod>],
    pub runtime_features: &'a RuntimeFeatures,
    /// Whether the kernel has AppArmor.
    pub app_armor: bool,
    pub sysctls: &'a Allowlist,
}

type Check = fn(&Pod, &AdmitAttributes<'_>) -> Result<(), Rejection>;

const CHECKS: [Check; 6] =
    [pressure::check, check_sysctls, platform::system, platform::groups, fit::check, platform::app_armor];

/// Runs the admission checks on a pod, and returns the rejection of the first that fails. A critical pod may still have to preempt others.
pub(crate) fn admit(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    CHECKS.iter().try_for_each(|check| check(pod, attributes))
}

fn check_sysctls(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let requested = spec::security_context(pod).and_then(|c| c.sysctls.as_deref());
    for sysctl in requested.unwrap_or_default() {
        let allowed = attributes.sysctls.check(&sysctl.name, pod);
        allowed.map_err(|why| Rejection::new("SysctlForbidden", format!("forbidden sysctl: {why}")))?;
    }
    Ok(())
}
