//! Tells where the VXLAN tunnel between nodes is exposed. It does no I/O.
//!
//! Only `xebec status` evaluates this, and no machine's own checks, so it holds up no installation and no upgrade of any version.

use cluster_settings::ClusterSettings;
use health::Problem;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

const MAX_SHOWN: usize = 10;

/// Returns a problem while several nodes may use VXLAN, and the owner has not decided on its filter.
pub(super) fn problem(settings: &ClusterSettings, nodes: &[Node]) -> Option<Problem> {
    let backends = nodes.iter().filter_map(|node| node.annotations().get("xebec.io/network-backend"));
    let tunnels = backends.filter(|backend| matches!(backend.as_str(), "auto" | "vxlan")).count();
    (settings.vxlan_filter.is_none() && tunnels > 1).then(|| {
        Problem::new(
            "vxlan-filter",
            "any host that reaches UDP port 8472 of a node can connect to pods",
            "run `xebec cluster settings --set vxlan-filter=true`, which first lists the nodes that it would cut off; or set it to \
             false, if a firewall admits only the nodes",
        )
    })
}

/// Names the nodes that send their pods' traffic to an ExternalIP.
pub(super) fn note(nodes: &[Node]) -> Option<String> {
    let exposed = nodes.iter().filter(|node| node.annotations().contains_key("xebec.io/vxlan-to-external-ip"));
    let mut names = Vec::from_iter(exposed.map(ResourceExt::name_any));
    if names.is_empty() {
        return None;
    }
    if names.len() > MAX_SHOWN {
        let rest = names.split_off(MAX_SHOWN);
        names.push(format!("and {} more", rest.len()));
    }
    Some(format!(
        "These nodes send pods' traffic in clear text to another node's ExternalIP: {}. The backend wireguard encrypts it, and \
         --network-interface keeps it in a VPN.",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn undecided_filter_is_a_problem_only_with_several_nodes_that_may_use_vxlan() {
        for (filter, backend, count, fails) in [
            (None, "vxlan", 2, true),
            (None, "auto", 2, true),
            (None, "vxlan", 1, false),
            (None, "wireguard", 2, false),
            (Some(false), "vxlan", 2, false),
            (Some(true), "vxlan", 2, false),
        ] {
            let mut settings = ClusterSettings::new(&cluster_settings::Values::new(), false).unwrap();
            settings.vxlan_filter = filter;
            let node = json!({"metadata": {"annotations": {"xebec.io/network-backend": backend}}});
            let nodes = vec![serde_json::from_value(node).unwrap(); count];
            assert_eq!(problem(&settings, &nodes).is_some(), fails, "{filter:?}, {count} with {backend}");
        }
    }
}
