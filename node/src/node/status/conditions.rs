//! Computes the node's conditions, with the kubelet's reasons and messages. It does no I/O.
//!
//! Upstream: `pkg/kubelet/nodestatus/setters.go`.

use health::{NODE_CONDITION, Problem};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff;
use node_resources::eviction::Pressure;

use super::LocalState;

/// The definition of one node pressure condition: the pressure, the condition's type, the reason and message when it is True, and the
/// reason and message when it is False.
type Row = (Pressure, &'static str, [&'static str; 2], [&'static str; 2]);

#[rustfmt::skip]
const PRESSURES: [Row; 3] = [
    (Pressure::Memory, "MemoryPressure",
        ["KubeletHasInsufficientMemory", "kubelet has insufficient memory available"],
        ["KubeletHasSufficientMemory", "kubelet has sufficient memory available"]),
    (Pressure::Disk, "DiskPressure",
        ["KubeletHasDiskPressure", "kubelet has disk pressure"],
        ["KubeletHasNoDiskPressure", "kubelet has no disk pressure"]),
    (Pressure::Pid, "PIDPressure",
        ["KubeletHasInsufficientPID", "kubelet has insufficient PID available"],
        ["KubeletHasSufficientPID", "kubelet has sufficient PID available"]),
];

/// Builds the node's status conditions. If `problems` is not empty, the node is reported as not Ready. A condition whose status is the same
/// as in `previous` keeps its `lastTransitionTime`.
pub(super) fn conditions(
    local: &LocalState,
    mut problems: Vec<String>,
    previous: &NodeStatus,
    now: Timestamp,
) -> Vec<NodeCondition> {
    let build = |kind: &str, is_true: bool, reason: &str, message: String| {
        let status = if is_true { "True" } else { "False" };
        let mut old = previous.conditions.iter().flatten();
        let same = old.find(|c| c.type_ == kind && c.status == status);
        let since = same.and_then(|c| c.last_transition_time.clone());
        NodeCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: since.or(Some(Time(now))),
        }
    };
    let pressures = PRESSURES.map(|(pressure, kind, yes, no)| {
        let detail = local.disk_shortage.as_ref().filter(|_| pressure == Pressure::Disk);
        let is_true = local.pressures.contains(&pressure) || detail.is_some();
        let [reason, message] = if is_true { yes } else { no };
        let message = detail.map_or(message.into(), |detail| format!("{message}: {detail}"));
        build(kind, is_true, reason, message)
    });
    if local.is_shutting_down {
        problems.push("node is shutting down".into());
    }
    let (reason, message) = match problems.as_slice() {
        [] => ("KubeletReady", "kubelet is posting ready status".into()),
        [one] => ("KubeletNotReady", one.clone()),
        many => ("KubeletNotReady", format!("[{}]", many.join(", "))),
    };
    let ready = build("Ready", problems.is_empty(), reason, message);
    let lines = Vec::from_iter(local.problems.iter().map(Problem::to_string));
    let checks = (!lines.is_empty()).then(|| build(NODE_CONDITION, true, "AgentHasProblems", lines.join("\n")));
    pressures.into_iter().chain(checks).chain([ready]).collect()
}
