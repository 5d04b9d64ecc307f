//! Tests of the endpoints that an offline node computes for a Service with one local and one remote pod.

use serde_json::{from_value, json};

use super::*;
use crate::services::ServiceCache;

fn cache() -> ServiceCache {
    let service = json!({
        "metadata": {"namespace": "n", "name": "db"},
        "spec": {"selector": {"app": "db"}, "ipFamilies": ["IPv4"], "ports": [{"port": 1, "targetPort": "sql"}]},
    });
    let slice = json!({
        "metadata": {"namespace": "n", "name": "db-1", "labels": {"kubernetes.io/service-name": "db"}},
        "addressType": "IPv4", "ports": [{"port": 5432}],
        "endpoints": [{"addresses": ["10.0.0.2"], "nodeName": "here"}, {"addresses": ["10.0.1.2"], "nodeName": "there"}],
    });
    let cache = ServiceCache::empty();
    cache.change(|state| {
        state.apply_service(ServiceInfo::from_api(&from_value(service).unwrap()).unwrap());
        state.apply_slice(SliceInfo::from_api(&from_value(slice).unwrap()).unwrap());
    });
    cache
}

/// Builds a pod from the notation `NAMESPACE APP ADDRESS READY`.
fn pod(words: &str) -> Arc<Pod> {
    let words: Vec<&str> = words.split(' ').collect();
    let pod = json!({
        "metadata": {"namespace": words[0], "uid": "u", "labels": {"app": words[1]}},
        "spec": {"containers": [{"name": "c", "ports": [{"name": "sql", "containerPort": 5432}]}]},
        "status": {"podIPs": [{"ip": words[2]}, {"ip": "fd00::2"}], "conditions": [{"type": "Ready", "status": words[3]}]},
    });
    Arc::new(from_value(pod).unwrap())
}

/// Returns the ready endpoints of the test's Service as one sorted string. Each address is followed by the node names in its topology
/// hints.
fn ready(cache: &ServiceCache) -> String {
    let mut found = Vec::new();
    for slice in cache.state().slices(&("n".into(), "db".into())) {
        assert_eq!(slice.ports[0].port, 5432);
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.ready);
        found.extend(ready.map(|e| format!("{}{}", e.address, e.for_nodes.concat())));
    }
    found.sort();
    found.join(" ")
}

#[test]
fn offline_node_computes_endpoints_from_its_own_pods_until_the_masters_return() {
    let (cache, directory) = (cache(), tempfile::tempdir().unwrap());
    let table = [
        ("n db 10.0.0.2 True", false, "10.0.0.2 10.0.1.2"),
        ("n db 10.0.0.2 False", false, "10.0.1.2"),
        ("n db 10.0.0.9 True", false, "10.0.0.9here 10.0.1.2"),
        ("n db 10.0.0.2 True", true, "10.0.0.2here 10.0.1.2there"),
        ("n web 10.0.0.2 True", true, "10.0.1.2"),
        ("other db 10.0.0.2 True", false, "10.0.1.2"),
    ];
    let of_masters = cache.masters_snapshot();
    for (words, are_preferred, expected) in table {
        let local = LocalEndpoints { node_name: "here", pods: &[pod(words)], are_preferred };
        cache.set_local_endpoints(&local, directory.path());
        assert_eq!(ready(&cache), expected, "{words}");
        assert_eq!(cache.masters_snapshot(), of_masters);
    }
    cache.forget_local_endpoints();
    assert_eq!(ready(&cache), "10.0.0.2 10.0.1.2");
}
