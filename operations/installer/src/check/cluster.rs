//! Checks that the cluster would admit this machine with its name and settings, without joining.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use machine::service::Service;
use masters::preflight::{join_rejection, lacks_store};
use node::{NameTaken, NodeKey, PreflightFailure};

use super::Options;

const TIMEOUT: Duration = Duration::from_secs(15);

/// `client` has the machine's join token. Returns `None` if the check does not apply, or if the cluster did not respond in time.
pub async fn check(options: &Options, client: Option<Client>) -> Option<Vec<PreflightFailure>> {
    let (role, client) = (&options.role, client?);
    let name = role
        .node_name
        .clone()
        .or_else(|| machine::node_name().ok())?;
    if role.service == Service::AGENT {
        // A user who cannot read the key cannot tell whether the Node is this machine's.
        let key = NodeKey::expected_public(&role.data_dir.join("agent")).ok()?;
        let nodes = Api::<Node>::all(client);
        let found = tokio::time::timeout(TIMEOUT, nodes.get_opt(&name)).await;
        let failure = found.ok()?.ok()?.and_then(|node| taken(&node, &name, &key));
        return Some(Vec::from_iter(failure));
    }
    let master = options
        .master
        .as_ref()
        .filter(|master| lacks_store(master))?;
    let rejection = join_rejection(&client, master, &name, options.peer_address()?);
    let rejection = tokio::time::timeout(TIMEOUT, rejection).await.ok()?;
    Some(Vec::from_iter(rejection.map(|why| {
        PreflightFailure::fatal(
            format!("the cluster would refuse this master: {why}"),
            "correct that, and check again",
        )
    })))
}

fn taken(node: &Node, name: &str, key: &str) -> Option<PreflightFailure> {
    masters::is_node_name_taken(node, key).then(|| PreflightFailure {
        // A Node without a key may be that of a kubelet that has just stopped here. Its name is free once it is no longer Ready.
        is_fatal: NodeKey::of(node).is_some(),
        what: NameTaken(name.to_owned()).to_string(),
        fix: "give another --node-name, or free the name".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_key_of_another_machine_is_an_error() {
        for (owner, ready, is_fatal) in [
            (Some("own"), "True", None),
            (Some("other"), "Unknown", Some(true)),
            (None, "True", Some(false)),
            (None, "Unknown", None),
        ] {
            let annotations = owner.map(|key| json!({"xebec.io/node-key": key}));
            let node = json!({"metadata": {"annotations": annotations},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            let node: Node = serde_json::from_value(node).unwrap();
            let found = taken(&node, "a", "own").map(|failure| failure.is_fatal);
            assert_eq!(found, is_fatal, "{owner:?} {ready}");
        }
    }
}
