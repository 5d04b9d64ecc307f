//! Computes the taints that a node should have according to its conditions. It does no I/O.
//!
//! NoSchedule taints follow the conditions at once. NoExecute taints, which evict pods, are held back when most of a zone or all nodes are
//! down, because the fault is then more likely in the network between the nodes and the masters.

use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::health::{condition, ready_status};
use crate::support::{Meta, taints};

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// Keys of the NoSchedule taints that belong to this controller.
const NO_SCHEDULE: [&str; 7] = [
    NOT_READY,
    UNREACHABLE,
    "node.kubernetes.io/memory-pressure",
    "node.kubernetes.io/disk-pressure",
    "node.kubernetes.io/pid-pressure",
    "node.kubernetes.io/network-unavailable",
    "node.kubernetes.io/unschedulable",
];

/// Whether pods may be evicted from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eviction {
    Now,
    Later(Timestamp),
    /// The eviction of this node's pods does not start, because too many other nodes are down.
    Held,
    /// All nodes are down, so no pods are evicted from this node, even if their eviction has already started.
    Stopped,
}

/// Returns the key of the node's region and zone.
///
/// Upstream: `GetZoneKey`.
pub(super) fn zone(node: &Node) -> String {
    let label = |name: &str| {
        let prefixes = ["failure-domain.beta.kubernetes.io", "topology.kubernetes.io"];
        let mut keys = prefixes.iter().map(|prefix| format!("{prefix}/{name}"));
        keys.find_map(|key| node.labels().get(&key).cloned()).unwrap_or_default()
    };
    format!("{}:{}", label("region"), label("zone"))
}

/// Returns whether the node already has the taint that evicts its pods because it is down.
pub(super) fn is_evicting(node: &Node) -> bool {
    taints(node).iter().any(|t| t.effect == "NoExecute" && (t.key == NOT_READY || t.key == UNREACHABLE))
}

fn down_key(node: &Node) -> Option<&'static str> {
    match ready_status(node) {
        Some("False") => Some(NOT_READY),
        Some("Unknown") => Some(UNREACHABLE),
        _ => None,
    }
}

fn wanted_no_schedule(node: &Node) -> Vec<&'static str> {
    let holds = |kind: &str| condition(node, kind).is_some_and(|c| c.status == "True");
    let mut wanted: Vec<&'static str> = down_key(node).into_iter().collect();
    let pressures = ["MemoryPressure", "DiskPressure", "PIDPressure", "NetworkUnavailable"];
    wanted.extend(pressures.iter().zip(&NO_SCHEDULE[2..6]).filter(|(kind, _)| holds(kind)).map(|(_, key)| *key));
    if node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true) {
        wanted.push("node.kubernetes.io/unschedulable");
    }
    wanted
}

/// Returns the node with the taints that it should have, or `None` if it already has them.
pub(super) fn with_taints(node: &Node, eviction: Eviction, now: Timestamp) -> Option<Node> {
    let no_schedule = wanted_no_schedule(node);
    let evicts = is_evicting(node);
    let no_execute = down_key(node).filter(|_| match eviction {
        Eviction::Now => true,
        Eviction::Later(_) | Eviction::Held => evicts,
        Eviction::Stopped => false,
    });
    // A node that has never reported keeps the taint that it was registered with.
    let reported = ready_status(node).is_some();
    let keep = |taint: &Taint| match taint.effect.as_str() {
        "NoSchedule" if taint.key == NOT_READY && !reported => true,
        "NoSchedule" => !NO_SCHEDULE.contains(&taint.key.as_str()) || no_schedule.contains(&taint.key.as_str()),
        "NoExecute" if taint.key == NOT_READY || taint.key == UNREACHABLE => no_execute == Some(taint.key.as_str()),
        _ => true,
    };
    let mut wanted: Vec<Taint> = taints(node).iter().filter(|t| keep(t)).cloned().collect();
    let additions = no_schedule.iter().map(|key| (*key, "NoSchedule")).chain(no_execute.map(|key| (key, "NoExecute")));
    for (key, effect) in additions {
        if !wanted.iter().any(|t| t.key == key && t.effect == effect) {
            wanted.push(Taint { key: key.into(), effect: effect.into(), value: None, time_added: Some(Time(now)) });
        }
    }
    if wanted == taints(node) {
        return None;
    }
    let mut changed = node.clone();
    changed.spec.get_or_insert_default().taints = Some(wanted).filter(|all| !all.is_empty());
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(ready: &str, taints: &[(&str, &str)], more: serde_json::Value) -> Node {
        let taints: Vec<_> = taints.iter().map(|(key, effect)| json!({"key": key, "effect": effect})).collect();
        let mut conditions = vec![json!({"type": "Ready", "status": ready})];
        conditions.extend(more.as_array().into_iter().flatten().cloned());
        let value =
            json!({"metadata": {"name": "n"}, "spec": {"taints": taints}, "status": {"conditions": conditions}});
        serde_json::from_value(value).expect("a node")
    }

    fn check(node: &Node, eviction: Eviction, expect: &str) {
        let changed = with_taints(node, eviction, Timestamp::UNIX_EPOCH).unwrap_or_else(|| node.clone());
        let short = |t: &Taint| format!("{}:{}", t.key.rsplit('/').next().unwrap_or_default(), t.effect);
        assert_eq!(taints(&changed).iter().map(short).collect::<Vec<_>>().join(" "), expect);
    }

    #[test]
    fn node_taints_follow_the_nodes_conditions() {
        check(&node("True", &[], json!([])), Eviction::Now, "");
        check(&node("False", &[], json!([])), Eviction::Now, "not-ready:NoSchedule not-ready:NoExecute");
        check(&node("Unknown", &[], json!([])), Eviction::Held, "unreachable:NoSchedule");
        let was_down = [(NOT_READY, "NoSchedule"), (NOT_READY, "NoExecute"), ("mine", "NoSchedule")];
        check(&node("True", &was_down, json!([])), Eviction::Now, "mine:NoSchedule");
        check(
            &node("Unknown", &was_down, json!([])),
            Eviction::Now,
            "mine:NoSchedule unreachable:NoSchedule unreachable:NoExecute",
        );
        check(&node("False", &was_down, json!([])), Eviction::Stopped, "not-ready:NoSchedule mine:NoSchedule");
        let pressure = json!([{"type": "DiskPressure", "status": "True"}]);
        check(&node("True", &[], pressure), Eviction::Now, "disk-pressure:NoSchedule");
    }
}
