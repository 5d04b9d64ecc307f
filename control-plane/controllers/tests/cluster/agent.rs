//! Simulated nodes: they renew their Leases, and every pod that has a node runs at once.
//!
//! A pod whose image is `succeeds` or `fails` ends accordingly. Every other pod becomes ready and keeps running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, DeleteOptions, Patch, RawEvent};
use futures::StreamExt;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use crate::fixture::now;

pub const NODE: &str = "node-1";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Returns a Node as its agent registers it.
pub fn registered_node(name: &str) -> Value {
    let annotations = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
    json!({"metadata": {"name": name, "annotations": annotations}})
}

/// The task that renews each node's Lease, or `None` for a node that is powered off.
type Heartbeats = Arc<Mutex<BTreeMap<String, Option<AbortOnDropHandle<()>>>>>;

pub struct Nodes {
    client: Client,
    heartbeats: Heartbeats,
    _pods: AbortOnDropHandle<()>,
}

impl Nodes {
    pub fn start(client: Client) -> Self {
        let heartbeats = Heartbeats::default();
        let pods = tokio::spawn(run_pods(client.clone(), heartbeats.clone()));
        Self { client, heartbeats, _pods: AbortOnDropHandle::new(pods) }
    }

    /// Registers a node that is Ready.
    pub async fn add(&self, name: &str) {
        let node: Node = serde_json::from_value(registered_node(name)).expect("a node");
        self.client.create(None, &node).await.expect("a node");
        let ready = json!([{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": "",
            "lastHeartbeatTime": "2026-01-01T00:00:00Z", "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
        let status = json!({"conditions": ready, "allocatable": {"cpu": "64", "memory": "256Gi", "pods": "1000"}});
        self.client.patch::<Node>(None, name, "status", &Patch::Merge(json!({"status": status}))).await.expect("ready");
        let heartbeat = tokio::spawn(renew_lease(self.client.clone(), name.to_owned()));
        self.heartbeats.lock().insert(name.to_owned(), Some(AbortOnDropHandle::new(heartbeat)));
    }

    /// From now on the node neither renews its Lease nor starts or stops a pod.
    pub fn power_off(&self, name: &str) {
        self.heartbeats.lock().insert(name.to_owned(), None);
    }
}

async fn renew_lease(client: Client, name: String) {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        let spec = json!({"holderIdentity": name, "renewTime": format!("{:.6}", now())});
        let object =
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name}, "spec": spec});
        let patch = Patch::Apply { manager: "kubelet", object };
        client.patch::<Lease>(Some("kube-node-lease"), &name, "", &patch).await.expect("renewed");
    }
}

async fn run_pods(client: Client, heartbeats: Heartbeats) {
    let is_off = |node: &String| heartbeats.lock().get(node).is_some_and(Option::is_none);
    let mut stream = client.backend().watch("", "pods").expect("a stream");
    let mut next_address = 1;
    while let Some(event) = stream.next().await {
        if let RawEvent::Applied { json } = event {
            let pod: Pod = serde_json::from_slice(&json).expect("a pod");
            if pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_none_or(is_off) {
                continue;
            }
            // A pod that changed or went meanwhile comes again or not at all.
            let _ = advance(&client, &pod, &mut next_address).await;
        }
    }
}

async fn advance(client: &Client, pod: &Pod, next_address: &mut u8) -> Result<(), api_machinery::Status> {
    let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref().unwrap_or_default());
    let spec = pod.spec.clone().unwrap_or_default();
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default();
    if pod.metadata.deletion_timestamp.is_some() {
        let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
        return client.delete::<Pod>(namespace, name, &options).await;
    }
    if phase == "Running" || phase == "Succeeded" || phase == "Failed" {
        return Ok(());
    }
    let image = spec.containers.first().and_then(|c| c.image.as_deref()).unwrap_or_default();
    let (phase, ready) = match image {
        "succeeds" => ("Succeeded", "False"),
        "fails" => ("Failed", "False"),
        _ => ("Running", "True"),
    };
    let address = format!("10.42.0.{next_address}");
    *next_address = next_address.wrapping_add(1).max(1);
    let status = json!({"phase": phase, "podIP": address, "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]});
    client.patch::<Pod>(namespace, name, "status", &Patch::Merge(json!({ "status": status }))).await.map(drop)
}
