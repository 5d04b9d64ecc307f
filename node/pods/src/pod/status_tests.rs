//! Table-driven tests of a pod's status: each case gives the observed state, and expects the phase, container states and conditions as
//! text.

use expect_test::{Expect, expect};
use features::Features;
use node_core::waiting::Waiting;
use serde_json::{Value, json};

use super::*;
use crate::observed::{ProbeResults, Sandbox};

fn container(name: &str, state: State, exit_code: i32) -> Container {
    Container {
        id: format!("id-{name}"),
        sandbox_id: "s".into(),
        name: name.into(),
        image: "img".into(),
        image_id: "sha256:0".into(),
        state,
        created_at: 1,
        started_at: 2_000_000_000,
        finished_at: 3_000_000_000,
        exit_code,
        reason: String::new(),
        message: String::new(),
        restart_count: 1,
        hash: String::new(),
        pod_restarts: 0,
        log_path: String::new(),
        user: None,
        stop_signal: None,
    }
}

fn observed(containers: Vec<Container>) -> Observed {
    let ips = vec!["10.42.0.2".to_string()];
    let sandbox = Sandbox { id: "s".into(), attempt: 0, ready: true, host_network: false, ips, created_at: 1 };
    Observed { sandboxes: vec![sandbox], containers, ..Default::default() }
}

#[track_caller]
fn check(spec: Value, observed: &Observed, expect: Expect) {
    let pod: Pod =
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}))
            .expect("a pod");
    let facts =
        NodeFacts { host_ips: vec!["1.2.3.4".into()], runtime_name: "containerd".into(), features: Features::NEWEST };
    let status = generate(&pod, observed, &PodStatus::default(), &facts, Timestamp::UNIX_EPOCH);
    let mut text = format!("{} {}\n", status.phase.unwrap_or_default(), status.pod_ip.unwrap_or_default());
    for s in status
        .init_container_statuses
        .iter()
        .flatten()
        .chain(status.container_statuses.iter().flatten())
        .chain(status.ephemeral_container_statuses.iter().flatten())
    {
        let state = serde_json::to_value(&s.state).expect("json");
        let (kind, body) = state.as_object().and_then(|o| o.iter().next()).expect("a state");
        let reason = body.get("reason").and_then(Value::as_str).unwrap_or("-");
        text += &format!("{} {kind} {reason} ready={} started={:?}\n", s.name, s.ready, s.started.unwrap_or_default());
    }
    for c in status.conditions.iter().flatten().filter(|c| c.type_ != "PodScheduled") {
        text += &format!(
            "{}={} {} {}\n",
            c.type_,
            c.status,
            c.reason.as_deref().unwrap_or("-"),
            c.message.as_deref().unwrap_or("-")
        );
    }
    expect.assert_eq(&text);
}

#[test]
fn pod_without_a_sandbox_or_containers_in_the_runtime_is_pending() {
    check(
        json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}),
        &Observed::default(),
        expect![[r#"
            Pending 
            i waiting PodInitializing ready=false started=false
            a waiting PodInitializing ready=false started=false
            PodReadyToStartContainers=False PodSandboxNotReady no pod sandbox exists
            Initialized=False ContainersNotInitialized containers with incomplete status: [i]
            Ready=False ContainersNotReady containers with unready status: [a]
            ContainersReady=False ContainersNotReady containers with unready status: [a]
        "#]],
    );
}

