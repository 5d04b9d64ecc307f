//! Lists the cluster's nodes for `xebec status`, with the problems that their conditions show.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use comfy_table::{Table, presets::NOTHING};
use corev1_helpers::is_node_ready;
use health::Problem;
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, Client};

use super::Problems;
use crate::credentials::Credential;

pub async fn list(client: &Client) -> Result<Vec<Node>> {
    list_with(client, &ListParams::default()).await
}

/// Lists the Nodes from the master's watch cache, which needs no quorum and may be out of date.
pub async fn list_cached(client: &Client) -> Result<Vec<Node>> {
    list_with(client, &ListParams::default().match_any()).await
}

async fn list_with(client: &Client, parameters: &ListParams) -> Result<Vec<Node>> {
    let nodes = Api::<Node>::all(client.clone()).list(parameters).await;
    Ok(nodes.context("failed to list nodes")?.items)
}

pub fn table(nodes: &[Node]) -> Table {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["NODE", "STATUS", "ADDRESS", "VERSION"]);
    for node in nodes {
        let (name, address, version) = facts(node);
        table.add_row([name, if is_node_ready(node) { "Ready" } else { "NotReady" }, address, version]);
    }
    table
}

pub fn json(node: &Node) -> serde_json::Value {
    let (name, address, version) = facts(node);
    serde_json::json!({"name": name, "ready": is_node_ready(node), "address": address, "version": version})
}

/// Returns the Node's name, address and version.
fn facts(node: &Node) -> (&str, &str, &str) {
    let status = node.status.as_ref();
    let address = status.and_then(|s| s.addresses.as_ref()?.first());
    let info = status.and_then(|s| s.node_info.as_ref());
    (
        node.metadata.name.as_deref().unwrap_or_default(),
        address.map_or("", |address| address.address.as_str()),
        info.map_or("", |info| info.kubelet_version.as_str()),
    )
}

/// Adds the problems that the Nodes' conditions show to `problems`. It skips each node for whose name `reported` returns true. Such a node
/// has reported its problems itself, and that report is more recent than its conditions.
pub(super) fn add_problems(nodes: &[Node], reported: impl Fn(&str) -> bool, problems: &mut Problems) {
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let found = ui::node_problems(&serde_json::json!(node));
        for problem in found.into_iter().filter(|_| !reported(name)) {
            problems.add(&format!("node {name}"), problem);
        }
        // A node that runs renews its certificate, or reports why it cannot.
        if let Some(certificate) = Credential::of_node(node)
            && !is_node_ready(node)
            && certificate.expires_soon(jiff::Timestamp::now())
        {
            let fix = "start the node before that day, or else join it again with a new token";
            let cause = format!("it is valid until {}", certificate.last_day());
            problems.add(&certificate.name, Problem::new("client-certificate", cause, fix));
        }
    }
}

/// Returns a note for each type of condition that another program has set to true. Only that program knows whether this is good or bad.
pub(super) fn notes(nodes: &[Node]) -> Vec<String> {
    let mut by_type: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for node in nodes {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let conditions = node.status.iter().filter_map(|status| status.conditions.as_ref()).flatten();
        for condition in conditions.filter(|one| one.status == "True" && !ui::is_known_node_condition(&one.type_)) {
            by_type.entry(&condition.type_).or_default().push((name, condition.message.as_deref().unwrap_or_default()));
        }
    }
    let notes = by_type.into_iter().map(|(kind, found)| {
        let (name, message) = found[0];
        let others = if found.len() > 1 { format!(" and {} more", found.len() - 1) } else { String::new() };
        format!("The condition {kind:?} is true on the node {name}{others}: {message:?}")
    });
    notes.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn true_conditions_of_other_programs_are_notes_and_no_problems() {
        let conditions = [("Ready", "True"), ("EtcdIsVoter", "True"), ("KernelDeadlock", "False")]
            .map(|(kind, status)| json!({"type": kind, "status": status, "message": "so. Fix: it"}));
        let node = |name| json!({"metadata": {"name": name}, "status": {"conditions": conditions}});
        let nodes: Vec<Node> = serde_json::from_value(json!([node("a"), node("b")])).unwrap();
        assert_eq!(notes(&nodes), [r#"The condition "EtcdIsVoter" is true on the node a and 1 more: "so. Fix: it""#]);
        let mut problems = Problems::default();
        add_problems(&nodes, |_| false, &mut problems);
        assert!(problems.0.is_empty());
    }
}
