//! The status and the Lease of a simulated Node.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use api_client::{Client, Informers, ObjectKey, Patch, WorkQueue};
use api_machinery::{ObjectExt, Status};
use features::Features;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::{LABEL, condition, now, set_condition, typed};
use crate::reconcile::reconcile;

/// The longest interval at which a Node's Lease is renewed, the same as a real node's.
const RENEW_INTERVAL: Duration = Duration::from_secs(8);
/// How often a Node's Lease is renewed, at least, within the grace period after which the Node counts as lost.
const RENEWALS_PER_GRACE_PERIOD: u32 = 4;
/// The first address for simulated Nodes, from the range that RFC 2544 reserves for tests.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
const CAPACITY: [(&str, &str); 4] = [("cpu", "32"), ("memory", "256Gi"), ("ephemeral-storage", "1Ti"), ("pods", "110")];
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

pub(super) fn new(name: &str) -> Value {
    let labels = json!({LABEL: "true", "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": ARCHITECTURE});
    json!({"metadata": {"name": name, "labels": labels}})
}

pub(super) async fn run(client: &Client, informers: &Informers, features: Features, grace_period: Duration) {
    let interval = RENEW_INTERVAL.min(grace_period / RENEWALS_PER_GRACE_PERIOD);
    let (queue, addresses) = (&WorkQueue::new(), &AtomicU32::new(FIRST_ADDRESS.to_bits()));
    let sync = |mut node: Value| async move {
        if node.label(LABEL) != Some("true") {
            return Ok(());
        }
        queue.add_after(ObjectKey::new("", node.name()), interval);
        let status = status(&node, || addresses.fetch_add(1, Ordering::Relaxed).into(), features);
        let renewed = renew_lease(client, &node).await;
        if status != node["status"] {
            node["status"] = status;
            let node = typed::<Node>(node)?;
            client.update_status(&node, &node.status).await?;
        }
        renewed
    };
    reconcile(informers.get::<Node>(), queue.clone(), sync).await;
}

/// Returns the status of a simulated Node, which is Ready. Everything else that a test has written into the status is kept.
fn status(node: &Value, new_address: impl FnOnce() -> Ipv4Addr, features: Features) -> Value {
    let (mut status, now) = (node["status"].clone(), now());
    for (resource, amount) in CAPACITY {
        if status["capacity"][resource].is_null() {
            status["capacity"][resource] = amount.into();
        }
    }
    for (resource, amount) in status.map(&["capacity"]).cloned().unwrap_or_default() {
        if status["allocatable"][&resource].is_null() {
            status["allocatable"][&resource] = amount;
        }
    }
    if status.list(&["addresses"]).is_empty() {
        status["addresses"] =
            json!([{"type": "InternalIP", "address": new_address()}, {"type": "Hostname", "address": node.name()}]);
    }
    if status.text(&["nodeInfo", "kubeletVersion"]).is_empty() {
        status["nodeInfo"] = json!({
            "kubeletVersion": features.version().git_version(), "operatingSystem": "linux", "architecture": ARCHITECTURE, "osImage": "simulated",
        });
    }
    if status["declaredFeatures"].is_null() {
        // Without them, the scheduler and admission would refuse pods and resizes that a real node takes.
        status["declaredFeatures"] = json!(::node::declared_features(features));
    }
    for pressure in ["MemoryPressure", "DiskPressure", "PIDPressure"] {
        if condition(&status, pressure)["status"] != "True" {
            set_condition(&mut status, pressure, false, Some("Simulated"), &now);
        }
    }
    set_condition(&mut status, "Ready", true, Some("KubeletReady"), &now);
    status
}

async fn renew_lease(client: &Client, node: &Value) -> Result<(), Status> {
    let (name, time) = (node.name(), format!("{:.6}", Timestamp::now()));
    let object = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": name, "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid()}]},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": time},
    });
    let patch = Patch::Apply { manager: "kubelet", object };
    client.patch::<Lease>(Some("kube-node-lease"), name, "", &patch).await.map(drop)
}
