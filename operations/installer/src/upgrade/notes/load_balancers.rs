//! Finds the LoadBalancer Services whose nodes change once `lbpool` counts without `enablelb`, and in its second form.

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

pub async fn that_change_nodes(client: &Client) -> Result<Vec<String>> {
    let mut nodes = Vec::new();
    each(client, "/api/v1/nodes", |node| nodes.push(Node::of(node))).await?;
    matching(client, "/api/v1/services", |service| changes_nodes(service, &nodes)).await
}

/// Returns whether Xebec serves the Service at other nodes' addresses than version 0.7 does.
fn changes_nodes(service: &Value, nodes: &[Node]) -> bool {
    let mut conditions = service.list(&["status", "conditions"]).iter();
    if !conditions
        .any(|condition| condition["type"] == "xebec.io/LoadBalancer" && condition["reason"] == "NodeAddresses")
    {
        return false;
    }
    let is_on = nodes.iter().any(|node| k3s_load_balancer::turns_selection_on(&node.labels));
    let selector = k3s_load_balancer::selector(is_on, &labels(service));
    let requested = service.text(&["spec", "loadBalancerIP"]);
    let is_eligible = |node: &Node| {
        !node.labels.contains_key(EXCLUDED)
            && (requested.is_empty() || node.addresses.iter().any(|own| own == requested))
    };
    let served = |node: &Node| !is_on || has_labels(&selector, &node.labels);
    nodes.iter().any(|node| is_eligible(node) && served(node) != k3s_load_balancer::serves(&selector, &node.labels))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ENABLED: &str = "svccontroller.k3s.cattle.io/enablelb";
    const POOL: &str = "svccontroller.k3s.cattle.io/lbpool";

    #[test]
    fn only_a_service_that_would_lose_or_gain_a_node_is_an_obstacle() {
        let [none, on, in_a] = [json!({}), json!({ENABLED: "true"}), json!({POOL: "a"})];
        let also_in_a = json!({ENABLED: "true", "lbpool.svccontroller.k3s.cattle.io/a": "true"});
        for (first, second, pool, requested, reason, expected) in [
            (&on, &none, "", "", "NodeAddresses", false),
            (&on, &on, "a", "", "NodeAddresses", false),
            (&in_a, &none, "a", "", "NodeAddresses", true),
            (&in_a, &in_a, "a", "", "NodeAddresses", false),
            (&on, &also_in_a, "a", "", "NodeAddresses", true),
            (&in_a, &json!({EXCLUDED: ""}), "a", "", "NodeAddresses", false),
            (&in_a, &none, "a", "192.0.2.1", "NodeAddresses", false),
            (&in_a, &none, "a", "192.0.2.2", "NodeAddresses", true),
            (&in_a, &none, "a", "", "PoolAddress", false),
        ] {
            let nodes = [(first, "192.0.2.1"), (second, "192.0.2.2")].map(|(labels, address)| {
                Node::of(&json!({"metadata": {"labels": labels}, "status": {"addresses": [{"address": address}]}}))
            });
            let service = json!({"metadata": {"labels": {POOL: pool}}, "spec": {"loadBalancerIP": requested},
                "status": {"conditions": [{"type": "xebec.io/LoadBalancer", "reason": reason}]}});
            assert_eq!(changes_nodes(&service, &nodes), expected, "{service} on {first} and {second}");
        }
    }
}
