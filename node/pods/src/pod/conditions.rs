//! Computes a pod's conditions, with the kubelet's reasons and messages. It does no I/O, and takes the current time as an argument.
//!
//! Upstream: `pkg/kubelet/status/generate.go`.

use features::{Features, KubernetesVersion};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff;
use node_core::spec;

use super::{resize, restart_all};
use crate::observed::Observed;

/// Condition types that the node writes; all others belong to somebody else.
pub(crate) const KUBELET_CONDITIONS: [&str; 8] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    resize::PENDING,
    resize::IN_PROGRESS,
    restart_all::CONDITION,
];

/// The condition type `DisruptionTarget`. Other components write it too, so the node owns it only if its reason is [`BY_KUBELET`].
pub(super) const DISRUPTION_TARGET: &str = "DisruptionTarget";
pub(super) const BY_KUBELET: &str = "TerminationByKubelet";

struct ConditionState {
    type_: &'static str,
    status: &'static str,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl ConditionState {
    fn yes(type_: &'static str) -> ConditionState {
        ConditionState { type_, status: "True", reason: None, message: None }
    }

    fn no(type_: &'static str, reason: &'static str, message: String) -> ConditionState {
        let message = (!message.is_empty()).then_some(message);
        ConditionState { type_, status: "False", reason: Some(reason), message }
    }
}

/// Returns all conditions of the pod. The conditions that the node owns are recomputed, and those that others have written are kept
/// unchanged.
pub fn conditions(
    pod: &Pod,
    observed: &Observed,
    status: &PodStatus,
    previous: &PodStatus,
    now: Timestamp,
    features: Features,
) -> Vec<PodCondition> {
    let containers_ready = containers_ready(pod, status);
    let drafts = [
        ready_to_start(pod, observed, features),
        initialized(pod, status, previous),
        ready(pod, &containers_ready),
        containers_ready,
        ConditionState::yes("PodScheduled"),
    ];
    let written = |type_: &str| previous.conditions.iter().flatten().find(|c| c.type_ == type_);
    let mut list: Vec<PodCondition> = drafts
        .into_iter()
        .chain(restarting(pod, observed, status))
        .map(|d| {
            let old = written(d.type_).filter(|c| c.status == d.status);
            let transition = old.and_then(|c| c.last_transition_time.clone()).unwrap_or(Time(now));
            PodCondition {
                type_: d.type_.into(),
                status: d.status.into(),
                reason: d.reason.map(str::to_string),
                message: d.message,
                last_transition_time: Some(transition),
                observed_generation: pod.metadata.generation,
                ..Default::default()
            }
        })
        .collect();
    for mut condition in resize::conditions(&observed.resize, pod.metadata.generation) {
        let old = written(&condition.type_).filter(|c| c.reason == condition.reason);
        let transition = old.and_then(|c| c.last_transition_time.clone());
        condition.last_transition_time = Some(transition.unwrap_or(Time(now)));
        list.push(condition);
    }
    let api = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let disruption = observed.disruption.as_ref();
    if let Some(disruption) = disruption.filter(|_| status.phase.as_deref() == Some("Failed")) {
        let old = written(DISRUPTION_TARGET).filter(|c| c.status == "True");
        let transition = old.and_then(|c| c.last_transition_time.clone());
        list.push(PodCondition {
            type_: DISRUPTION_TARGET.into(),
            status: "True".into(),
            reason: Some(disruption.reason.clone()),
            message: Some(disruption.message.clone()),
            last_transition_time: Some(transition.unwrap_or(Time(now))),
            observed_generation: pod.metadata.generation,
            ..Default::default()
        });
    }
    let is_foreign =
        |c: &&PodCondition| !KUBELET_CONDITIONS.contains(&c.type_.as_str()) && list.iter().all(|o| o.type_ != c.type_);
    let foreign: Vec<PodCondition> = api.iter().filter(is_foreign).cloned().collect();
    list.extend(foreign);
    list
}

fn restarting(pod: &Pod, observed: &Observed, status: &PodStatus) -> Option<ConditionState> {
    const TYPE: &str = restart_all::CONDITION;
    restart_all::has_rule(pod).then(|| match status.phase.as_deref() {
        Some("Succeeded") => ConditionState::no(TYPE, "PodCompleted", String::new()),
        Some("Failed") => ConditionState::no(TYPE, "PodFailed", String::new()),
        _ if restart_all::is_restarting(pod, observed) => ConditionState {
            reason: Some("RestartAllContainersStarted"),
            message: Some("container exited with restart policy rule".into()),
            ..ConditionState::yes(TYPE)
        },
        _ => ConditionState { status: "False", ..ConditionState::yes(TYPE) },
    })
}

