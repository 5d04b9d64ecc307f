//! Finds the tunnels of version 0.7 that `--network-interface` no longer allows, and the policies that see other addresses in a tunnel.

use std::net::IpAddr;

use anyhow::Result;
use api_machinery::ObjectExt;
use ipnet::IpNet;
use kube::Client;
use serde_json::{Map, Value};

/// Returns the NetworkPolicies that admit clients by their addresses, if the cluster may use VXLAN.
pub async fn policies_with_ip_blocks(client: &Client) -> Result<Vec<String>> {
    let port = admin::cluster::settings(client).await.and_then(|settings| settings.backend.tunnel_port());
    if port != Some(cluster_settings::ports::VXLAN) {
        return Ok(Vec::new());
    }
    let has_ip_block = |policy: &Value| {
        let mut peers = policy.list(&["spec", "ingress"]).iter().flat_map(|rule| rule.list(&["from"]));
        peers.any(|peer| peer.get("ipBlock").is_some())
    };
    super::objects::matching(client, "/apis/networking.k8s.io/v1/networkpolicies", has_ip_block).await
}

/// Reads the output of the step `tunnels`: the agent's saved nodes, the machine's addresses, and its route to each end of its tunnel.
/// Returns a line for each end that is an ExternalIP, or that is reached through another interface than the named one.
pub fn outside_the_named_interface(output: &str) -> Vec<String> {
    let mut lines = output.lines();
    let nodes: Map<String, Value> = lines.next().and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default();
    let lines = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split_whitespace())));
    let has = |node: &Value, path: &[&str], address: &str| node.list(path).iter().any(|one| one == address);
    let is_named = |node: &Value, address: &str| has(node, &["annotations", "addresses"], address);
    // Nodes behind NAT may have the same address, so the podCIDR tells which node it is.
    let is_own = |node: &&Value| {
        let pods = node.text(&["pod_cidr"]).parse::<IpNet>();
        let is_inside =
            |address: &str| pods.as_ref().is_ok_and(|pods| address.parse().is_ok_and(|ip: IpAddr| pods.contains(&ip)));
        lines.iter().any(|words| matches!(words[..], ["address", _, address] if is_inside(address)))
    };
    let named = nodes.values().find(is_own).and_then(|own| {
        lines.iter().find_map(|words| match words[..] {
            ["address", interface, address] if is_named(own, address) => Some(interface),
            _ => None,
        })
    });
    let Some(named) = named else {
        return Vec::new();
    };
    let is_internal = |node: &Value, to: &str| match node.list(&["annotations", "addresses"]) {
        [] => node["address"] == to || has(node, &["other_addresses"], to),
        _ => is_named(node, to),
    };
    let obstacle = |words: &Vec<&str>| {
        let ["route", to, route @ ..] = &words[..] else {
            return None;
        };
        let interface = route.windows(2).find(|pair| pair[0] == "dev")?[1];
        if nodes.values().any(|node| has(node, &["external_ips"], to) && !is_internal(node, to)) {
            return Some(format!("it reaches the ExternalIP {to}"));
        }
        (interface != named).then(|| format!("it reaches {to} through {interface}, and not {named}"))
    };
    lines.iter().filter_map(obstacle).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_tunnel_that_leaves_the_named_interface_or_leads_to_an_external_ip_is_an_obstacle() {
        for (named, route, expected) in [
            (vec!["198.51.100.1"], "198.51.100.2 dev wg0 table 52 src 198.51.100.1", ""),
            (
                vec!["198.51.100.1"],
                "198.51.100.2 via 192.0.2.9 dev eth0",
                "it reaches 198.51.100.2 through eth0, and not wg0",
            ),
            (vec!["192.0.2.1"], "203.0.113.2 via 192.0.2.9 dev eth0", "it reaches the ExternalIP 203.0.113.2"),
            (vec![], "203.0.113.2 via 192.0.2.9 dev eth0", ""),
        ] {
            let nodes = json!({
                "a": {"pod_cidr": "10.42.0.0/24", "address": "192.0.2.1", "annotations": {"addresses": named}},
                "b": {"pod_cidr": "10.42.1.0/24", "address": "198.51.100.2", "external_ips": ["203.0.113.2"]},
            });
            let own = "address eth0 192.0.2.1\naddress wg0 198.51.100.1\naddress xebec0 10.42.0.1";
            assert_eq!(outside_the_named_interface(&format!("{nodes}\n{own}\nroute {route}")).concat(), expected);
        }
        assert!(outside_the_named_interface("").is_empty());
    }
}
