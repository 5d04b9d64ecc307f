//! The workloads of the scheduling benchmark: its nodes, its pods, and the objects that those need.

use clap::ValueEnum;
use serde_json::{Value, json};

pub const PODS: &str = "/api/v1/namespaces/bench/pods";
const HOSTNAME: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";
/// An extended resource, of which the nodes have just enough to give each pod one.
const SLOT: &str = "example.com/slot";
/// The number of applications among which the pods are divided.
pub const APPLICATIONS: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Pods without constraints.
    Plain,
    /// Each application has a Service, so its pods are spread by default.
    Services,
    /// The pods of each application must be spread over three zones.
    Spread,
    /// The pods of each application should be spread over three zones.
    PreferredSpread,
    /// No two pods of an application may share a node.
    AntiAffinity,
    /// No two pods of an application should share a node.
    PreferredAntiAffinity,
    /// The nodes are full, so each pod preempts another.
    Preemption,
    /// Each pod has a claim, for which the scheduler chooses a local volume.
    LocalVolumes,
}

/// The objects to create at one path of the API.
pub struct Collection {
    pub path: &'static str,
    pub objects: Vec<Value>,
}

impl Collection {
    fn new(path: &'static str, count: usize, object: impl Fn(usize) -> Value) -> Self {
        Self { path, objects: (0..count).map(object).collect() }
    }
}

impl Workload {
    /// Returns what must exist before the pods, in the order of creation. Every object has the label `bench`.
    pub fn prerequisites(self, nodes: usize, pods: usize) -> Vec<Collection> {
        match self {
            Self::Services => vec![Collection::new("/api/v1/namespaces/bench/services", APPLICATIONS, service)],
            Self::Preemption => vec![
                Collection::new("/apis/scheduling.k8s.io/v1/priorityclasses", 1, priority_class),
                Collection::new(PODS, pods.next_multiple_of(nodes), |number| victim(number, number % nodes)),
            ],
            Self::LocalVolumes => vec![
                Collection::new("/apis/storage.k8s.io/v1/storageclasses", 1, storage_class),
                Collection::new("/api/v1/persistentvolumes", pods, |number| volume(number, number % nodes)),
                Collection::new("/api/v1/namespaces/bench/persistentvolumeclaims", pods, claim),
            ],
            _ => Vec::new(),
        }
    }

    /// Returns a pod that is to be scheduled. Only these pods have the label `app`.
    pub fn pod(self, number: usize) -> Value {
        let labels = json!({"app": name(number % APPLICATIONS)});
        let selector = json!({"matchLabels": labels});
        let spread =
            |when| json!([{"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": when, "labelSelector": selector}]);
        let term = json!({"topologyKey": HOSTNAME, "labelSelector": selector});
        let mut spec = pod_spec();
        match self {
            Self::Plain | Self::Services => {}
            Self::Spread => spec["topologySpreadConstraints"] = spread("DoNotSchedule"),
            Self::PreferredSpread => spec["topologySpreadConstraints"] = spread("ScheduleAnyway"),
            Self::AntiAffinity => {
                spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = json!([term]);
            }
            Self::PreferredAntiAffinity => {
                let terms = json!([{"weight": 100, "podAffinityTerm": term}]);
                spec["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] = terms;
            }
            Self::Preemption => {
                take_slot(&mut spec);
                spec["priorityClassName"] = name(0).into();
            }
            Self::LocalVolumes => {
                spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name(number)}}]);
            }
        }
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name(number), "labels": labels}, "spec": spec})
    }
}

pub fn node(number: usize, slots: usize) -> Value {
    let resources = json!({"cpu": "64", "memory": "256Gi", "pods": "1000", SLOT: slots.to_string()});
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name(number), "labels": {HOSTNAME: name(number), ZONE: name(number % 3)}},
        "status": {
            "capacity": resources, "allocatable": resources,
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}],
        },
    })
}

pub fn name(number: usize) -> String {
    format!("b{number}")
}

fn metadata(name: String) -> Value {
    json!({"name": name, "labels": {"bench": ""}})
}

fn pod_spec() -> Value {
    json!({
        "automountServiceAccountToken": false,
        // Fake nodes have no agent: whatever taints they get must not matter.
        "tolerations": [{"operator": "Exists"}],
        "containers": [{"name": "c", "image": "none", "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}}],
    })
}

fn take_slot(spec: &mut Value) {
    spec["containers"][0]["resources"]["limits"][SLOT] = "1".into();
}

fn victim(number: usize, node: usize) -> Value {
    let mut spec = pod_spec();
    take_slot(&mut spec);
    spec["nodeName"] = name(node).into();
    // No agent would confirm that it has ended.
    spec["terminationGracePeriodSeconds"] = 0.into();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata(format!("victim-{number}")), "spec": spec})
}

fn priority_class(number: usize) -> Value {
    json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": metadata(name(number)), "value": 1})
}

fn service(number: usize) -> Value {
    let spec = json!({"clusterIP": "None", "selector": {"app": name(number)}});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata(name(number)), "spec": spec})
}

fn storage_class(number: usize) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata(name(number)),
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
    })
}

fn volume(number: usize, node: usize) -> Value {
    let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [name(node)]}]});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata(name(number)),
        "spec": {
            "storageClassName": name(0), "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "local": {"path": "/none"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        },
    })
}

fn claim(number: usize) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata(name(number)),
        "spec": {"storageClassName": name(0), "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}
