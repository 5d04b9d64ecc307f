//! Labels the Node with the runtime handlers that its containerd is configured with. A controller creates RuntimeClasses that select nodes
//! by these labels (ADR 0077).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use node_core::api;
use node_runtime::containerd::Handlers;
use serde_json::json;
use tokio::sync::watch;

const PREFIX: &str = "runtime.xebec.io/";
const RETRY: Duration = Duration::from_secs(10);

/// Keeps the Node's runtime handler labels up to date, until the agent ends.
pub(crate) async fn label_node((client, mut seen, mut handlers): (Client, watch::Receiver<Arc<Node>>, Handlers)) {
    let nodes: Api<Node> = Api::all(client);
    loop {
        let node = Some(seen.borrow_and_update().clone()).filter(|node| node.uid().is_some());
        let names = handlers.borrow_and_update().clone();
        if let Some((node, names)) = node.zip(names) {
            let labels = changes(node.labels(), &names);
            let patch = json!({"metadata": {"uid": node.uid(), "labels": labels}});
            let (name, params) = (node.name_any(), PatchParams::default());
            if !labels.is_empty()
                && let Err(error) = nodes.patch(&name, &params, &Patch::Merge(patch)).await
            {
                let error = api::message(&error);
                tracing::info!(error, "failed to label the Node with its runtime handlers");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        }
        tokio::select! {
            Ok(()) = seen.changed() => {}
            Ok(()) = handlers.changed() => {}
            else => std::future::pending::<()>().await,
        }
    }
}

/// Returns a merge patch for the Node's labels, so that each of the runtime `handlers` has a label. The handler `runc` gets no label, since
/// every node has it. A handler whose name is not valid in a RuntimeClass gets none either.
fn changes(labels: &BTreeMap<String, String>, handlers: &BTreeSet<String>) -> BTreeMap<String, Option<&'static str>> {
    let named = handlers.iter().filter(|h| *h != "runc" && is_dns_label(h));
    let wanted = named.map(|handler| (format!("{PREFIX}{handler}"), Some("true")));
    let present = labels.keys().filter(|key| key.starts_with(PREFIX));
    let mut all: BTreeMap<_, _> = present.map(|key| (key.clone(), None)).collect();
    all.extend(wanted);
    all.retain(|key, value| labels.get(key).map(String::as_str) != *value);
    all
}

fn is_dns_label(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=63).contains(&name.len()) && name.chars().all(is_allowed) && name.trim_matches('-') == name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_labels_are_added_for_new_runtime_handlers_and_removed_for_missing_ones() {
        let labels = json!({"zone": "a", "runtime.xebec.io/crun": "true", "runtime.xebec.io/kata": "true"});
        let labels = serde_json::from_value(labels).expect("labels");
        let handlers = ["runc", "crun", "nvidia", "no name"].map(String::from);
        assert_eq!(
            json!(changes(&labels, &handlers.into())),
            json!({"runtime.xebec.io/kata": null, "runtime.xebec.io/nvidia": "true"})
        );
    }
}
