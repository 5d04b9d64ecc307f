//! A node's taints and readiness. Pure.

use corev1_helpers::tolerates_any;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

/// Whether every taint with one of `effects` is tolerated.
pub(crate) fn tolerates_all(
    tolerations: &[Toleration],
    taints: &[Taint],
    effects: &[&str],
) -> bool {
    let mut relevant = taints
        .iter()
        .filter(|taint| effects.contains(&taint.effect.as_str()));
    relevant.all(|taint| tolerates_any(tolerations, taint))
}

pub(crate) fn taints(node: &Node) -> &[Taint] {
    node.spec
        .as_ref()
        .and_then(|s| s.taints.as_deref())
        .unwrap_or_default()
}

pub(crate) fn is_ready_node(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .filter_map(|s| s.conditions.as_ref())
        .flatten();
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}
