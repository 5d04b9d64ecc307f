//! Tests that the service proxy's state in the kernel, such as session affinity, survives a restart of the agent.

use super::*;

const CLIENTS: std::ops::Range<u8> = 100..116;

/// Connects to the Service once from each client address, and returns the index of the pod that answered each client.
fn pods_of_clients(testbed: &Testbed) -> Vec<usize> {
    let pod_of = |client| {
        let route = format!("route replace 10.43.0.5 via 192.0.2.2 src 192.0.2.{client}");
        testbed.outside.ip(&route);
        ask(&testbed.outside, "10.43.0.5:80").expect("a response").0
    };
    CLIENTS.map(pod_of).collect()
}

/// Simulates a restart of the service proxy: creates a new proxy and applies the rules for two Services, one with session affinity and one
/// without. `pods` are the indexes of the test pods that are the endpoints of both.
fn restart(testbed: &Testbed, pods: &[usize]) {
    let sticky = json!({"sessionAffinity": "ClientIP", "ports": [{"port": 80}]});
    let mut state = services(&sticky, pods);
    let plain = services(&json!({"clusterIP": "10.43.0.6", "ports": [{"port": 80}]}), pods);
    let key = ("ns".to_owned(), "web".to_owned());
    for service in plain.services() {
        let namespace = "other".to_owned();
        state.apply_service(ServiceInfo { namespace, ..ServiceInfo::clone(service) });
    }
    for slice in plain.slices(&key) {
        let mut slice = SliceInfo::clone(slice);
        (slice.key.0, slice.service.0) = ("other".to_owned(), "other".to_owned());
        state.apply_slice(slice);
    }
    let config = config(testbed.mode);
    testbed.node.block_on(move || async move {
        let config = as_in_production(config).await;
        let plan = Plan::new(&state, None, &config, &Default::default(), &[]);
        let applied = Kernel::new(config).sync_rules(plan).await;
        applied.expect("rules are accepted");
    });
}

#[test]
fn session_affinity_survives_a_proxy_restart() {
    each_mode(false, |testbed| {
        for client in CLIENTS {
            testbed.outside.ip(&format!("addr add 192.0.2.{client}/24 dev eth0"));
        }
        restart(testbed, &[0, 1, 2]);
        let before = pods_of_clients(testbed);
        restart(testbed, &[0, 1, 2]);
        assert_eq!(pods_of_clients(testbed), before);
        assert_eq!(answering(&testbed.outside, "10.43.0.6:80"), [0, 1, 2]);

        // An endpoint went while the agent was down.
        restart(testbed, &[0, 1]);
        for (before, now) in before.into_iter().zip(pods_of_clients(testbed)) {
            assert!(now != 2 && (now == before || before == 2), "{before} -> {now}");
        }
        assert_eq!(answering(&testbed.outside, "10.43.0.6:80"), [0, 1]);
        let rules = testbed.node.sh("nft list ruleset");
        assert!(!rules.contains(&pod_ip(2).to_string()), "{rules}");
    });
}

#[test]
fn service_proxy_keeps_a_conntrack_timeout_that_the_administrator_has_set() {
    each_mode(false, |testbed| {
        let path = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout";
        testbed.node.sh(&format!("echo 604800 > {path}_established"));
        restart(testbed, &[0]);
        let timeouts = testbed.node.sh(&format!("cat {path}_established {path}_close_wait"));
        assert_eq!(timeouts, "604800\n3600\n");
    });
}
