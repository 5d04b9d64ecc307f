//! Tests of the network module's model of Services and EndpointSlices, which keeps only the fields that it needs.

use serde_json::json;

use super::*;

fn service(value: serde_json::Value) -> ServiceInfo {
    ServiceInfo::from_api(&serde_json::from_value(value).expect("a Service")).expect("complete")
}

#[test]
fn service_object_is_converted_to_the_fields_that_the_node_needs() {
    let info = service(json!({
        "metadata": {"namespace": "ns", "name": "web"},
        "spec": {
            "type": "LoadBalancer", "clusterIP": "10.43.1.1", "clusterIPs": ["10.43.1.1"],
            "ports": [{"port": 80, "nodePort": 30080, "protocol": "UDP"}],
            "sessionAffinity": "ClientIP", "externalTrafficPolicy": "Local",
            "loadBalancerSourceRanges": ["192.0.2.0/24"], "healthCheckNodePort": 32000,
        },
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.9"}, {"ip": "192.0.2.8", "ipMode": "Proxy"}]},
            // Kubernetes takes a condition without a time, which its own description requires.
            "conditions": [{"type": "Odd", "status": "True"}]},
    }));
    assert_eq!(info.ports[0].protocol, Protocol::Udp);
    assert_eq!(info.affinity, Some(Affinity { timeout_seconds: 10_800 }));
    assert_eq!(info.health_check_node_port, 32000);
    assert!(info.external_local && !info.internal_local && !info.headless && info.proxied);
    assert_eq!(info.load_balancer_ips, ["192.0.2.9".parse::<IpAddr>().expect("address")]);
}

#[test]
fn headless_and_external_name_services_have_no_cluster_ip() {
    let headless = service(json!({
        "metadata": {"namespace": "ns", "name": "db"}, "spec": {"clusterIP": "None", "clusterIPs": ["None"]},
    }));
    assert!(headless.headless && headless.cluster_ips.is_empty());
    let external = service(json!({
        "metadata": {"namespace": "ns", "name": "out"}, "spec": {"type": "ExternalName", "externalName": "example.org"},
    }));
    assert_eq!(external.external_name.as_deref(), Some("example.org"));
}

#[test]
fn terminating_endpoint_counts_as_serving_unless_its_serving_condition_is_false() {
    let given = json!({"addresses": ["10.42.0.1"], "conditions": {"ready": false, "terminating": true}});
    let found = endpoint(&serde_json::from_value(given).expect("an endpoint")).expect("complete");
    assert!(found.serving && !found.ready);
}
