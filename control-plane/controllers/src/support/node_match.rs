//! Reads a node's taints and matches them against tolerations. It does no I/O.

use corev1_helpers::tolerates_any;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

/// Whether every taint with one of `effects` is tolerated.
pub(crate) fn tolerates_all(tolerations: &[Toleration], taints: &[Taint], effects: &[&str]) -> bool {
    let mut relevant = taints.iter().filter(|taint| effects.contains(&taint.effect.as_str()));
    relevant.all(|taint| tolerates_any(tolerations, taint))
}

pub(crate) fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|s| s.taints.as_deref()).unwrap_or_default()
}
