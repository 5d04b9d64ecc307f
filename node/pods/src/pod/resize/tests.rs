//! Table tests of a resize: the actions that are taken, and the conditions and Events that are reported.

use node_core::waiting::Waiting;
use serde_json::{Value, json};

use super::*;
use crate::observed::State;

fn pod(resources: Value, policy: Value) -> Pod {
    let container = json!({"name": "a", "resources": resources, "resizePolicy": policy});
    serde_json::from_value(json!({"spec": {"containers": [container]}})).expect("a pod")
}

fn observed(actuated: Value) -> Observed {
    let container = Container {
        id: "id-a".into(),
        sandbox_id: "s".into(),
        name: "a".into(),
        image: String::new(),
        image_id: String::new(),
        state: State::Running,
        created_at: 1,
        started_at: 1,
        finished_at: 0,
        exit_code: 0,
        reason: String::new(),
        message: String::new(),
        restart_count: 0,
        hash: String::new(),
        pod_restarts: 0,
        log_path: String::new(),
        user: None,
        stop_signal: None,
    };
    let mut observed = Observed { containers: vec![container], ..Default::default() };
    let actuated = serde_json::from_value(actuated).expect("resources");
    observed.resize.actuated.insert("a".into(), actuated);
    observed
}

#[test]
fn resize_policy_decides_between_in_place_update_and_restart() {
    let check = |resources: Value, expect: &str| {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"},
            {"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let pod = pod(resources, policy);
        let observed = observed(json!({"limits": {"cpu": "500m", "memory": "64Mi"}}));
        let mut actions = Vec::new();
        decide(&pod, &spec::containers(&pod)[0], &observed.containers[0], &observed, &mut actions);
        let text = match actions.as_slice() {
            [] => "",
            [Action::Resize] => "resize",
            [Action::Kill { message, .. }] => message,
            other => panic!("{other:?}"),
        };
        assert_eq!(text, expect);
    };
    check(json!({"limits": {"cpu": "0.5", "memory": "65536Ki"}}), "");
    check(json!({"limits": {"cpu": "1", "memory": "64Mi"}}), "resize");
    check(json!({"limits": {"cpu": "1", "memory": "65Mi"}}), "Container a resize requires restart");
}

#[test]
fn memory_limit_is_not_lowered_below_current_usage() {
    let change = |limit, before, used| MemoryLimit { limit, before, used: Some(used) };
    let check = |pod, container, expect: Result<(), &str>| {
        let got = check_memory(&pod, &[("a", container)]).map_err(|e| e.to_string());
        assert_eq!(got, expect.map_err(str::to_string));
    };
    check(change(20, 10, 15), change(20, 10, 15), Ok(()));
    check(change(10, 20, 5), change(10, 20, 5), Ok(()));
    check(
        change(0, 0, 15),
        change(10, 20, 15),
        Err(
            "cannot decrease memory limits: attempting to set container \"a\" memory limit (10) below current usage (15)",
        ),
    );
    check(
        change(10, 20, 16),
        change(10, 20, 15),
        Err("cannot decrease memory limits: [attempting to set pod memory limit (10) below current usage (16), \
            attempting to set container \"a\" memory limit (10) below current usage (15)]"),
    );
}

#[test]
fn resize_state_is_reported_in_pod_conditions() {
    let resize = Resize {
        pending: Some(Waiting { reason: "Deferred".into(), message: "later".into() }),
        in_progress: Some(2),
        error: Some("no".into()),
        ..Default::default()
    };
    let text: Vec<String> = conditions(&resize, Some(3))
        .iter()
        .map(|c| {
            let generation = c.observed_generation.unwrap_or(0);
            let text = |t: &Option<String>| t.clone().unwrap_or_default();
            format!("{} {generation} {} {}", c.type_, text(&c.reason), text(&c.message))
        })
        .collect();
    assert_eq!(text, ["PodResizePending 3 Deferred later", "PodResizeInProgress 2 Error no"]);
    let pod = pod(json!({"limits": {"cpu": "1"}}), json!([]));
    assert_eq!(
        event("Pod resize started", &pod, 2, None),
        r#"Pod resize started: {"containers":[{"name":"a","resources":{"limits":{"cpu":"1"}}}],"generation":2}"#
    );
}

#[test]
fn a_pod_level_resize_first_updates_containers_without_own_limits_and_then_the_pod() {
    let check = |own: Value, inherited: Option<&str>, expect: [usize; 2]| {
        let limit = |memory: &str| serde_json::from_value(json!({"limits": {"memory": memory}}));
        let mut pod = pod(own.clone(), Value::Null);
        pod.spec.as_mut().expect("a spec").resources = limit("2Gi").ok();
        let mut observed = observed(own);
        let actuated = &mut observed.resize.actuated;
        actuated.insert(POD_LEVEL.into(), limit("1Gi").expect("resources"));
        actuated.extend(inherited.map(|m| (inherited_key("a"), limit(m).expect("resources"))));
        let mut of_pod = Vec::new();
        decide_pod(&pod, &observed, &mut of_pod);
        assert_eq!([outdated(&pod, &observed).len(), of_pod.len()], expect);
        let mut status = PodStatus::default();
        report(&pod, &observed, &mut status);
        let limits = status.resources.and_then(|r| r.limits).expect("limits");
        assert_eq!(limits["memory"].0, "1Gi");
    };
    check(json!({}), None, [1, 0]);
    check(json!({}), Some("2Gi"), [0, 1]);
    check(json!({"limits": {"memory": "64Mi"}}), None, [0, 1]);
}

#[test]
fn volumes_in_memory_are_resized_even_if_no_container_changes() {
    let (pod, mut observed) = (pod(json!({}), Value::Null), observed(json!({})));
    for (has_outdated_volumes, expected) in [(false, &[][..]), (true, &[Action::Resize])] {
        observed.resize.has_outdated_volumes = has_outdated_volumes;
        let mut actions = Vec::new();
        decide_pod(&pod, &observed, &mut actions);
        assert_eq!(actions, expected);
    }
}
