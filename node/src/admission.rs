//! Admission of the pods that are bound to the node: the kubelet's checks in its order, with its reasons and words. Pure except for
//! `admitter`.
//!
//! The scheduler has made most of them before; a pod that names its node itself passes by the scheduler. What the node has taken it
//! does not check again.
//!
//! Upstream: `pkg/kubelet/lifecycle`.

mod admitter;
mod fit;
mod platform;
mod preemption;
mod pressure;
mod sysctls;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};

use crate::cri::runtime_features::RuntimeFeatures;
use crate::devices::Capacities;
pub(crate) use admitter::Admitter;
pub use sysctls::UnsafeSysctls;
pub(crate) use sysctls::{Allowlist, normal_name};

/// Why a pod is not run here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// The reason in the pod's status, and the event's.
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl Rejection {
    fn new(reason: &str, message: impl Into<String>) -> Rejection {
        Rejection {
            reason: reason.into(),
            message: message.into(),
        }
    }

    /// Whether the node's object is the reason, of which the agent may know an old state.
    pub(crate) fn depends_on_node_object(&self) -> bool {
        [fit::AFFINITY, fit::TAINTS, pressure::REASON].contains(&self.reason.as_str())
    }
}

/// The state of the node that a pod is checked against.
pub(crate) struct AdmitAttributes<'a> {
    /// The node's object: labels, taints, conditions, and resources that others add to it.
    pub(crate) node: &'a Node,
    /// What the machine itself gives to pods: thousandths of a CPU, else whole units.
    pub(crate) allocatable: &'a BTreeMap<String, i64>,
    /// What device plugins offer.
    pub(crate) devices: &'a Capacities,
    /// The other pods that the node has taken, with what they were promised.
    pub(crate) others: &'a [Arc<Pod>],
    pub(crate) runtime_features: &'a RuntimeFeatures,
    /// Whether the kernel has AppArmor.
    pub(crate) app_armor: bool,
    pub(crate) sysctls: &'a Allowlist,
}

type Check = fn(&Pod, &AdmitAttributes<'_>) -> Result<(), Rejection>;

const CHECKS: [Check; 6] = [
    pressure::check,
    sysctls::check,
    platform::system,
    platform::groups,
    fit::check,
    platform::app_armor,
];

/// Whether the node takes the pod; the first check that fails says why not. A critical pod may still have to preempt others.
pub(crate) fn admit(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    CHECKS.iter().try_for_each(|check| check(pod, attributes))
}
