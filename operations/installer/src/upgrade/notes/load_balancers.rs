//! Finds the LoadBalancer Services that would lose nodes once the labels of k3s take effect.

use anyhow::Result;
use api_machinery::ObjectExt;
use corev1_helpers::{Labels, has_labels, k3s_load_balancer};
use kube::Client;
use serde_json::Value;

use super::objects::{each, matching};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

struct Node {
    labels: Labels,
    addresses: Vec<String>,
}

impl Node {
    fn of(node: &Value) -> Self {
        let addresses = node.list(&["status", "addresses"]).iter().map(|address| address.text(&["address"]).to_owned());
        Self { labels: labels(node), addresses: addresses.collect() }
    }
}

fn labels(object: &Value) -> Labels {
    serde_json::from_value(object["metadata"]["labels"].clone()).unwrap_or_default()
}

pub async fn that_lose_nodes(client: &Client) -> Result<Vec<String>> {
    let mut nodes = Vec::new();
    each(client, "/api/v1/nodes", |node| nodes.push(Node::of(node))).await?;
    matching(client, "/api/v1/services", |service| loses_nodes(service, &nodes)).await
}

/// Returns whether Xebec serves the Service at the address of a node that k3s' labels leave out.
fn loses_nodes(service: &Value, nodes: &[Node]) -> bool {
    let mut conditions = service.list(&["status", "conditions"]).iter();
    if !conditions
        .any(|condition| condition["type"] == "xebec.io/LoadBalancer" && condition["reason"] == "NodeAddresses")
    {
        return false;
    }
    let is_on = nodes.iter().any(|node| k3s_load_balancer::turns_selection_on(&node.labels));
    let selector = k3s_load_balancer::selector(is_on, &labels(service));
    let requested = service.text(&["spec", "loadBalancerIP"]);
    let serves = |node: &Node| {
        !node.labels.contains_key(EXCLUDED)
            && (requested.is_empty() || node.addresses.iter().any(|own| own == requested))
    };
    nodes.iter().any(|node| serves(node) && !has_labels(&selector, &node.labels))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
    const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";

    #[test]
    fn only_a_service_that_a_node_would_stop_serving_is_an_obstacle() {
        let (none, on) = (json!({}), json!({ENABLED: "true"}));
        for (first, second, pool, requested, reason, expected) in [
            (&on, &none, "", "", "NodeAddresses", true),
            (&on, &on, "", "", "NodeAddresses", false),
            (&on, &on, "a", "", "NodeAddresses", true),
            (&json!({POOL: "a"}), &none, "a", "", "NodeAddresses", false),
            (&on, &json!({EXCLUDED: ""}), "", "", "NodeAddresses", false),
            (&json!({EXCLUDED: "", ENABLED: "false"}), &none, "", "", "NodeAddresses", true),
            (&on, &none, "", "192.0.2.1", "NodeAddresses", false),
            (&on, &none, "", "192.0.2.2", "NodeAddresses", true),
            (&on, &none, "", "", "PoolAddress", false),
        ] {
            let nodes = [(first, "192.0.2.1"), (second, "192.0.2.2")].map(|(labels, address)| {
                Node::of(&json!({"metadata": {"labels": labels}, "status": {"addresses": [{"address": address}]}}))
            });
            let service = json!({"metadata": {"labels": {POOL: pool}}, "spec": {"loadBalancerIP": requested},
                "status": {"conditions": [{"type": "xebec.io/LoadBalancer", "reason": reason}]}});
            assert_eq!(loses_nodes(&service, &nodes), expected, "{service} on {first} and {second}");
        }
    }
}
