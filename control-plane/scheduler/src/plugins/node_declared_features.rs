//! NodeDeclaredFeatures: a pod that needs a feature of the node agent goes only to nodes that declare it in their status.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodedeclaredfeatures`.

use k8s_openapi::api::core::v1::PodSpec;

use crate::framework::{Cycle, PreFilterResult, Rejection};

/// A function that returns whether a pod needs a certain node feature.
type Needs = fn(&PodSpec) -> bool;

/// The node features that matter for scheduling. Each entry has the name under which nodes declare the feature, and a function that returns
/// whether a pod needs it.
const FEATURES: [(&str, Needs); 2] = [
    ("RestartAllContainersOnContainerExits", |spec| {
        let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
        let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
        rules.any(|rule| rule.action == "RestartAllContainers")
    }),
    ("UserNamespacesHostNetworkSupport", |spec| spec.host_network == Some(true) && spec.host_users == Some(false)),
];

pub fn filter(Cycle { pod, .. }: Cycle<'_>) -> Result<PreFilterResult<'_>, Rejection> {
    let needed = FEATURES.iter().filter(|(_, needs)| pod.spec().is_some_and(needs));
    let needed: Vec<&str> = needed.map(|(name, _)| *name).collect();
    if needed.is_empty() {
        return Ok(PreFilterResult::skip());
    }
    Ok(PreFilterResult::each(move |node| {
        let status = node.node.as_ref().and_then(|node| node.status.as_ref());
        let declared = status.and_then(|status| status.declared_features.as_deref()).unwrap_or_default();
        if needed.iter().all(|name| declared.iter().any(|one| one == name)) {
            Ok(())
        } else {
            Err(Rejection::unresolvable("node(s) didn't match Pod's required features"))
        }
    }))
}
