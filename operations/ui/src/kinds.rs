//! The kinds that the web UI shows, and the conversion of an object of each kind to a table row. It does no I/O.

mod event;
mod network;
mod node;
mod pod;
mod workload;

use api_machinery::{ObjectExt, Quantity};
use serde_json::Value;

use crate::row::{Level, Row, key};

pub use node::{is_known_condition as is_known_node_condition, problems as node_problems};
pub use pod::{RECOVERY_SECONDS, usage as pod_usage};

pub struct Kind {
    pub name: &'static str,
    pub api_version: &'static str,
    pub plural: &'static str,
    pub is_namespaced: bool,
    /// The label selector of the objects that are read.
    pub selector: &'static str,
    describe: fn(Row, &Value) -> Row,
}

const fn kind(
    name: &'static str,
    api_version: &'static str,
    plural: &'static str,
    describe: fn(Row, &Value) -> Row,
) -> Kind {
    Kind { name, api_version, plural, is_namespaced: true, selector: "", describe }
}

pub static WORKLOADS: [Kind; 7] = [
    kind("Deployment", "apps/v1", "deployments", workload::replicated),
    kind("StatefulSet", "apps/v1", "statefulsets", workload::replicated),
    kind("DaemonSet", "apps/v1", "daemonsets", workload::replicated),
    // A Deployment answers for its ReplicaSets, of which it keeps ten.
    Kind { selector: "!pod-template-hash", ..kind("ReplicaSet", "apps/v1", "replicasets", workload::replicated) },
    kind("ReplicationController", "v1", "replicationcontrollers", workload::replicated),
    kind("Job", "batch/v1", "jobs", workload::job),
    kind("CronJob", "batch/v1", "cronjobs", workload::cron_job),
];
/// The kinds whose objects can explain why a workload fails.
pub static CAUSES: [Kind; 5] = [
    kind("Pod", "v1", "pods", pod::describe),
    kind("Event", "v1", "events", event::describe),
    kind("PersistentVolumeClaim", "v1", "persistentvolumeclaims", volume),
    kind("Node", "v1", "nodes", node::describe).cluster_scoped(),
    kind("StorageClass", "storage.k8s.io/v1", "storageclasses", storage_class).cluster_scoped(),
];
pub static NETWORK: [Kind; 3] = [
    kind("Service", "v1", "services", network::service),
    kind("EndpointSlice", "discovery.k8s.io/v1", "endpointslices", network::endpoint_slice),
    kind("Ingress", "networking.k8s.io/v1", "ingresses", network::ingress),
];
/// The NetworkPolicy kind. It is shown only in the diagnostic report, and is not among the kinds that the UI watches.
pub static POLICIES: Kind = kind("NetworkPolicy", "networking.k8s.io/v1", "networkpolicies", network::policy);
/// The Namespace kind, which only `xebec status` reads.
pub static NAMESPACES: Kind = kind("Namespace", "v1", "namespaces", namespace).cluster_scoped();
static VOLUMES: Kind = kind("PersistentVolume", "v1", "persistentvolumes", volume).cluster_scoped();
/// The NodeMetrics kind, which cannot be watched.
pub static NODE_METRICS: Kind = kind("NodeMetrics", "metrics.k8s.io/v1beta1", "nodes", node::usage).cluster_scoped();

pub fn watched() -> impl Iterator<Item = &'static Kind> {
    WORKLOADS.iter().chain(&CAUSES).chain(&NETWORK).chain([&VOLUMES])
}

pub fn is_workload(row: &Row) -> bool {
    WORKLOADS.iter().any(|kind| kind.name == row.kind)
}

impl Kind {
    const fn cluster_scoped(self) -> Self {
        Self { is_namespaced: false, ..self }
    }

    pub fn row(&self, object: &Value) -> Row {
        let row = Row {
            namespace: object.namespace().to_owned(),
            owner: owner(object),
            ..Row::new(self.name, object.name())
        };
        (self.describe)(row.with("created", object.creation_timestamp()).with("uid", object.uid()), object)
    }
}

/// Returns the row key of the object's controller. If the controller is a ReplicaSet of a Deployment, returns the Deployment's key.
fn owner(object: &Value) -> String {
    let Some(owner) = object.owner_references().iter().find(|owner| owner.flag(&["controller"])) else {
        return String::new();
    };
    let name = owner.text(&["name"]);
    let deployment = object.label("pod-template-hash").and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-'));
    match (owner.kind(), deployment) {
        ("ReplicaSet", Some(name)) => key("Deployment", object.namespace(), name),
        (kind, _) => key(kind, object.namespace(), name),
    }
}

/// Returns the message of the condition `name` if the condition has the given `status`.
fn condition<'a>(object: &'a Value, name: &str, status: &str) -> Option<&'a str> {
    let mut conditions = object.list(&["status", "conditions"]).iter();
    Some(conditions.find(|one| one["type"] == name && one["status"] == status)?.text(&["message"]))
}

fn quantity(value: &Value) -> Option<f64> {
    Some(Quantity::parse(value.as_str()?).ok()?.approximate())
}

/// Fills in the row of a Namespace. Its conditions say what its deletion waits for.
fn namespace(row: Row, namespace: &Value) -> Row {
    let obstacles = namespace.list(&["status", "conditions"]).iter().filter(|condition| condition["status"] == "True");
    let obstacles = Vec::from_iter(obstacles.map(|condition| condition.text(&["message"])));
    if namespace.is_being_deleted() && !obstacles.is_empty() {
        row.status(Level::Warning, "Terminating").why(format!("its deletion waits. {}", obstacles.join(". ")))
    } else {
        row
    }
}

fn storage_class(row: Row, class: &Value) -> Row {
    row.with("binding", class.text(&["volumeBindingMode"]))
}

/// Fills in the row of a PersistentVolumeClaim or a PersistentVolume.
fn volume(row: Row, volume: &Value) -> Row {
    let (spec, status) = (&volume["spec"], &volume["status"]);
    let (level, phase) = match status.text(&["phase"]) {
        _ if volume.is_being_deleted() => (Level::Warning, "Terminating"),
        phase @ "Bound" => (Level::Ok, phase),
        phase @ ("Lost" | "Failed") => (Level::Error, phase),
        phase @ "Pending" => (Level::Warning, phase),
        phase => (Level::Idle, phase),
    };
    let sizes = [&status["capacity"], &spec["capacity"], &spec["resources"]["requests"]];
    row.status(level, phase)
        .why(status.text(&["message"]))
        .with("bytes", sizes.into_iter().find_map(|size| quantity(&size["storage"])))
        .with("class", spec.text(&["storageClassName"]))
        .with("volume", spec.text(&["volumeName"]))
}