fn ready_to_start(pod: &Pod, observed: &Observed, features: Features) -> ConditionState {
    let ready = observed.ready_sandbox().is_some_and(|s| spec::host_network(pod) || !s.ips.is_empty());
    if ready && !observed.finished {
        return ConditionState::yes("PodReadyToStartContainers");
    }
    if features.since(KubernetesVersion::V1_37) {
        let message = match observed.sandboxes.first() {
            None => "no pod sandbox exists",
            Some(newest) if newest.ready && !observed.finished => "pod sandbox has no IP address",
            Some(_) => "pod sandbox is not ready",
        };
        return ConditionState::no("PodReadyToStartContainers", "PodSandboxNotReady", message.into());
    }
    ConditionState { type_: "PodReadyToStartContainers", status: "False", reason: None, message: None }
}

fn initialized(pod: &Pod, status: &PodStatus, previous: &PodStatus) -> ConditionState {
    let statuses = status.init_container_statuses.as_deref().unwrap_or_default();
    let begun = status
        .container_statuses
        .iter()
        .flatten()
        .any(|s| s.state.as_ref().is_some_and(|s| s.running.is_some() || s.terminated.is_some()));
    let incomplete: Vec<&str> = spec::init_containers(pod)
        .iter()
        .filter(|c| {
            let found = statuses.iter().find(|s| s.name == c.name);
            let done = |s: &ContainerStatus| {
                if spec::is_sidecar(c) { s.started == Some(true) } else { s.ready }
            };
            !begun && !found.is_some_and(done)
        })
        .map(|c| c.name.as_str())
        .collect();
    if status.phase.as_deref() == Some("Succeeded") {
        return ConditionState { reason: Some("PodCompleted"), ..ConditionState::yes("Initialized") };
    }
    // Init containers that run again do not undo it.
    let mut before = previous.conditions.iter().flatten();
    let was = before.any(|c| c.type_ == "Initialized" && c.status == "True");
    if incomplete.is_empty() || was {
        return ConditionState::yes("Initialized");
    }
    let message = format!("containers with incomplete status: [{}]", incomplete.join(" "));
    ConditionState::no("Initialized", "ContainersNotInitialized", message)
}

fn containers_ready(pod: &Pod, status: &PodStatus) -> ConditionState {
    const TYPE: &str = "ContainersReady";
    match status.phase.as_deref() {
        Some("Succeeded") => return ConditionState::no(TYPE, "PodCompleted", String::new()),
        Some("Failed") => return ConditionState::no(TYPE, "PodFailed", String::new()),
        _ => {}
    }
    let statuses = status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
    let by_name: std::collections::HashMap<&str, bool> = statuses.map(|s| (s.name.as_str(), s.ready)).collect();
    let sidecars = spec::init_containers(pod).iter().filter(|c| spec::is_sidecar(c));
    let unready: Vec<&str> = sidecars
        .chain(spec::containers(pod))
        .map(|c| c.name.as_str())
        .filter(|name| !by_name.get(name).copied().unwrap_or(false))
        .collect();
    if unready.is_empty() {
        return ConditionState::yes(TYPE);
    }
    ConditionState::no(TYPE, "ContainersNotReady", format!("containers with unready status: [{}]", unready.join(" ")))
}

fn ready(pod: &Pod, containers: &ConditionState) -> ConditionState {
    if containers.status != "True" {
        return ConditionState { type_: "Ready", message: containers.message.clone(), ..*containers };
    }
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let gates = pod.spec.as_ref().and_then(|s| s.readiness_gates.as_deref()).unwrap_or_default();
    let unmet: Vec<String> = gates
        .iter()
        .filter_map(|gate| match conditions.iter().find(|c| c.type_ == gate.condition_type) {
            None => Some(format!(
                "corresponding condition of pod readiness gate \"{}\" does not exist.",
                gate.condition_type
            )),
            Some(c) if c.status != "True" => Some(format!(
                "the status of pod readiness gate \"{}\" is not \"True\", but {}",
                gate.condition_type, c.status
            )),
            Some(_) => None,
        })
        .collect();
    if unmet.is_empty() {
        ConditionState::yes("Ready")
    } else {
        ConditionState::no("Ready", "ReadinessGatesNotReady", unmet.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::Sandbox;

    #[test]
    fn ready_to_start_containers_condition_reports_why_it_is_false() {
        for (version, is_ready, expected) in [
            (KubernetesVersion::V1_37, None, Some("no pod sandbox exists")),
            (KubernetesVersion::V1_37, Some(false), Some("pod sandbox is not ready")),
            (KubernetesVersion::V1_37, Some(true), Some("pod sandbox has no IP address")),
            (KubernetesVersion::V1_36, None, None),
        ] {
            let features = Features::of(version);
            let sandbox = is_ready.map(|ready| Sandbox {
                id: "s".into(),
                attempt: 0,
                ready,
                host_network: false,
                ips: Vec::new(),
                created_at: 1,
            });
            let observed = Observed { sandboxes: Vec::from_iter(sandbox), ..Default::default() };
            let state = ready_to_start(&Pod::default(), &observed, features);
            assert_eq!((state.status, state.message.as_deref()), ("False", expected));
        }
    }
}
