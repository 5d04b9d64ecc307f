//! Table-driven tests of `decide`: each case gives a pod and its observed state in a short notation, and expects the actions as text.

use k8s_openapi::api::core::v1::Pod;
use node_core::backoff::Backoff;
use serde_json::{Value, json};

use super::*;
use crate::observed::ProbeResults;

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).expect("in range")
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}))
        .expect("a pod")
}

fn sandbox(ready: bool) -> Sandbox {
    let ips = vec!["10.42.0.2".to_string()];
    Sandbox { id: "s".into(), attempt: 0, ready, host_network: false, ips, created_at: 1 }
}

/// Builds an observed container from the notation `NAME STATE`. The state is `running`, `created`, or the exit code of a container that
/// ended at second 100.
fn container(notation: &str) -> Container {
    let (name, state) = notation.split_once(' ').expect("name state");
    let state_and_code = match state {
        "running" => (State::Running, 0),
        "created" => (State::Created, 0),
        "unknown" => (State::Unknown, 0),
        code => (State::Exited, code.parse().expect("an exit code")),
    };
    Container {
        id: format!("id-{name}"),
        sandbox_id: "s".into(),
        name: name.into(),
        image: String::new(),
        image_id: String::new(),
        state: state_and_code.0,
        created_at: 1,
        started_at: 1,
        finished_at: 100_000_000_000,
        exit_code: state_and_code.1,
        reason: String::new(),
        message: String::new(),
        restart_count: 0,
        hash: String::new(),
        pod_restarts: 0,
        log_path: String::new(),
        user: None,
        stop_signal: None,
    }
}

fn observed(containers: &[&str]) -> Observed {
    Observed {
        sandboxes: vec![sandbox(true)],
        containers: containers.iter().map(|n| container(n)).collect(),
        ..Default::default()
    }
}

fn text(actions: &[Action]) -> String {
    let one = |a: &Action| match a {
        Action::CreateSandbox { attempt } => format!("sandbox {attempt}"),
        Action::StopSandbox { id } => format!("stop {id}"),
        Action::RemoveSandbox { id } => format!("remove sandbox {id}"),
        Action::Kill { name, message, .. } => format!("kill {name} ({message})"),
        Action::Start { name, restart_count, .. } => format!("start {name} {restart_count}"),
        Action::Hold { name, until, waiting } => format!("hold {name} {} {}", until.as_second(), waiting.message),
        Action::RemoveContainer { id } => format!("remove {id}"),
        Action::PostStart { name, .. } => format!("postStart {name}"),
        Action::Resize => "resize".into(),
        Action::Finish => "finish".into(),
    };
    actions.iter().map(one).collect::<Vec<_>>().join("; ")
}

#[track_caller]
fn check(spec: Value, containers: &[&str], expect: &str) {
    assert_eq!(text(&decide(&pod(spec), &observed(containers), at(200))), expect);
}

#[test]
fn sandbox_is_created_first_and_replaced_when_it_is_not_ready() {
    let p = pod(json!({"containers": [{"name": "a"}]}));
    assert_eq!(text(&decide(&p, &Observed::default(), at(1))), "sandbox 0");
    let mut lost = observed(&["a running"]);
    lost.sandboxes[0].ready = false;
    assert_eq!(
        text(&decide(&p, &lost, at(1))),
        "kill a (Pod sandbox changed, it will be killed and re-created.); stop s; sandbox 1"
    );
    let mut rebooted = observed(&["a 255"]);
    rebooted.sandboxes[0].ready = false;
    assert_eq!(text(&decide(&p, &rebooted, at(1))), "stop s; sandbox 1");
    let new = Sandbox { id: "new".into(), ..sandbox(true) };
    rebooted.sandboxes.insert(0, new);
    assert_eq!(text(&decide(&p, &rebooted, at(1))), "start a 1; stop s");
    rebooted.stopped.insert("s".into());
    assert_eq!(text(&decide(&p, &rebooted, at(1))), "start a 1");
    let mut done = observed(&["a 0"]);
    done.sandboxes[0].ready = false;
    let never = pod(json!({"restartPolicy": "Never", "containers": [{"name": "a"}]}));
    assert_eq!(text(&decide(&never, &done, at(1))), "finish");
}

