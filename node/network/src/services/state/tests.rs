//! Tests of the indexes that `ServiceState` keeps over Services and EndpointSlices.

use serde_json::json;

use super::*;

fn service(value: serde_json::Value) -> ServiceInfo {
    ServiceInfo::from_api(&serde_json::from_value(value).expect("a Service")).expect("complete")
}

fn slice(name: &str, address: &str) -> SliceInfo {
    let value = json!({
        "metadata": {"namespace": "ns", "name": name, "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080}],
        "endpoints": [{"addresses": [address], "conditions": {"ready": true}}],
    });
    SliceInfo::from_api(&serde_json::from_value(value).expect("a slice")).expect("complete")
}

#[test]
fn service_state_indexes_are_updated_when_services_and_slices_change() {
    let address: IpAddr = "10.42.0.5".parse().expect("address");
    let mut state = ServiceState::default();
    let web = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {"clusterIP": "10.43.1.1"}});
    assert!(state.apply_service(service(web.clone())));
    assert!(!state.apply_service(service(web)), "the same again changes nothing");
    assert!(state.apply_slice(slice("a", "10.42.0.5")));
    assert!(state.apply_slice(slice("b", "10.42.0.5")));
    assert_eq!(state.slices(&("ns".into(), "web".into())).count(), 2);
    assert!(state.delete_slice(&("ns".into(), "a".into())));
    assert_eq!(state.services_of_endpoint(address).count(), 1, "slice b still has the address");
    assert!(state.delete_slice(&("ns".into(), "b".into())));
    assert_eq!(state.services_of_endpoint(address).count(), 0);
    assert!(state.by_endpoint.is_empty() && state.by_service.is_empty());
    assert!(state.has_namespace("ns") && !state.has_namespace("n"));
    assert!(state.delete_service(&("ns".into(), "web".into())));
    assert!(state.by_cluster_ip.is_empty());
}

proptest::proptest! {
    /// Checks that the computed changes turn any Service state into any other, both as the DNS process receives them and as a checkpoint
    /// stores them.
    #[test]
    fn applying_the_diff_between_two_service_states_turns_the_first_into_the_second(
        states in proptest::collection::vec(proptest::collection::vec((0..4_u8, 0..3_u8), 0..6), 1..5),
    ) {
        let (mut copy, mut sent) = (ServiceState::default(), Snapshot::default());
        for objects in states {
            let mut state = ServiceState::default();
            for (name, variant) in objects {
                let spec = json!({"clusterIP": format!("10.43.{name}.{variant}"), "loadBalancerSourceRanges": ["192.0.2.0/24"]});
                state.apply_service(service(json!({"metadata": {"namespace": "ns", "name": format!("s{name}")}, "spec": spec})));
                state.apply_slice(slice(&format!("e{variant}"), &format!("10.42.0.{name}")));
            }
            let now = state.snapshot();
            for change in now.changes_since(&sent) {
                let text = serde_json::to_string(&change).expect("JSON");
                copy.apply(serde_json::from_str(&text).expect("a change"));
            }
            assert_eq!(copy.snapshot(), now);
            assert_eq!(copy.by_cluster_ip, state.by_cluster_ip);
            assert_eq!(copy.by_endpoint, state.by_endpoint);
            assert_eq!(copy.snapshot().changes_since(&now), []);
            sent = now;
        }
    }
}
