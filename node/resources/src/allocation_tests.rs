//! Tests with several pods on a small node: which resizes are granted, which wait, and what survives a restart of the agent.

use serde_json::json;

use super::*;

const CAPACITY: Amount = Amount { cpu: 1000, memory: 1 << 30 };

fn pod(uid: &str, cpu: &str, priority: i32, generation: i64) -> Arc<Pod> {
    let pod = json!({"metadata": {"name": uid, "uid": uid, "generation": generation},
        "spec": {"priority": priority, "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}});
    Arc::new(serde_json::from_value(pod).expect("a pod"))
}

struct Node {
    allocations: Allocations,
    worker: Arc<Notify>,
    directory: tempfile::TempDir,
}

impl Node {
    fn new() -> Node {
        let directory = tempfile::tempdir().expect("a directory");
        Node {
            allocations: Allocations::new(directory.path().into(), CAPACITY, CpuManager::default()),
            worker: Arc::default(),
            directory,
        }
    }

    fn add(&self, pod: &Arc<Pod>) {
        self.allocations.add(pod, &self.worker);
    }

    /// Requests the pod's resources, and returns the allocated CPU as text. If the pod did not get all that it requested, the reason and
    /// the message are appended: `CPU REASON: MESSAGE`.
    fn ask(&self, pod: &Arc<Pod>) -> String {
        let (allocation, pending) = self.allocations.allocate(pod);
        let cpu = &allocation.allocated["c"].requests.as_ref().expect("requests")["cpu"].0;
        match pending {
            Some(why) => format!("{cpu} {}: {}", why.reason, why.message),
            None => cpu.clone(),
        }
    }
}

#[test]
fn resize_is_deferred_unless_the_node_has_enough_free_resources() {
    let node = Node::new();
    node.add(&pod("a", "300m", 0, 1));
    node.add(&pod("b", "500m", 0, 1));
    assert!(node.ask(&pod("a", "400m", 0, 2)).starts_with("300m Deferred"));
    node.allocations.complete();
    assert_eq!(node.ask(&pod("a", "400m", 0, 2)), "400m");
    assert_eq!(
        node.ask(&pod("a", "600m", 0, 3)),
        "400m Deferred: Node didn't have enough resource: cpu, requested: 600, used: 500, capacity: 1000"
    );
    assert_eq!(
        node.ask(&pod("a", "2", 0, 4)),
        "400m Deferred: Node didn't have enough resource: cpu, requested: 2000, used: 500, capacity: 1000"
    );
    assert_eq!(node.ask(&pod("a", "100m", 0, 5)), "100m");
}

#[test]
fn freed_resources_go_to_the_deferred_resize_of_the_pod_with_the_highest_priority() {
    let node = Node::new();
    for uid in ["a", "b", "c"] {
        node.add(&pod(uid, "300m", 0, 1));
    }
    node.allocations.complete();
    let (low, high) = (pod("a", "600m", 0, 2), pod("b", "600m", 9, 2));
    assert!(node.ask(&low).starts_with("300m Deferred"));
    assert!(node.ask(&high).starts_with("300m Deferred"));
    node.allocations.remove("c");
    assert!(node.ask(&low).starts_with("300m Deferred"));
    assert_eq!(node.ask(&high), "600m");
}

/// Checks that the resources allocated to a pod's containers survive a restart of the agent. If the pod's spec in the API has different
/// resources after the restart, the agent treats them as a request to resize, and not as already allocated.
#[test]
fn allocated_pod_resources_survive_a_restart_of_the_agent() {
    let node = Node::new();
    node.add(&pod("a", "300m", 0, 1));
    node.allocations.complete();
    assert_eq!(node.ask(&pod("a", "400m", 0, 2)), "400m");
    let again = Allocations::new(node.directory.path().into(), CAPACITY, CpuManager::default());
    let newer = pod("a", "500m", 0, 3);
    again.add(&newer, &node.worker);
    let state = again.state.lock().pods["a"].allocation.clone();
    let cpu = |r: &Resources| r["c"].requests.as_ref().expect("requests")["cpu"].0.clone();
    assert_eq!(cpu(&state.allocated), "400m");
    assert_eq!(cpu(&state.actuated), "300m");
    assert_eq!(state.resizing, Some(2));
}

fn changed(pod: &Pod, change: impl FnOnce(&mut serde_json::Value)) -> Arc<Pod> {
    let mut pod = json!(pod);
    change(&mut pod);
    Arc::new(serde_json::from_value(pod).expect("a pod"))
}

#[test]
fn freed_resources_go_first_to_a_pod_that_may_preempt_and_never_to_a_deleted_one() {
    let node = Node::new();
    for uid in ["deleted", "meek", "other", "victim"] {
        node.add(&pod(uid, "250m", 0, 1));
    }
    node.allocations.complete();
    let deleted =
        changed(&pod("deleted", "500m", 9, 2), |p| p["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"));
    let meek = changed(&pod("meek", "500m", 0, 2), |p| p["spec"]["preemptionPolicy"] = json!("Never"));
    let other = pod("other", "500m", 0, 2);
    assert_eq!(node.ask(&deleted), "250m");
    assert!([&meek, &other].iter().all(|pod| node.ask(pod).starts_with("250m Deferred")));
    node.allocations.remove("victim");
    assert!(node.ask(&meek).starts_with("250m Deferred"));
    assert_eq!(node.ask(&other), "500m");
}

fn with_volume(cpu: &str, memory: &str, size: Option<&str>) -> Arc<Pod> {
    changed(&pod("a", cpu, 0, 2), |p| {
        p["spec"]["containers"][0]["resources"]["limits"] = json!({"memory": memory});
        p["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": size}}]);
    })
}

