//! Runs the admission checks against the current state of the node. The only part of admission that calls the API.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use tokio::sync::watch;

use super::{AdmitAttributes, Allowlist, Rejection};
use crate::cri::runtime_features::SharedFeatures;
use crate::resources::allocation::Allocations;

/// What admission needs to know of the node.
pub(crate) struct Admitter {
    pub(crate) nodes: Api<Node>,
    pub(crate) node_name: String,
    /// The Node as it was last seen.
    pub(crate) node: watch::Sender<Arc<Node>>,
    /// Millicores for CPU, else whole units.
    pub(crate) allocatable: BTreeMap<String, i64>,
    pub(crate) runtime_features: SharedFeatures,
    /// Whether the kernel has AppArmor.
    pub(crate) app_armor: bool,
    pub(crate) sysctls: Allowlist,
}

impl Admitter {
    /// Whether a pod that is new to the node may run beside those in `allocations`.
    pub(crate) async fn admit(
        &self,
        pod: &Pod,
        allocations: &Allocations,
    ) -> Result<(), Rejection> {
        let result = self.check(pod, allocations);
        if !result
            .as_ref()
            .is_err_and(Rejection::depends_on_node_object)
        {
            return result;
        }
        // A label or taint may have changed just before the pod was bound here.
        match self.nodes.get(&self.node_name).await {
            Ok(node) => {
                self.node.send_replace(Arc::new(node));
                self.check(pod, allocations)
            }
            Err(_) => result,
        }
    }

    fn check(&self, pod: &Pod, allocations: &Allocations) -> Result<(), Rejection> {
        let node = self.node.borrow().clone();
        let attributes = AdmitAttributes {
            node: &node,
            allocatable: &self.allocatable,
            others: &allocations.pods(),
            runtime_features: &self.runtime_features.read(),
            app_armor: self.app_armor,
            sysctls: &self.sysctls,
        };
        super::admit(pod, &attributes)
    }
}
