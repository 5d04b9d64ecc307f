//! Builds the table row of a Node for the web page, with the problems that the Node's conditions show.

use api_machinery::ObjectExt;
use serde_json::Value;

use super::{condition, quantity};
use crate::row::{Level, Row};

/// The Node conditions that indicate a problem when their status is `True`, each with advice on how to fix it.
const BAD_WHEN_TRUE: [(&str, &str); 5] = [
    ("DiskPressure", "free space on the disk of its data directory"),
    ("MemoryPressure", "move pods to other nodes, or limit their memory"),
    ("PIDPressure", "find the pod that starts too many processes"),
    ("NetworkUnavailable", "run `xebec status` on it"),
    ("PodNetworkDegraded", "check the firewalls between the nodes, and run `xebec status` on this one"),
];
const NOT_READY_FIX: &str = "check that the machine is up and reaches a master, and run `xebec status` on it";

pub fn describe(row: Row, node: &Value) -> Row {
    let (problems, status) = (problems(node), &node["status"]);
    let row = match condition(node, "Ready", "True") {
        None => row.status(Level::Error, "NotReady"),
        Some(_) if !problems.is_empty() => row.status(Level::Warning, "Ready"),
        Some(_) if node.flag(&["spec", "unschedulable"]) => row.status(Level::Idle, "Cordoned"),
        Some(_) => row.status(Level::Ok, "Ready"),
    };
    let info = |field: &str| status.text(&["nodeInfo", field]);
    row.why(problems.join("; "))
        .with("address", status["addresses"][0].text(&["address"]))
        .with("version", info("kubeletVersion"))
        .with("system", info("osImage"))
        .with("kernel", info("kernelVersion"))
        .with("runtime", info("containerRuntimeVersion"))
        .with("cpu", quantity(&status["allocatable"]["cpu"]))
        .with("memory", quantity(&status["allocatable"]["memory"]))
}

pub fn usage(row: Row, metrics: &Value) -> Row {
    Row::new(row.kind, row.name)
        .with("cpuUsed", quantity(&metrics["usage"]["cpu"]))
        .with("memoryUsed", quantity(&metrics["usage"]["memory"]))
}

/// Returns the node's problems as lines of the form `check: cause. Fix: …`.
pub fn problems(node: &Value) -> Vec<String> {
    let with_fix = |kind: &str, message: &str, fix: &str| {
        if message.contains("Fix: ") {
            // An agent's checks, which name themselves.
            message.to_owned()
        } else if message.is_empty() {
            format!("{kind}. Fix: {fix}")
        } else {
            format!("{kind}: {}. Fix: {fix}", message.trim_end_matches('.'))
        }
    };
    let ready = |status: &str| condition(node, "Ready", status);
    let trouble = match ready("True") {
        Some(message) => message.contains("Fix: ").then_some(message),
        None => ready("False").or(ready("Unknown")).or(Some("it has reported no status")),
    };
    let trouble = trouble.map(|message| with_fix("NotReady", message, NOT_READY_FIX));
    let others =
        BAD_WHEN_TRUE.iter().filter_map(|(kind, fix)| Some(with_fix(kind, condition(node, kind, "True")?, fix)));
    trouble.into_iter().chain(others).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn web_ui_shows_every_node_problem_with_a_cause_and_a_fix() {
        let of = |conditions: &[(&str, &str, &str)]| {
            let json = |(kind, status, message): &_| json!({"type": kind, "status": status, "message": message});
            let conditions: Vec<_> = conditions.iter().map(json).collect();
            problems(&json!({"status": {"conditions": conditions}}))
        };
        let (ready, dns) = (("Ready", "True", "all is well"), "dns: down. Fix: wait");
        assert_eq!(of(&[ready, ("DiskPressure", "False", "enough")]), [""; 0]);
        assert_eq!(of(&[("Ready", "False", dns)]), [dns]);
        assert_eq!(of(&[("Ready", "True", dns)]), [dns]);
        assert_eq!(of(&[("Ready", "Unknown", "Silent.")]), [format!("NotReady: Silent. Fix: {NOT_READY_FIX}")]);
        assert!(of(&[])[0].starts_with("NotReady: it has reported no status. Fix: "));
        assert!(of(&[ready, ("DiskPressure", "True", "full")])[0].starts_with("DiskPressure: full. Fix: "));
        let degraded = of(&[ready, ("PodNetworkDegraded", "True", "node n2 does not answer")]);
        assert!(degraded[0].starts_with("PodNetworkDegraded: node n2 does not answer. Fix: "));
    }
}
