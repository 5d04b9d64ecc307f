//! Finds the nodes whose pod network is not probed, so that `xebec status` would miss its failure.

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

/// Returns whether the node's podCIDR has too few free addresses for its probe pods.
pub fn is_unprobed(node: &Node) -> bool {
    node.annotations().contains_key("xebec.io/network-unprobed")
}

pub(super) fn note(nodes: &[Node]) -> Option<String> {
    let mut unprobed = nodes.iter().filter(|node| is_unprobed(node));
    let name = unprobed.next()?.name_any();
    let others = match unprobed.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "The pod network is not probed on the node {name}{others}: that needs ten free addresses in the podCIDR."
    ))
}