#[test]
fn container_with_a_readiness_probe_is_ready_only_once_it_succeeds() {
    let spec = json!({"containers": [{"name": "a", "readinessProbe": {}}, {"name": "b"}]});
    let mut seen = observed(vec![container("a", State::Running, 0), container("b", State::Running, 0)]);
    check(
        spec.clone(),
        &seen,
        expect![[r#"
            Running 10.42.0.2
            a running - ready=false started=true
            b running - ready=true started=true
            PodReadyToStartContainers=True - -
            Initialized=True - -
            Ready=False ContainersNotReady containers with unready status: [a]
            ContainersReady=False ContainersNotReady containers with unready status: [a]
        "#]],
    );
    seen.probes.insert("id-a".into(), ProbeResults { readiness: Some(true), ..Default::default() });
    check(
        spec,
        &seen,
        expect![[r#"
            Running 10.42.0.2
            a running - ready=true started=true
            b running - ready=true started=true
            PodReadyToStartContainers=True - -
            Initialized=True - -
            Ready=True - -
            ContainersReady=True - -
        "#]],
    );
}

#[test]
fn crash_loop_keeps_the_pod_running() {
    let mut seen = observed(vec![container("a", State::Exited, 1)]);
    let waiting = Waiting { reason: "CrashLoopBackOff".into(), message: "back-off".into() };
    seen.waiting.insert("a".into(), waiting);
    check(
        json!({"containers": [{"name": "a"}]}),
        &seen,
        expect![[r#"
            Running 10.42.0.2
            a waiting CrashLoopBackOff ready=false started=false
            PodReadyToStartContainers=True - -
            Initialized=True - -
            Ready=False ContainersNotReady containers with unready status: [a]
            ContainersReady=False ContainersNotReady containers with unready status: [a]
        "#]],
    );
}

/// Checks that a pod is not Failed while one of its containers runs, because the scheduler gives a failed pod's resources to other pods.
#[test]
fn pod_is_not_failed_while_one_of_its_containers_runs() {
    let spec = json!({"containers": [{"name": "a"}, {"name": "b"}]});
    let mut seen = observed(vec![container("a", State::Running, 0), container("b", State::Exited, 0)]);
    let deadline = Waiting { reason: "DeadlineExceeded".into(), message: String::new() };
    seen.failure = Some(deadline);
    let pod: Pod = serde_json::from_value(json!({ "spec": spec })).expect("a pod");
    let facts = NodeFacts { host_ips: Vec::new(), runtime_name: String::new(), features: Features::NEWEST };
    let mut phase = |state, sandbox_is_ready| {
        seen.sandboxes[0].ready = sandbox_is_ready;
        seen.containers[0].state = state;
        let before = PodStatus { phase: Some("Running".into()), ..Default::default() };
        let status = generate(&pod, &seen, &before, &facts, Timestamp::UNIX_EPOCH);
        (status.phase.expect("a phase"), status.reason.unwrap_or_default())
    };
    assert_eq!(phase(State::Running, true), ("Running".into(), String::new()));
    assert_eq!(phase(State::Exited, true), ("Running".into(), String::new()));
    assert_eq!(phase(State::Exited, false), ("Failed".into(), "DeadlineExceeded".into()));
}

#[test]
fn status_of_a_rejected_pod_stays_unchanged() {
    let pod: Pod =
        serde_json::from_value(json!({"spec": {"containers": [{"name": "a"}]}, "status": {"phase": "Pending"}}))
            .expect("a pod");
    let rejection = Rejection { reason: "OutOfcpu".into(), message: "m".into() };
    let status = rejected(&pod, &rejection, Timestamp::UNIX_EPOCH);
    let expect = json!({"phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected: m", "qosClass": "BestEffort",
        "startTime": "1970-01-01T00:00:00Z"});
    assert_eq!(serde_json::to_value(&status).expect("json"), expect);
    let facts = NodeFacts { host_ips: vec!["1.2.3.4".into()], runtime_name: String::new(), features: Features::NEWEST };
    let later = Timestamp::from_second(5).expect("in range");
    assert_eq!(generate(&pod, &Observed::default(), &status, &facts, later), status);
}

#[test]
fn pod_whose_containers_completed_has_succeeded() {
    let mut seen = observed(vec![container("a", State::Exited, 0)]);
    seen.finished = true;
    seen.sandboxes[0].ready = false;
    check(
        json!({"restartPolicy": "Never", "containers": [{"name": "a"}]}),
        &seen,
        expect![[r#"
            Succeeded 10.42.0.2
            a terminated Completed ready=false started=false
            PodReadyToStartContainers=False PodSandboxNotReady pod sandbox is not ready
            Initialized=True PodCompleted -
            Ready=False PodCompleted -
            ContainersReady=False PodCompleted -
        "#]],
    );
}

#[test]
fn a_failed_init_container_fails_a_pod_with_restart_policy_never() {
    let mut seen = observed(vec![container("i", State::Exited, 2)]);
    seen.sandboxes[0].ready = false;
    check(
        json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}),
        &seen,
        expect![[r#"
            Failed 10.42.0.2
            i terminated Error ready=false started=false
            a waiting PodInitializing ready=false started=false
            PodReadyToStartContainers=False PodSandboxNotReady pod sandbox is not ready
            Initialized=False ContainersNotInitialized containers with incomplete status: [i]
            Ready=False PodFailed -
            ContainersReady=False PodFailed -
        "#]],
    );
}

/// An ephemeral container that fails neither fails the pod nor makes it unready.
#[test]
fn ephemeral_containers_are_reported_but_do_not_affect_phase_or_readiness() {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "a"}],
        "ephemeralContainers": [{"name": "e"}, {"name": "f"}, {"name": "g"}]});
    check(
        spec,
        &observed(vec![
            container("a", State::Running, 0),
            container("e", State::Running, 0),
            container("f", State::Exited, 1),
        ]),
        expect![[r#"
            Running 10.42.0.2
            a running - ready=true started=true
            e running - ready=false started=false
            f terminated Error ready=false started=false
            g waiting ContainerCreating ready=false started=false
            PodReadyToStartContainers=True - -
            Initialized=True - -
            Ready=True - -
            ContainersReady=True - -
        "#]],
    );
}

fn status_of(spec: Value, observed: &Observed, previous: &PodStatus) -> PodStatus {
    let pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
    let facts = NodeFacts { host_ips: Vec::new(), runtime_name: "containerd".into(), features: Features::NEWEST };
    generate(&pod, observed, previous, &facts, Timestamp::UNIX_EPOCH)
}

#[test]
fn an_evicted_pod_fails_once_stopped_and_keeps_that_status_after_its_containers_are_removed() {
    let spec = || json!({"containers": [{"name": "a"}]});
    let mut seen = observed(vec![container("a", State::Running, 0)]);
    let running = status_of(spec(), &seen, &PodStatus::default());
    let (reason, message) = (conditions::BY_KUBELET.to_owned(), "why".to_owned());
    seen.disruption = Some(node_core::termination::Disruption { reason, message });
    let (reason, message) = ("Evicted".to_owned(), "why".to_owned());
    seen.failure = Some(Waiting { reason, message });
    assert_eq!(status_of(spec(), &seen, &running), running);

    seen.containers = vec![container("a", State::Exited, 0)];
    seen.sandboxes[0].ready = false;
    let failed = status_of(spec(), &seen, &running);
    let patch = crate::pod::status_writer::patch(&running, &failed).expect("a patch");
    assert_eq!([&patch["phase"], &patch["reason"]], ["Failed", "Evicted"]);
    assert!(patch["conditions"].to_string().contains("DisruptionTarget"));

    let later = status_of(spec(), &Observed::default(), &failed);
    // Only the message about the sandbox changes.
    let condition = json!({
        "type": "PodReadyToStartContainers", "status": "False", "lastTransitionTime": "1970-01-01T00:00:00Z",
        "reason": "PodSandboxNotReady", "message": "no pod sandbox exists",
    });
    assert_eq!(crate::pod::status_writer::patch(&failed, &later), Some(json!({"conditions": [condition]})));
}

/// A restarted agent has no results, and gets none from a probe whose responses are cut off.
#[test]
fn ready_container_stays_ready_while_its_probe_has_no_result() {
    let spec = json!({"containers": [{"name": "a", "readinessProbe": {"httpGet": {"port": 80}}}]});
    let is_ready = |status: &PodStatus| status.container_statuses.iter().flatten().any(|one| one.ready);
    let mut seen = observed(vec![container("a", State::Running, 0)]);
    seen.probes.insert("id-a".into(), ProbeResults { readiness: Some(true), ..ProbeResults::default() });
    let ready = status_of(spec.clone(), &seen, &PodStatus::default());
    seen.probes.clear();
    assert!(is_ready(&status_of(spec.clone(), &seen, &ready)));
    assert!(!is_ready(&status_of(spec, &seen, &PodStatus::default())));
}

#[test]
fn a_pod_is_pending_while_an_init_container_runs_again() {
    let spec = json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]});
    for (state, phase) in [(State::Running, "Pending"), (State::Exited, "Running")] {
        let seen = observed(vec![container("i", state, 0), container("a", State::Exited, 255)]);
        let status = status_of(spec.clone(), &seen, &PodStatus::default());
        assert_eq!(status.phase.as_deref(), Some(phase));
    }
}

#[test]
fn pod_stays_pending_instead_of_failing_while_a_rule_restarts_all_its_containers() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [
        {"name": "a", "restartPolicyRules": [{"action": "RestartAllContainers"}]}]});
    let mut seen = observed(vec![container("i", State::Exited, 137)]);
    seen.pod_restarts = 1;
    let status = status_of(spec, &seen, &PodStatus::default());
    assert_eq!(status.phase.as_deref(), Some("Pending"));
    let mut conditions = status.conditions.iter().flatten();
    assert!(conditions.any(|c| c.type_ == restart_all::CONDITION && c.status == "True"));
}

#[test]
fn container_statuses_are_sorted_by_name_and_all_terminated_once_the_pod_has_ended() {
    let containers = ["d", "c", "b", "a"].map(|name| json!({"name": name}));
    let pod = json!({"spec": {"hostNetwork": true, "containers": containers}});
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    let talkative = Container { message: "x".repeat(4096), ..container("a", State::Exited, 0) };
    let seen = Observed { finished: true, containers: vec![talkative], ..Default::default() };
    let facts = NodeFacts { host_ips: vec!["1.2.3.4".into()], runtime_name: String::new(), features: Features::NEWEST };
    let status = json!(generate(&pod, &seen, &PodStatus::default(), &facts, Timestamp::UNIX_EPOCH));
    let end = |index: usize| &status["containerStatuses"][index]["state"]["terminated"];
    assert_eq!(end(0)["message"], "x".repeat(3072));
    assert_eq!(end(3)["reason"], "ContainerStatusUnknown");
    assert_eq!([&status["phase"], &status["podIP"]], ["Failed", "1.2.3.4"]);
}
