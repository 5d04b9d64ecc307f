//! Computes the next status of a simulated pod. It does no I/O.
//!
//! Container statuses are written when the phase or the spec changes. In between, whatever a test writes to them is kept.

use std::net::IpAddr;

use api_machinery::ObjectExt;
use serde_json::{Value, json};

use super::{condition, set_condition};

/// The annotation with which a test chooses the phase that a simulated pod advances to.
const PHASE: &str = "xebec.io/simulated-phase";
const INVALID_PHASE: &str = "InvalidSimulatedPhase";
const HELM_HOOK: &str = "helm.sh/hook";

pub(crate) fn has_ended(pod: &Value) -> bool {
    component_helpers::is_pod_terminal(pod)
}

pub(super) fn next(pod: &Value, host: IpAddr, new_addresses: impl FnOnce() -> Vec<IpAddr>, now: &str) -> Value {
    let mut status = pod["status"].clone();
    if has_ended(pod) {
        return status;
    }
    if status["reason"] == INVALID_PHASE {
        (status["reason"], status["message"]) = (Value::Null, Value::Null);
    }
    let usual = if runs_to_completion(pod) { "Succeeded" } else { "Running" };
    let wanted = pod["metadata"]["annotations"][PHASE].as_str().unwrap_or(usual);
    match (pod.text(&["status", "phase"]), wanted) {
        // The exit code of a process that SIGTERM has ended.
        _ if pod["metadata"]["deletionTimestamp"].is_string() => end(pod, &mut status, 143, now),
        ("Running", "Succeeded") => end(pod, &mut status, 0, now),
        ("Running", "Failed") => end(pod, &mut status, 1, now),
        ("Running", "Running" | "Pending") => keep_running(pod, &mut status, now),
        (_, "Pending") => {}
        (_, "Running" | "Succeeded" | "Failed") => {
            let addresses = if pod.flag(&["spec", "hostNetwork"]) { vec![host] } else { new_addresses() };
            start(pod, &mut status, host, &addresses, now);
        }
        _ => {
            status["reason"] = INVALID_PHASE.into();
            status["message"] = format!("the annotation {PHASE} must be Pending, Running, Succeeded or Failed").into();
        }
    }
    status
}

/// Returns whether somebody waits for the pod to end: it belongs to a Job, or is a hook or test of Helm that is not always restarted.
fn runs_to_completion(pod: &Value) -> bool {
    let is_hook = pod["metadata"]["annotations"][HELM_HOOK].is_string();
    (is_hook && matches!(pod.text(&["spec", "restartPolicy"]), "Never" | "OnFailure"))
        || pod.list(&["metadata", "ownerReferences"]).iter().any(|owner| owner["kind"] == "Job")
}

fn start(pod: &Value, status: &mut Value, host: IpAddr, addresses: &[IpAddr], now: &str) {
    status["phase"] = "Running".into();
    status["startTime"] = now.into();
    status["hostIP"] = json!(host);
    status["hostIPs"] = json!([{"ip": host}]);
    status["podIP"] = json!(addresses.first());
    status["podIPs"] = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    for kind in ["PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady"] {
        set_condition(status, kind, true, None, now);
    }
    set_containers(pod, status, None, now);
    keep_running(pod, status, now);
}

fn keep_running(pod: &Value, status: &mut Value, now: &str) {
    if status["observedGeneration"].is_number() && status["observedGeneration"] != pod["metadata"]["generation"] {
        set_containers(pod, status, None, now);
    }
    let holds = |kind: &str| condition(status, kind)["status"] == "True";
    let mut gates = pod.list(&["spec", "readinessGates"]).iter();
    let reason = if holds("ContainersReady") {
        gates.any(|gate| !holds(gate.text(&["conditionType"]))).then_some("ReadinessGatesNotReady")
    } else {
        Some("ContainersNotReady")
    };
    set_condition(status, "Ready", reason.is_none(), reason, now);
}

fn end(pod: &Value, status: &mut Value, exit_code: i32, now: &str) {
    let (phase, reason) = if exit_code == 0 { ("Succeeded", "PodCompleted") } else { ("Failed", "PodFailed") };
    status["phase"] = phase.into();
    for kind in ["PodReadyToStartContainers", "ContainersReady", "Ready"] {
        set_condition(status, kind, false, Some(reason), now);
    }
    set_containers(pod, status, Some(exit_code), now);
}

/// Sets the container statuses of a pod. Init containers are completed; regular containers and sidecars are running, or terminated with
/// `exit_code`.
fn set_containers(pod: &Value, status: &mut Value, exit_code: Option<i32>, now: &str) {
    let started = pod["status"]["startTime"].as_str().unwrap_or(now);
    let state = |exit_code: Option<i32>, finished: &str| match exit_code {
        None => json!({"running": {"startedAt": started}}),
        Some(code) => {
            let reason = if code == 0 { "Completed" } else { "Error" };
            json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": started, "finishedAt": finished}})
        }
    };
    for (list, field) in [("initContainers", "initContainerStatuses"), ("containers", "containerStatuses")] {
        let statuses = pod.list(&["spec", list]).iter().map(|container| {
            let is_init = list == "initContainers" && container["restartPolicy"] != "Always";
            let (name, image) = (container.text(&["name"]), container.text(&["image"]));
            json!({
                "name": name, "image": image, "imageID": image, "containerID": format!("simulated://{}-{name}", pod.uid()),
                "ready": is_init || exit_code.is_none(), "started": !is_init && exit_code.is_none(), "restartCount": 0,
                "state": if is_init { state(Some(0), started) } else { state(exit_code, now) },
            })
        });
        status[field] = statuses.collect();
    }
    status["observedGeneration"] = pod["metadata"]["generation"].clone();
}