#[test]
fn a_pod_that_never_restarts_gets_no_second_sandbox_once_it_has_a_container() {
    for (policy, containers, expect) in [
        ("Never", &[][..], "stop s; sandbox 1"),
        ("Never", &["i created"][..], "finish"),
        ("Never", &["i 0"][..], "finish"),
        ("OnFailure", &["i 0"][..], "stop s; sandbox 1"),
    ] {
        let spec = json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "a"}]});
        let mut lost = observed(containers);
        lost.sandboxes[0].ready = false;
        let steps = text(&decide(&pod(spec), &lost, at(1)));
        assert_eq!(steps, expect, "{policy} {containers:?}");
    }
}

#[test]
fn containers_restart_according_to_the_restart_policy() {
    let spec = |policy: &str| json!({"restartPolicy": policy, "containers": [{"name": "a"}]});
    check(spec("Always"), &[], "start a 0");
    check(spec("Always"), &["a running"], "");
    check(spec("Always"), &["a 0"], "start a 1");
    check(spec("OnFailure"), &["a 0"], "finish");
    check(spec("OnFailure"), &["a 3"], "start a 1");
    check(spec("Never"), &["a 3"], "finish");
    check(spec("Never"), &["a created"], "start a 0");
}

#[test]
fn pod_finishes_only_when_all_its_containers_have_ended() {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "a"}, {"name": "b"}]});
    check(spec.clone(), &["a 0", "b running"], "");
    check(spec, &["a 0", "b 0"], "finish");
}

#[test]
fn init_containers_run_one_after_another() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}, {"name": "j"}], "containers": [{"name": "a"}]});
    check(spec.clone(), &[], "start i 0");
    check(spec.clone(), &["i running"], "");
    check(spec.clone(), &["i 0"], "start j 0");
    check(spec.clone(), &["i 0", "j 0"], "start a 0");
    check(spec.clone(), &["j 0"], "start a 0");
    check(spec.clone(), &["i 1"], "finish");
    check(spec, &["a running"], "");
}

#[test]
fn sidecars_keep_running_and_block_later_containers_until_started() {
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "a"}],
        "initContainers": [{"name": "s", "restartPolicy": "Always", "startupProbe": {}}]});
    check(spec.clone(), &["s running"], "");
    let mut started = observed(&["s running"]);
    started.probes.insert("id-s".into(), ProbeResults { startup: Some(true), ..Default::default() });
    assert_eq!(text(&decide(&pod(spec.clone()), &started, at(1))), "start a 0");
    check(spec.clone(), &["s 1", "a running"], "start s 1");
    check(spec, &["s running", "a 0"], "finish");
}

#[test]
fn crash_loop_backoff_delays_the_restart() {
    let spec = json!({"containers": [{"name": "a"}]});
    let mut crashed = observed(&["a 1"]);
    crashed.backoff.insert("a".into(), Backoff::next(None, at(90), at(90)));
    assert_eq!(
        text(&decide(&pod(spec.clone()), &crashed, at(105))),
        "hold a 110 back-off 10s restarting failed container=a pod=p_n(u)"
    );
    assert_eq!(text(&decide(&pod(spec), &crashed, at(110))), "start a 1");
}

#[test]
fn failed_probes_kill_the_container() {
    let p = pod(json!({"containers": [{"name": "a"}]}));
    let mut sick = observed(&["a running"]);
    sick.probes.insert("id-a".into(), ProbeResults { liveness: Some(false), ..Default::default() });
    assert_eq!(text(&decide(&p, &sick, at(1))), "kill a (Container a failed liveness probe, will be restarted)");
}

#[test]
fn changed_image_restarts_the_container() {
    let p = pod(json!({"containers": [{"name": "a", "image": "new"}]}));
    let mut old = observed(&["a running"]);
    old.containers[0].hash = "0".into();
    assert_eq!(text(&decide(&p, &old, at(1))), "kill a (Container a definition changed, will be restarted)");
}

#[test]
fn dead_containers_are_removed_except_the_newest() {
    let spec = json!({"containers": [{"name": "a"}]});
    let mut many = observed(&["a running", "a 1", "a 2"]);
    many.containers[2].id = "oldest".into();
    assert_eq!(text(&decide(&pod(spec), &many, at(1))), "remove oldest");
}

#[test]
fn nothing_starts_in_a_terminating_pod() {
    let p = pod(json!({"containers": [{"name": "a"}]}));
    let ending = Observed { terminating: true, ..observed(&["a 1"]) };
    assert_eq!(decide(&p, &ending, at(1)), vec![]);
}