#[test]
fn size_of_a_volume_in_memory_is_allocated_together_with_the_other_resources() {
    let older = Features::of(features::KubernetesVersion::V1_37);
    for (features, cgroup_v2, desired, expected) in [
        (Features::NEWEST, true, with_volume("1", "9", Some("4")), "[4] true "),
        (Features::NEWEST, true, with_volume("1", "9", None), "[0] true "),
        (Features::NEWEST, true, with_volume("500m", "9", Some("2")), "[2] false "),
        (Features::NEWEST, true, with_volume("2", "9", Some("4")), "[2] false Deferred"),
        (Features::NEWEST, false, with_volume("1", "9", Some("4")), "[2] false Infeasible"),
        (Features::NEWEST, false, with_volume("1", "8", Some("2")), "[2] true "),
        (older, true, with_volume("1", "9", Some("4")), "[2] false Infeasible"),
        (older, true, with_volume("1", "8", Some("2")), "[2] false "),
    ] {
        let Node { allocations, worker, directory: _kept } = Node::new();
        let allocations = allocations.with_rules(ResizeRules { features, cgroup_v2, swap: Swap::default() });
        allocations.add(&with_volume("1", "9", Some("2")), &worker);
        allocations.complete();
        let (allocation, pending) = allocations.allocate(&desired);
        let (sizes, reason) = (size_limits(&allocations.allocated(&desired)), pending.map(|why| why.reason));
        assert_eq!(format!("{sizes:?} {} {}", allocation.has_outdated_volumes, reason.unwrap_or_default()), expected);
    }
}

#[test]
fn checkpoint_without_volumes_starts_no_resize() {
    let (node, pod) = (Node::new(), with_volume("1", "9", Some("2")));
    let mut resources = defined(&pod);
    resources.remove(&volume_key("v")).expect("a volume");
    let older = Allocation { allocated: resources.clone(), actuated: resources, ..Default::default() };
    write(&node.directory.path().join("a"), &older).expect("written");
    node.add(&pod);
    let (allocation, pending) = node.allocations.allocate(&pod);
    assert_eq!((allocation.resizing, pending), (None, None));
}
