//! Tests of what the scheduler decides about deferred resizes. The one node has 10 CPUs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use api_client::Change;
use features::{Features, KubernetesVersion};
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use super::*;
use crate::changes::node_changed;
use crate::configuration::Configuration;
use crate::state::Decision;

const FULL: &str = "0/1 nodes are available: 1 Insufficient cpu. preemption: ";
const ONE_VICTIM: &str = "found potential victims for pod resize on node n, preempting 1 victims";

fn node(spec: Value) -> Arc<Node> {
    let node = json!({"metadata": {"name": "n"}, "spec": spec, "status": {"allocatable": {"cpu": "10", "pods": "3"}}});
    Arc::new(serde_json::from_value(node).expect("a node"))
}

/// Builds a pod that has `allocated` CPUs. Its resize is deferred if it wants more.
fn pod(name: &str, priority: i32, allocated: u8, wanted: u8) -> Value {
    let deferred =
        (wanted > allocated).then(|| json!({"type": "PodResizePending", "status": "True", "reason": "Deferred"}));
    let [allocated, wanted] = [allocated, wanted].map(|cpus| json!({"cpu": cpus.to_string()}));
    json!({
        "metadata": {"namespace": "ns", "name": name, "uid": name, "generation": 2},
        "spec": {"nodeName": "n", "priority": priority, "containers": [{"name": "c", "resources": {"requests": wanted}}]},
        "status": {"conditions": Vec::from_iter(deferred),
            "containerStatuses": [{"name": "c", "allocatedResources": allocated, "resources": {"requests": allocated}}]},
    })
}

fn cluster(features: Features, spec: Value, pods: &[Value]) -> State {
    let mut state = State::new(&Configuration::default(), features);
    state.cluster.set_node(node(spec));
    for pod in pods {
        let pod = Arc::new(serde_json::from_value(pod.clone()).expect("a pod"));
        state.cluster.add_pod(Arc::new(PodInfo::assigned(&pod, None)), "n");
        state.queue_resize(&pod);
    }
    state
}

/// Returns the next decision, with the names of all pods that are victims after it.
fn next(state: &mut State) -> Option<(String, String)> {
    let decision = state.decide(Instant::now() + Duration::from_secs(60))?;
    let pods = state.cluster.node("n").expect("the node").pods.values();
    let victims = pods.filter(|pod| pod.chosen_as_victim.load(Ordering::Relaxed)).map(|pod| pod.key.name.as_str());
    let victims = victims.collect();
    assert!(state.cluster.nominated.is_empty());
    Some(match decision {
        Decision::ResizeFits(_) => ("fits".to_owned(), victims),
        Decision::Wait(_, failure) => (failure.error.to_string().replace(FULL, ""), victims),
        Decision::Bind { .. } => panic!("the pod is bound already"),
    })
}

#[track_caller]
fn check(pods: &[Value], message: &str, victims: &str) {
    let found = next(&mut cluster(Features::NEWEST, json!({}), pods));
    assert_eq!(found, Some((message.to_owned(), victims.to_owned())));
}

#[test]
fn deferred_resize_preempts_only_as_many_pods_of_lower_priority_as_it_needs() {
    check(&[pod("grows", 9, 2, 6), pod("low", 0, 3, 3), pod("mid", 5, 3, 3)], ONE_VICTIM, "low");
    check(&[pod("grows", 9, 2, 4), pod("low", 0, 3, 3), pod("mid", 5, 3, 3)], "fits", "");
    let none = "0/1 nodes are available: 1 No preemption victims found for pod resize.";
    check(&[pod("grows", 9, 2, 6), pod("equal", 9, 6, 6)], none, "");
    let too_large = "0/1 nodes are available: 1 Preemption is not helpful for pod resize.";
    check(&[pod("grows", 9, 2, 11), pod("low", 0, 3, 3)], too_large, "");
    let mut polite = pod("grows", 9, 2, 6);
    polite["spec"]["preemptionPolicy"] = "Never".into();
    check(&[polite, pod("low", 0, 6, 6)], "not eligible due to preemptionPolicy=Never.", "");
}

#[test]
fn other_deferred_resizes_count_with_what_they_have() {
    check(&[pod("grows", 9, 2, 6), pod("mid", 5, 2, 6), pod("low", 0, 5, 5)], ONE_VICTIM, "low");
    check(&[pod("grows", 9, 2, 6), pod("mid", 5, 2, 9)], "fits", "");
}

#[test]
fn deferred_resize_preempts_no_more_pods_while_a_victim_terminates_even_after_a_restart() {
    let mut victim = pod("low", 0, 3, 3);
    victim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    victim["status"]["conditions"] =
        json!([{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]);
    let waits = "not eligible due to a terminating pod on the assigned node.";
    check(&[pod("grows", 9, 2, 8), victim, pod("mid", 5, 3, 3)], waits, "");
}

#[test]
fn node_can_forbid_preemption_for_resizes_and_allow_it_again() {
    let forbids = json!({"podPreemptionPolicy": {"disableResizePreemption": ["autoscaler"]}});
    let mut state = cluster(Features::NEWEST, forbids.clone(), &[pod("grows", 9, 2, 6), pod("low", 0, 6, 6)]);
    let (message, victims) = next(&mut state).expect("a decision");
    assert!(message.contains("1 node had resize preemption disabled.") && victims.is_empty(), "{message}");
    assert_eq!(next(&mut state), None);
    node_changed(&mut state, &Change::Applied { old: Some(node(forbids)), new: node(json!({})) });
    assert_eq!(next(&mut state), Some((ONE_VICTIM.to_owned(), "low".to_owned())));
}

#[test]
fn resize_is_evaluated_once_for_each_generation_and_only_by_its_own_scheduler_from_kubernetes_1_38_on() {
    let evaluated = |generation: i64| {
        let mut pod = pod("grows", 9, 2, 6);
        let condition =
            json!({"type": EVALUATED.0, "status": "True", "reason": EVALUATED.1, "observedGeneration": generation});
        pod["status"]["conditions"].as_array_mut().expect("a list").push(condition);
        pod
    };
    let mut foreign = pod("grows", 9, 2, 6);
    foreign["spec"]["schedulerName"] = "other".into();
    for (version, pod, is_queued) in [
        (KubernetesVersion::V1_38, evaluated(1), true),
        (KubernetesVersion::V1_38, evaluated(2), false),
        (KubernetesVersion::V1_38, foreign, false),
        (KubernetesVersion::V1_37, evaluated(1), false),
    ] {
        assert_eq!(next(&mut cluster(Features::of(version), json!({}), &[pod])).is_some(), is_queued);
    }
}
