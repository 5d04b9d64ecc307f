//! Simulated nodes: they write to the API what an agent would, and run nothing.

mod nodes;
mod pod_status;
mod pods;
mod volumes;

use std::time::Duration;

use api_client::{Client, Informers, Kind};
use api_machinery::{ObjectExt, Status};
use features::Features;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

pub(crate) use pod_status::has_ended;

/// The label that marks a Node as simulated while its value is `true`.
pub(crate) const LABEL: &str = "xebec.io/simulated";

/// Creates `count` simulated Nodes and their StorageClass, unless they exist. Returns the Nodes' names.
pub(crate) async fn create(client: &Client, count: u16) -> Result<Vec<String>, Status> {
    let names: Vec<String> = (1..=count).map(|number| format!("node-{number}")).collect();
    for name in &names {
        ensure::<Node>(client, nodes::new(name)).await?;
    }
    if count > 0 {
        volumes::create_class(client).await?;
    }
    Ok(names)
}

/// Simulates a test cluster's nodes, pods and volumes until the future is dropped. Each pod gets one address from each of `pod_ranges`.
/// `grace_period` is the time without a heartbeat after which a node counts as lost.
pub(crate) async fn run(client: Client, pod_ranges: Vec<IpNet>, features: Features, grace_period: Duration) {
    let informers = Informers::new(client.backend().clone());
    tokio::join!(
        nodes::run(&client, &informers, features, grace_period),
        pods::run(&client, &informers, &pod_ranges),
        volumes::run(&client, &informers)
    );
}

fn is_simulated(node: &Node) -> bool {
    node.metadata.labels.as_ref().and_then(|labels| labels.get(LABEL)).is_some_and(|value| value == "true")
}

fn typed<K: Kind>(object: Value) -> Result<K, Status> {
    K::from_json(object.to_string().as_bytes()).map_err(Status::internal_error)
}

/// Creates an object that has no namespace, unless it exists.
async fn ensure<K: Kind>(client: &Client, object: Value) -> Result<(), Status> {
    let object = typed::<K>(object)?;
    match client.create(None, &object).await {
        Err(status) if !status.is_already_exists() => Err(status),
        _ => Ok(()),
    }
}

fn now() -> String {
    format!("{:.0}", Timestamp::now())
}

/// Returns the condition of type `kind` in `status`, or null.
pub(crate) fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    status.list(&["conditions"]).iter().find(|condition| condition["type"] == kind).unwrap_or(&Value::Null)
}

/// Sets the condition of the type `kind` in `status`. A condition that already has the wanted value is left unchanged.
fn set_condition(status: &mut Value, kind: &str, is_true: bool, reason: Option<&str>, now: &str) {
    let wanted = if is_true { "True" } else { "False" };
    if condition(status, kind)["status"] == wanted {
        return;
    }
    let mut all = status.list(&["conditions"]).to_vec();
    let new = json!({"type": kind, "status": wanted, "reason": reason, "lastTransitionTime": now});
    match all.iter_mut().find(|condition| condition["type"] == kind) {
        Some(old) => *old = new,
        None => all.push(new),
    }
    status["conditions"] = all.into();
}
