//! Tests of the choice of endpoints.

use serde_json::json;

use super::*;
use crate::services::SliceInfo;

const TOPOLOGY: NodeTopology<'_> = NodeTopology { node: "a", zone: "north", family: IpFamily::V4 };

/// A state with one Service `ns/web` and one slice whose endpoints are (address, node, ready, serving, terminating).
fn state(service: serde_json::Value, endpoints: &[(&str, &str, bool, bool, bool)]) -> ServiceState {
    let mut state = ServiceState::default();
    let service = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": service});
    let service = serde_json::from_value(service).expect("a Service");
    state.apply_service(ServiceInfo::from_api(&service).expect("complete"));
    let endpoints: Vec<_> = endpoints
        .iter()
        .map(|(address, node, ready, serving, terminating)| {
            json!({"addresses": [address], "nodeName": node,
                   "conditions": {"ready": ready, "serving": serving, "terminating": terminating}})
        })
        .collect();
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8080}], "endpoints": endpoints,
    });
    state.apply_slice(SliceInfo::from_api(&serde_json::from_value(slice).expect("a slice")).expect("complete"));
    state
}

fn check(service: serde_json::Value, given: &[(&str, &str, bool, bool, bool)], cluster: &[&str], local: &[&str]) {
    let state = state(service, given);
    let service = state.service("ns", "web").expect("there");
    let found = endpoints(&state, service, &service.ports[0], TOPOLOGY);
    let texts = |addresses: &[SocketAddr]| addresses.iter().map(|a| a.ip().to_string()).collect::<Vec<_>>();
    assert_eq!(
        (texts(&found.cluster), texts(&found.local)),
        (cluster.iter().map(ToString::to_string).collect(), local.iter().map(ToString::to_string).collect(),)
    );
}

#[test]
fn ready_endpoints_are_preferred_over_terminating_ones() {
    let web = || json!({"clusterIP": "10.43.0.5", "ports": [{"port": 80}]});
    check(
        web(),
        &[
            ("10.42.0.1", "a", true, true, false),
            ("10.42.1.1", "b", true, true, false),
            ("10.42.1.2", "b", false, false, false),
        ],
        &["10.42.0.1", "10.42.1.1"],
        &["10.42.0.1"],
    );
    // Locally only one that shuts down: good enough for local traffic.
    check(
        web(),
        &[("10.42.0.1", "a", false, true, true), ("10.42.1.1", "b", true, true, false)],
        &["10.42.1.1"],
        &["10.42.0.1"],
    );
    check(web(), &[("10.42.0.1", "a", false, false, true)], &[], &[]);
    // That field is for whoever writes the slices.
    let unready = json!({"clusterIP": "10.43.0.5", "publishNotReadyAddresses": true, "ports": [{"port": 80}]});
    check(unready, &[("10.42.0.1", "a", false, false, false)], &[], &[]);
}

/// Checks that a Service's EndpointSlices may have different ports. Masters that share an address need this, because `default/kubernetes`
/// then has a slice for each port.
#[test]
fn endpoint_slices_of_one_service_may_have_different_ports() {
    let mut state =
        state(json!({"clusterIP": "10.43.0.1", "ports": [{"port": 443}]}), &[("10.0.0.1", "a", true, true, false)]);
    let further = json!({
        "metadata": {"namespace": "ns", "name": "web-2", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8081}],
        "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2"]}],
    });
    let further = serde_json::from_value(further).expect("a slice");
    state.apply_slice(SliceInfo::from_api(&further).expect("complete"));
    let service = state.service("ns", "web").expect("there");
    let found = endpoints(&state, service, &service.ports[0], TOPOLOGY).cluster;
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, ["10.0.0.1:8080", "10.0.0.1:8081", "10.0.0.2:8081"]);
}

/// An endpoint with topology hints: (last address byte, node, ready, hinted nodes, hinted zones).
type Hinted<'a> = (u8, &'a str, bool, &'a [&'a str], &'a [&'a str]);

fn hinted(given: &[Hinted<'_>], cluster: &[u8], local: &[u8]) {
    let mut state = state(json!({"clusterIP": "10.43.0.5", "ports": [{"port": 80}]}), &[]);
    let names = |names: &[&str]| names.iter().map(|n| json!({"name": n})).collect::<Vec<_>>();
    let endpoints = given.iter().map(|(last, node, ready, nodes, zones)| {
        json!({"addresses": [format!("10.42.0.{last}")], "nodeName": node,
            "conditions": {"ready": ready, "serving": true, "terminating": !ready},
            "hints": {"forNodes": names(nodes), "forZones": names(zones)}})
    });
    let slice = json!({
        "metadata": {"namespace": "ns", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": 8080}], "endpoints": endpoints.collect::<Vec<_>>(),
    });
    let slice = serde_json::from_value(slice).expect("a slice");
    state.apply_slice(SliceInfo::from_api(&slice).expect("complete"));
    let service = state.service("ns", "web").expect("there");
    let found = super::endpoints(&state, service, &service.ports[0], TOPOLOGY);
    let last = |all: &[SocketAddr]| {
        all.iter()
            .map(|a| match a.ip() {
                std::net::IpAddr::V4(ip) => ip.octets()[3],
                std::net::IpAddr::V6(ip) => ip.octets()[15],
            })
            .collect::<Vec<_>>()
    };
    let shown = (last(&found.cluster), last(&found.local));
    assert_eq!(shown, (cluster.to_vec(), local.to_vec()), "{given:?}");
}

#[test]
fn topology_hints_apply_only_if_every_endpoint_has_them() {
    let (north, south) = (&["north"][..], &["south"][..]);
    hinted(&[(1, "a", true, &[], north), (2, "b", true, &[], south)], &[1], &[1]);
    hinted(&[(1, "a", true, &["a"], north), (2, "b", true, &["b"], north)], &[1], &[1]);
    // None is for this node, but two are for its zone.
    hinted(
        &[(1, "b", true, &["b"], north), (2, "c", true, &["c"], north), (3, "d", true, &["d"], south)],
        &[1, 2],
        &[],
    );
    // One without advice, or none for us: no advice counts.
    hinted(&[(1, "a", true, &[], north), (2, "b", true, &[], &[])], &[1, 2], &[1]);
    hinted(&[(1, "b", true, &[], south), (2, "c", true, &[], south)], &[1, 2], &[]);
    // What shuts down has no say, and is used only where nothing is ready.
    hinted(&[(1, "a", false, &[], &[]), (2, "b", true, &[], north)], &[2], &[1]);
    hinted(&[(1, "a", false, &[], south)], &[1], &[1]);
}

#[test]
fn service_proxy_ignores_endpoint_slices_that_are_labelled_as_headless() {
    let web = json!({"clusterIP": "10.43.0.5", "ports": [{"port": 80}]});
    let mut state = state(web, &[("10.42.0.1", "a", true, true, false)]);
    let service = state.service("ns", "web").expect("there").clone();
    let mut slice = SliceInfo::clone(state.slices(&service.key()).next().expect("a slice"));
    slice.headless = true;
    state.apply_slice(slice);
    let found = endpoints(&state, &service, &service.ports[0], TOPOLOGY);
    assert_eq!(found, PortEndpoints::default());
}
