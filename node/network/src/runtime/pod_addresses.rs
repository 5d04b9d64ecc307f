//! The health check `pod-addresses`, which names the pods that have an address from an earlier podCIDR of this node.
//!
//! A Node that is registered again may get another podCIDR. Its pods keep running, but their packets are routed to another node.

use std::net::IpAddr;

use health::Health;
use ipnet::IpNet;

use crate::policy::PolicyGate;

const FIX: &str = "delete the pod, so that its replacement gets a new address";

/// Keeps the check up to date. Never returns.
pub(super) async fn report(health: &Health, gate: &PolicyGate, pod_cidrs: &[IpNet], cluster_cidrs: &[IpNet]) {
    let check = health.check("pod-addresses", FIX);
    let is_in = |cidrs: &[IpNet], ip: &IpAddr| cidrs.iter().any(|cidr| cidr.contains(ip));
    gate.follow_pods(|pods| {
        check.record_causes(pods.iter().filter_map(|pod| {
            // An address outside the cluster's range may be from another network, such as one of Multus.
            let ip = pod.ips.iter().find(|ip| is_in(cluster_cidrs, ip) && !is_in(pod_cidrs, ip))?;
            let (namespace, name) = (&pod.key.namespace, &pod.key.name);
            Some(format!("the pod {namespace}/{name} has the address {ip}, which is outside this node's podCIDR"))
        }));
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn pod_with_an_address_of_another_node_is_named_until_it_is_gone() {
        let (health, gate) = (Health::default(), PolicyGate::default());
        let [own, cluster] = ["10.42.1.0/24", "10.42.0.0/16"].map(|cidr| [cidr.parse().expect("a range")]);
        let mut reporting = Box::pin(report(&health, &gate, &own, &cluster));
        let mut causes = || {
            assert!(reporting.as_mut().now_or_never().is_none());
            Vec::from_iter(health.problems().into_iter().map(|problem| problem.cause))
        };
        assert_eq!(causes(), [""; 0]);
        for (name, ip) in [("new", "10.42.1.2"), ("old", "10.42.0.4"), ("multus", "192.0.2.4")] {
            let pod = json!({"metadata": {"namespace": "shop", "name": name, "uid": name}});
            gate.set(&serde_json::from_value(pod).expect("a pod"), name, &[ip.to_owned()]);
        }
        assert_eq!(causes(), ["the pod shop/old has the address 10.42.0.4, which is outside this node's podCIDR"]);
        gate.remove("old");
        assert_eq!(causes(), [""; 0]);
    }
}
