//! Tests that a pod's totals match upstream's `PodRequests` and `PodLimits`.

use serde_json::{Value, json};

use super::*;

const WITH_STATUS: Options<'static> =
    Options { use_status_resources: true, use_pod_level_status: true, exclude_overhead: false, non_missing: &[] };

fn text(list: &ResourceList) -> String {
    let pairs = list.iter().map(|(name, amount)| format!("{name}={amount}"));
    pairs.collect::<Vec<_>>().join(" ")
}

fn cpu(amount: &str) -> Value {
    json!({"requests": {"cpu": amount}, "limits": {"cpu": amount}})
}

#[test]
fn resizing_pod_counts_as_the_larger_of_spec_and_status_unless_the_resize_is_infeasible() {
    let of = |spec: &str, actuated: &str, reason: &str| {
        let conditions = json!([{"type": "PodResizePending", "reason": reason}]);
        let container = json!({
            "spec": {"containers": [{"name": "c", "resources": cpu(spec)}]},
            "status": {"containerStatuses": [{"name": "c", "resources": cpu(actuated)}], "conditions": conditions},
        });
        let pod_level = json!({
            "spec": {"resources": cpu(spec)},
            "status": {"resources": cpu(actuated), "conditions": conditions},
        });
        let [container, pod_level] = [container, pod_level].map(|pod| {
            let spec = pod_requests(&pod, Options::default());
            let lists = [spec, pod_requests(&pod, WITH_STATUS), pod_limits(&pod, WITH_STATUS)];
            lists.map(|list| list["cpu"].to_string())
        });
        assert_eq!(container, pod_level);
        container
    };
    assert_eq!(of("2", "1", "Deferred"), ["2", "2", "2"]);
    assert_eq!(of("1", "2", ""), ["1", "2", "2"]);
    assert_eq!(of("64", "1", "Infeasible"), ["64", "1", "1"]);
}

#[test]
fn init_container_counts_together_with_the_sidecars_before_it() {
    let sidecar = json!({"restartPolicy": "Always", "resources": cpu("2")});
    let init = json!({"resources": cpu("4")});
    for (order, expected) in
        [(json!([sidecar, init]), "cpu=6"), (json!([init, sidecar]), "cpu=4"), (json!([sidecar, sidecar]), "cpu=5")]
    {
        let pod = json!({"spec": {"initContainers": order, "containers": [{"resources": cpu("1")}]}});
        assert_eq!(text(&pod_requests(&pod, Options::default())), expected);
    }
}

#[test]
fn pod_level_requests_replace_the_containers_sum_for_cpu_and_huge_pages() {
    let requests = |amount| json!({"requests": {"cpu": amount, "hugepages-2Mi": amount, "example.com/gpu": amount}});
    let pod = json!({"spec": {"resources": requests("4"), "containers": [{"resources": requests("1")}]}});
    let found = text(&pod_requests(&pod, Options::default()));
    assert_eq!(found, "cpu=4 example.com/gpu=1 hugepages-2Mi=4");
}

#[test]
fn pod_overhead_is_added_only_to_limits_that_are_set() {
    let pod = json!({"spec": {"overhead": {"cpu": "1", "memory": "1", "ephemeral-storage": "1"},
        "containers": [{"resources": {"limits": {"cpu": "1", "memory": "0"}}}]}});
    assert_eq!(text(&pod_limits(&pod, Options::default())), "cpu=2 memory=0");
    let requests = text(&pod_requests(&pod, Options::default()));
    assert_eq!(requests, "cpu=1 ephemeral-storage=1 memory=1");
}
