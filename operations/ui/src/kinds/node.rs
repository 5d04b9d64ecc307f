//! Builds the table row of a Node for the web page, with the problems that the Node's conditions show.

use api_machinery::ObjectExt;
use health::{NODE_CONDITION, Problem};
use serde_json::Value;

use super::{condition, quantity};
use crate::row::{Level, Row};

/// Kubernetes' own Node conditions that indicate a problem when their status is `True`, each with advice on how to fix it.
const BAD_WHEN_TRUE: [(&str, &str); 4] = [
    ("DiskPressure", "free space on the disk of its data directory, or repair it if it takes no writes"),
    ("MemoryPressure", "move pods to other nodes, or limit their memory"),
    ("PIDPressure", "find the pod that starts too many processes"),
    ("NetworkUnavailable", "run `xebec status` on it"),
];
/// The only condition in which an agent before 0.6 reports a failing check while it is Ready.
const DEGRADED: (&str, &str) =
    ("PodNetworkDegraded", "check the firewalls between the nodes, and run `xebec status` on this one");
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
    row.why(Vec::from_iter(problems.iter().map(Problem::to_string)).join("\n"))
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

/// Returns whether [`problems`] takes the Node condition of this type into account.
pub fn is_known_condition(kind: &str) -> bool {
    ["Ready", NODE_CONDITION, DEGRADED.0].contains(&kind) || BAD_WHEN_TRUE.iter().any(|(known, _)| *known == kind)
}

/// Returns the problems that the Node's conditions show.
pub fn problems(node: &Value) -> Vec<Problem> {
    let problem = |kind: &str, message: &str, fix: &str| {
        let cause = if message.is_empty() { "the condition has no message" } else { message.trim_end_matches('.') };
        Problem::decode(message).unwrap_or_else(|| Problem::new(kind, cause, fix))
    };
    let mut problems = failing_checks(node);
    let degraded = problems.is_empty().then_some(DEGRADED);
    let ready = |status: &str| condition(node, "Ready", status);
    if ready("True").is_none() {
        let message = ready("False").or(ready("Unknown")).unwrap_or("it has reported no status");
        // The message repeats the checks that a Ready node must pass.
        if !problems.iter().any(|known| message.contains(&known.to_string())) {
            problems.push(problem("NotReady", message, NOT_READY_FIX));
        }
    }
    for (kind, fix) in BAD_WHEN_TRUE.into_iter().chain(degraded) {
        if let Some(message) = condition(node, kind, "True") {
            let with_own_fix = Problem::decode(&format!("{kind}: {message}"));
            problems.push(with_own_fix.unwrap_or_else(|| problem(kind, message, fix)));
        }
    }
    problems
}

/// Returns the problems that the agent has published with its last status. Those of a silent agent are outdated, and so are those that an
/// older agent or a kubelet has left on the Node.
fn failing_checks(node: &Value) -> Vec<Problem> {
    let find = |kind: &str| node.list(&["status", "conditions"]).iter().find(|one| one["type"] == kind);
    let current = find(NODE_CONDITION).zip(find("Ready")).filter(|(checks, ready)| {
        ready["status"] != "Unknown" && checks["lastHeartbeatTime"] == ready["lastHeartbeatTime"]
    });
    current.map_or("", |(checks, _)| checks.text(&["message"])).lines().filter_map(Problem::decode).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const READY: (&str, &str, &str) = ("Ready", "True", "all is well");
    const DNS: &str = "dns: down. Fix: wait";

    fn node(conditions: &[(&str, &str, &str)]) -> Value {
        let json = |(kind, status, message): &_| json!({"type": kind, "status": status, "message": message});
        json!({"status": {"conditions": Vec::from_iter(conditions.iter().map(json))}})
    }

    fn of(conditions: &[(&str, &str, &str)]) -> Vec<String> {
        problems(&node(conditions)).iter().map(Problem::to_string).collect()
    }

    #[test]
    fn web_ui_shows_every_node_problem_with_a_cause_and_a_fix() {
        assert_eq!(of(&[READY, ("DiskPressure", "False", "enough")]), [""; 0]);
        assert_eq!(of(&[("Ready", "False", DNS)]), [DNS]);
        assert_eq!(of(&[("Ready", "Unknown", "Silent.")]), [format!("NotReady: Silent. Fix: {NOT_READY_FIX}")]);
        assert!(of(&[])[0].starts_with("NotReady: it has reported no status. Fix: "));
        assert!(of(&[READY, ("DiskPressure", "True", "full")])[0].starts_with("DiskPressure: full. Fix: "));
        let degraded = of(&[READY, ("PodNetworkDegraded", "True", "node n2 does not answer")]);
        assert!(degraded[0].starts_with("PodNetworkDegraded: node n2 does not answer. Fix: "));
        let with_fix = of(&[READY, ("PodNetworkDegraded", "True", "node n2 is silent. Fix: open the port")]);
        assert_eq!(with_fix, ["PodNetworkDegraded: node n2 is silent. Fix: open the port"]);
    }

    #[test]
    fn any_check_that_the_agent_has_published_is_shown_once_while_it_is_current() {
        let lines = [DNS, "a-new-check: broken. Fix: repair it"];
        let message = lines.join("\n");
        let checks = (NODE_CONDITION, "True", message.as_str());
        assert_eq!(of(&[READY, checks]), lines);
        assert_eq!(of(&[("Ready", "False", DNS), checks]), lines);
        assert_eq!(of(&[("Ready", "Unknown", "Silent"), checks]).len(), 1);
        let mut rolled_back = node(&[READY, checks]);
        rolled_back["status"]["conditions"][0]["lastHeartbeatTime"] = json!("2027-01-01T00:00:00Z");
        assert_eq!(problems(&rolled_back), []);
    }
}