#[test]
fn ephemeral_containers_run_once() {
    let spec = json!({"restartPolicy": "Always", "initContainers": [{"name": "i"}], "containers": [{"name": "a"}],
        "ephemeralContainers": [{"name": "e"}]});
    check(spec.clone(), &["i running"], "start e 0");
    check(spec.clone(), &["a running"], "start e 0");
    check(spec.clone(), &["a running", "e running"], "");
    check(spec.clone(), &["a running", "e 0"], "");
    check(spec.clone(), &["a running", "e 1"], "");
    check(spec.clone(), &["a 1", "e running"], "start a 1");
    let mut once = spec;
    once["restartPolicy"] = "Never".into();
    check(once, &["a 0", "e running"], "finish");
}

/// A container that exits with 0 when it is killed to be replaced is still started again, and at once.
#[test]
fn container_killed_for_a_spec_change_restarts_at_once_even_after_exit_code_0() {
    let spec = pod(json!({"restartPolicy": "OnFailure", "containers": [{"name": "a"}]}));
    let mut ended = observed(&["a 0"]);
    ended.intents.replaced.insert("id-a".into());
    ended.backoff.insert("a".into(), Backoff::next(None, at(90), at(90)));
    assert_eq!(text(&decide(&spec, &ended, at(101))), "start a 1");
}

/// Checks the actions that are decided while all containers of a pod are restarted together. Each observed container is written as `NAME
/// STATE RESTARTS_OF_ALL`, where the last word is the number of such whole-pod restarts that had happened when the container was created.
#[test]
fn exit_matching_a_restart_all_containers_rule_restarts_every_container_exactly_once() {
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "NotIn", "values": [0]}});
    let ruled = |name| json!({"name": name, "restartPolicy": "Never", "restartPolicyRules": [rule]});
    let init = json!([{"name": "i"}, {"name": "s", "restartPolicy": "Always"}]);
    let spec = json!({"restartPolicy": "Never", "initContainers": init, "containers": [ruled("a"), ruled("b")]});
    let pod = pod(spec);
    let check = |found: &str, expect: &str| {
        let mut seen = observed(&[]);
        for one in found.split(", ") {
            let (state, count) = one.rsplit_once(' ').expect("a count");
            seen.containers.push(Container { pod_restarts: count.parse().expect("a number"), ..container(state) });
        }
        seen.pod_restarts = restart_all::count(&pod, &seen);
        let steps = text(&decide(&pod, &seen, at(200)));
        assert_eq!(steps.replace(" is restarted with all others", ""), expect);
    };
    check("i 0 0, s running 0, a 0 0, b running 0", "");
    let kills = "kill b (Container b); kill s (Container s)";
    check("i 0 0, s running 0, a 1 0, b running 0", kills);
    check("i 0 0, s 137 0, a 1 0, b 137 0", "start i 1");
    check("i running 1, s 137 0, a 1 0, b 137 0", "");
    check("i 0 1, s 137 0, a 1 0, b 137 0", "start s 1");
    check("i 0 1, s running 1, a 1 0, b 0 0", "start a 1; start b 1");
    check("i 0 1, s running 1, a running 1, b running 1", "");
    check("i 0 1, s running 1, a 0 1, b 1 1", "kill s (Container s)");
    check("i 0 1, s running 1, a 0 1, b 0 1", "finish");
    check("i 1 1, s 137 0, a 1 0, b 137 0", "finish");
}

#[test]
fn on_failure_policy_restarts_a_container_that_the_agent_killed_even_after_exit_code_0() {
    let spec = pod(json!({"restartPolicy": "OnFailure", "containers": [{"name": "a"}]}));
    let mut ended = observed(&["a 0"]);
    ended.intents.interrupted.insert("id-a".into());
    assert_eq!(text(&decide(&spec, &ended, at(101))), "start a 1");
}

#[test]
fn an_init_container_in_an_unknown_state_is_not_started_twice() {
    for init in [json!({"name": "i"}), json!({"name": "i", "restartPolicy": "Always"})] {
        let spec = json!({"initContainers": [init], "containers": [{"name": "a"}]});
        let expected = "kill i (Init container is in \"unknown\" state, try killing it before restart)";
        check(spec, &["i unknown"], expected);
    }
}

#[test]
fn oom_killed_init_container_counts_as_failed_and_is_restarted() {
    let spec = pod(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "a"}]}));
    let mut ended = observed(&["i 0"]);
    ended.containers[0].reason = "OOMKilled".into();
    assert_eq!(text(&decide(&spec, &ended, at(200))), "start i 1");
}
