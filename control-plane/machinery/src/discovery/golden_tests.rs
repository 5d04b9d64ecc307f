//! Compares the discovery documents with those that Kubernetes 1.36 returns. The tests are skipped if that external test data is missing.

use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::*;

/// Reads the golden discovery document `file` from the external test data. Returns `None` if it is not available.
fn golden(file: &str) -> Option<Value> {
    let folder = testbed_core::skip::outside_data("kubernetes/discovery")?;
    let text = std::fs::read(folder.join(file)).ok()?;
    Some(serde_json::from_slice(&text).expect("golden files are JSON"))
}

/// Returns the kinds that an upstream API server serves by itself, without metrics-server.
fn builtin() -> KindTable {
    let mut table = KindTable::of(Features::of(KubernetesVersion::V1_36));
    for kind in ["NodeMetrics", "PodMetrics"] {
        table.remove("metrics.k8s.io", kind).expect("was there");
    }
    table
}

fn is_stable(version: &str) -> bool {
    !version.contains("alpha") && !version.contains("beta")
}

#[test]
fn discovery_resource_lists_match_upstream() {
    let table = builtin();
    for group in table.groups() {
        for version in table.versions(group) {
            let file = match group {
                "" => format!("api__{version}.json"),
                group => format!("apis__{group}__{version}.json"),
            };
            let Some(expected) = golden(&file) else {
                return;
            };
            let document = api_resource_list(&table, group, version).expect("served");
            let actual = serde_json::to_value(document).expect("plain data");
            for (a, e) in actual["resources"]
                .as_array()
                .expect("list")
                .iter()
                .zip(expected["resources"].as_array().expect("list"))
            {
                assert_eq!(a, e, "{file}");
            }
            assert_eq!(actual, expected, "{file}");
        }
    }
}

#[test]
fn discovery_group_list_matches_the_stable_groups_of_upstream() {
    let Some(mut expected) = golden("apis.json") else {
        return;
    };
    let groups = expected["groups"].as_array_mut().expect("list");
    for group in groups.iter_mut() {
        group["versions"].as_array_mut().expect("list").retain(|v| is_stable(v["version"].as_str().expect("text")));
    }
    groups.retain(|g| !g["versions"].as_array().expect("list").is_empty());
    let actual = serde_json::to_value(api_group_list(&builtin())).expect("plain data");
    assert_eq!(actual, expected);
}

#[test]
fn aggregated_discovery_matches_the_stable_groups_of_upstream() {
    let Some(mut expected) = golden("aggregated_v2.json") else {
        return;
    };
    let groups = expected["items"].as_array_mut().expect("list");
    for group in groups.iter_mut() {
        group["versions"].as_array_mut().expect("list").retain(|v| is_stable(v["version"].as_str().expect("text")));
    }
    groups.retain(|g| !g["versions"].as_array().expect("list").is_empty());
    let actual = serde_json::to_value(aggregated_apis(&builtin())).expect("plain data");
    let pairs = actual["items"].as_array().expect("list").iter().zip(expected["items"].as_array().expect("list"));
    for (a, e) in pairs {
        assert_eq!(a, e);
    }
    assert_eq!(actual, expected);
}

#[test]
fn discovery_of_a_single_group_matches_upstream() {
    let Some(expected) = golden("apis__autoscaling.json") else {
        return;
    };
    let group = api_group(&KindTable::of(Features::NEWEST), "autoscaling").expect("served");
    assert_eq!(serde_json::to_value(group).expect("plain data"), expected);
    assert!(api_group(&KindTable::of(Features::NEWEST), "example.com").is_none());
}

#[test]
fn discovery_lists_the_same_metrics_api_resources_as_metrics_server() {
    let document = api_resource_list(&KindTable::of(Features::NEWEST), "metrics.k8s.io", "v1beta1");
    let found = serde_json::to_value(document.expect("served")).expect("plain data");
    let resource = |name: &str, namespaced: bool, kind: &str| {
        serde_json::json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind,
            "verbs": ["get", "list"]})
    };
    let expect = [resource("nodes", false, "NodeMetrics"), resource("pods", true, "PodMetrics")];
    assert_eq!(found["resources"], serde_json::json!(expect));
}
