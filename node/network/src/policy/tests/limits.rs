//! Tests that the nftables rules stay small when two lists in a namespace's NetworkPolicies, such as peers and ports, are both large. Also
//! tests that other namespaces keep their rules in that case.

use super::*;
use crate::policy::cluster::Cluster;
use crate::policy::owners::local_pods;
use crate::policy::plan::Plan;

fn many(count: usize, one: impl Fn(usize) -> Value) -> Vec<Value> {
    (0..count).map(one).collect()
}

/// Returns a selector that matches every pod but one.
fn all_but(n: usize) -> Value {
    json!({"matchExpressions": [{"key": "n", "operator": "NotIn", "values": [n.to_string()]}]})
}

/// Returns test cases of policies in which two large lists multiply each other's size. Each case has a description of the two lists, the
/// specs of the policies, and whether the policies are so large that a namespace of 500 pods is denied all traffic.
fn products() -> [(&'static str, Vec<Value>, bool); 5] {
    let selector = |n| json!({"podSelector": all_but(n)});
    let block = |n: usize| json!(format!("10.{}.{}.1/32", n / 250, n % 250));
    let rule = |from: Vec<Value>, ports: Vec<Value>| vec![json!({"ingress": [{"from": from, "ports": ports}]})];
    let names = || many(1500, |n| json!({"port": format!("p{n}")}));
    let holes = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": many(10_000, block)}});
    [
        ("selectors by named ports", rule(many(1500, selector), names()), false),
        ("selectors by protocols", rule(many(1500, selector), many(1500, |_| json!({}))), false),
        ("exceptions by named ports", rule(vec![holes], names()), false),
        ("policies by local pods", many(200, |n| json!({"podSelector": all_but(n)})), true),
        ("rules by selected pods", vec![json!({"ingress": many(400, |n| json!({"from": [selector(n)]}))})], true),
    ]
}

#[test]
fn large_network_policies_keep_the_ruleset_bounded_and_block_pods_only_in_their_namespace() {
    let config = PolicyConfig {
        node_name: "node-0".to_owned(),
        families: vec![IpFamily::V4],
        cluster_cidrs: Vec::new(),
        cluster_dns: Vec::new(),
        cni_results: None,
    };
    for (what, specs, is_closed) in products() {
        let (mut cluster, mut plan) = (Cluster::new(Arc::default(), "node-0"), Plan::default());
        let mut follow = |updates: Vec<Update>| {
            updates.into_iter().for_each(|one| cluster.apply(one));
            let local = local_pods(&cluster, &[], &[]);
            plan.update(&mut cluster, local, &[], &config);
            assert!(plan.closed_pods().all(|pod| pod.key.namespace == "b"), "{what}");
            let text = plan.replacement(&config);
            assert!(text.len() < 1 << 20 && text.contains("ingress-a/server"), "{what}: {}", text.len());
            plan.closed_pods().count() > 0
        };
        let nth = |n: usize| update(&pod("b", &format!("p{n}"), &json!({"n": n.to_string()}), n / 100, n % 100 + 3));
        let server = pod("a", "server", &json!({"app": "server"}), 0, 2);
        follow(vec![update(&server), update(&only_client_to_server()), nth(0)]);
        let policies = specs.iter().enumerate().map(|(n, spec)| update(&policy("b", &n.to_string(), spec)));
        assert!(!follow(policies.collect()), "{what}");
        assert_eq!(follow((1..500).map(nth).collect()), is_closed, "{what}");
        let deleted = (1..500).map(|n| Update::PodDeleted(network_policy::Key::new("b", format!("p{n}"))));
        assert!(!follow(deleted.collect()), "{what}");
    }
}
