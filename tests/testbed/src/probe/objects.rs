//! The objects of the probe: a Deployment that it rolls out again and again, and a DaemonSet with a Service, whose pods stay.

use serde_json::{Value, json};

/// The namespace of all objects of the probe.
pub const NAMESPACE: &str = "probe";
/// The name of the DaemonSet and of its Service.
pub const PEERS: &str = "probe-peers";
const ROLLOUT: &str = "rollout";
/// The file fills several packets, so that a wrong MTU shows.
const SERVE: &str = "head -c 16384 /dev/zero >/var/www/large; exec serve";

/// The nodes that the probe uses.
pub enum Nodes {
    /// Nodes with the example's image. New pods start on those without a taint, and connections also begin at those that are tolerated.
    Real { tolerations: Vec<Value> },
    /// Node objects that have this label and no agent. A pod is only created and bound.
    Fake { label: &'static str },
}

impl Nodes {
    /// Returns the last condition that a pod gets on such a node.
    pub(super) fn last_condition(&self) -> &'static str {
        match self {
            Self::Real { .. } => "Ready",
            Self::Fake { .. } => "PodScheduled",
        }
    }
}

/// Returns a List of all objects. The Deployment's pod has the label `revision`.
pub fn all(nodes: &Nodes, revision: &str) -> Value {
    let mut items = vec![json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})];
    let mut deployment = workload("Deployment", ROLLOUT);
    deployment["spec"]["revisionHistoryLimit"] = 0.into();
    deployment["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 1}});
    deployment["spec"]["template"]["metadata"]["labels"]["revision"] = revision.into();
    let pod = &mut deployment["spec"]["template"]["spec"];
    match nodes {
        Nodes::Real { tolerations } => {
            // A cordon is the owner's wish, and no fault.
            pod["tolerations"] = json!([{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}]);
            let mut peers = workload("DaemonSet", PEERS);
            peers["spec"]["template"]["spec"]["tolerations"] = json!(tolerations);
            items.push(peers);
            items.push(json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": PEERS},
                "spec": {"selector": {"app": PEERS}, "ports": [{"port": 8080}]},
            }));
        }
        Nodes::Fake { label } => {
            pod["nodeSelector"] = json!({*label: ""});
            pod["tolerations"] = json!([{"operator": "Exists"}]);
            // No agent confirms a deletion.
            pod["terminationGracePeriodSeconds"] = 0.into();
        }
    }
    items.push(deployment);
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

fn workload(kind: &str, name: &str) -> Value {
    let container = json!({
        "name": "server", "image": "xebec-example:1", "command": ["sh", "-c", SERVE],
        "resources": {"requests": {"cpu": "20m"}},
    });
    let pod =
        json!({"automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}},
    })
}
