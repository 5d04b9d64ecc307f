//! The nodes, and the problems that their conditions show.

use anyhow::{Context, Result};
use comfy_table::{Table, presets::NOTHING};
use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kube::api::ListParams;
use kube::{Api, Client};

use super::Problems;

/// Conditions that are a problem when they are true, each with its fix.
const BAD_WHEN_TRUE: [(&str, &str); 4] = [
    (
        "DiskPressure",
        "free space on the disk of its data directory",
    ),
    (
        "MemoryPressure",
        "move pods to other nodes, or limit their memory",
    ),
    ("PIDPressure", "find the pod that starts too many processes"),
    ("NetworkUnavailable", "run `xebec status` on it"),
];
const NOT_READY_FIX: &str =
    "check that the machine is up and reaches a master, and run `xebec status` on it";

pub async fn list(client: &Client) -> Result<Vec<Node>> {
    list_with(client, &ListParams::default()).await
}

/// From the master's watch cache, which needs no quorum and may be out of date.
pub async fn list_cached(client: &Client) -> Result<Vec<Node>> {
    list_with(client, &ListParams::default().match_any()).await
}

async fn list_with(client: &Client, parameters: &ListParams) -> Result<Vec<Node>> {
    let nodes = Api::<Node>::all(client.clone()).list(parameters).await;
    Ok(nodes.context("failed to list nodes")?.items)
}

fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == kind)
}

pub fn is_ready(node: &Node) -> bool {
    condition(node, "Ready").is_some_and(|ready| ready.status == "True")
}

pub fn table(nodes: &[Node]) -> Table {
    let mut table = Table::new();
    table
        .load_preset(NOTHING)
        .set_header(["NODE", "STATUS", "ADDRESS", "VERSION"]);
    for node in nodes {
        let status = node.status.as_ref();
        let address = status.and_then(|s| s.addresses.as_ref()?.first());
        let info = status.and_then(|s| s.node_info.as_ref());
        table.add_row([
            node.metadata.name.as_deref().unwrap_or_default(),
            if is_ready(node) { "Ready" } else { "NotReady" },
            address.map_or("", |address| address.address.as_str()),
            info.map_or("", |info| info.kubelet_version.as_str()),
        ]);
    }
    table
}

/// Leaves out a node that has `reported` its problems itself: that is fresher than its conditions.
pub(super) fn add_problems(
    nodes: &[Node],
    reported: impl Fn(&str) -> bool,
    problems: &mut Problems,
) {
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        for problem in problems_of(node).into_iter().filter(|_| !reported(name)) {
            problems.add(&format!("node {name}"), problem);
        }
    }
}

fn problems_of(node: &Node) -> Vec<String> {
    let message = |kind: &str| condition(node, kind).and_then(|c| c.message.as_deref());
    let with_fix = |kind: &str, message: &str, fix: &str| match message.contains("Fix: ") {
        // An agent's checks, which name themselves.
        true => message.to_owned(),
        false => format!("{kind}: {}. Fix: {fix}", message.trim_end_matches('.')),
    };
    let ready = message("Ready").unwrap_or("it has reported no status");
    let mut problems = Vec::new();
    if !is_ready(node) || ready.contains("Fix: ") {
        problems.push(with_fix("NotReady", ready, NOT_READY_FIX));
    }
    for (kind, fix) in BAD_WHEN_TRUE {
        if condition(node, kind).is_some_and(|c| c.status == "True") {
            problems.push(with_fix(kind, message(kind).unwrap_or("true"), fix));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_problem_has_a_cause_and_a_fix() {
        let of = |conditions: &[(&str, &str, &str)]| {
            let json = |(kind, status, message): &_| json!({"type": kind, "status": status, "message": message});
            let conditions: Vec<_> = conditions.iter().map(json).collect();
            problems_of(
                &serde_json::from_value(json!({"status": {"conditions": conditions}})).unwrap(),
            )
        };
        let (ready, dns) = (("Ready", "True", "all is well"), "dns: down. Fix: wait");
        assert_eq!(of(&[ready, ("DiskPressure", "False", "enough")]), [""; 0]);
        assert_eq!(of(&[("Ready", "False", dns)]), [dns]);
        assert_eq!(of(&[("Ready", "True", dns)]), [dns]);
        assert_eq!(
            of(&[("Ready", "Unknown", "Silent.")]),
            [format!("NotReady: Silent. Fix: {NOT_READY_FIX}")]
        );
        assert!(of(&[])[0].starts_with("NotReady: it has reported no status. Fix: "));
        assert!(
            of(&[ready, ("DiskPressure", "True", "full")])[0]
                .starts_with("DiskPressure: full. Fix: ")
        );
    }
}
