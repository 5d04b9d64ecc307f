//! The objects that the simulated fleet writes, as JSON.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use serde_json::json;

use super::{PODS_PER_NODE, REPLICAS};

pub const NAMESPACE: &str = "/api/v1/namespaces/fleet";
pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/fleet/deployments";
pub const NEW_IMAGE: &str = r#"[{"op":"replace","path":"/spec/template/spec/containers/0/image","value":"app:2"}]"#;

fn now() -> String {
    format!("{:.0}", Timestamp::now())
}

pub fn named(name: &str) -> String {
    json!({"metadata": {"name": name}}).to_string()
}

pub fn node(name: &str, number: usize) -> String {
    let resources = json!({"cpu": "64", "memory": "256Gi", "pods": PODS_PER_NODE.to_string()});
    json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("z{}", number % 3)}},
        "status": {
            "capacity": resources, "allocatable": resources,
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": now(), "lastTransitionTime": now()}],
        },
    })
    .to_string()
}

pub fn lease(node: &str) -> String {
    let spec =
        json!({"holderIdentity": node, "leaseDurationSeconds": 40, "renewTime": format!("{:.6}", Timestamp::now())});
    json!({"metadata": {"name": node}, "spec": spec}).to_string()
}

pub fn service(name: &str) -> String {
    json!({"metadata": {"name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}}).to_string()
}

pub fn quota() -> String {
    json!({"metadata": {"name": "team"}, "spec": {"hard": {"pods": "1M", "requests.cpu": "1M"}}}).to_string()
}

/// Returns the PodDisruptionBudget and the NetworkPolicy for the Deployment `name`. Each is a pair of the API path of its collection and
/// its JSON.
pub fn guards(name: &str) -> [(&'static str, String); 2] {
    let own = json!({"matchLabels": {"app": name}});
    [
        ("/apis/policy/v1/namespaces/fleet/poddisruptionbudgets", json!({"maxUnavailable": 1, "selector": own})),
        (
            "/apis/networking.k8s.io/v1/namespaces/fleet/networkpolicies",
            json!({"podSelector": own, "ingress": [{"from": [{"podSelector": own}]}]}),
        ),
    ]
    .map(|(path, spec)| (path, json!({"metadata": {"name": name}, "spec": spec}).to_string()))
}

pub fn deployment(name: &str, strict: bool) -> String {
    let container = json!({
        "name": "c", "image": "app:1", "ports": [{"containerPort": 80}], "env": [{"name": "MODE", "value": "production"}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 80}}, "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    let mut template = json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}});
    let own = json!({"matchLabels": {"app": name}});
    if strict {
        template["spec"]["affinity"] = json!({"podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "kubernetes.io/hostname", "labelSelector": own}],
        }});
        template["spec"]["topologySpreadConstraints"] = json!([
            {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": own},
        ]);
    }
    let spec = json!({"replicas": REPLICAS, "selector": own, "template": template});
    json!({"metadata": {"name": name}, "spec": spec}).to_string()
}

/// Returns the status of the fleet's `number`th pod in the phase Running, as JSON.
pub fn running(number: u32) -> String {
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(10, 64, 0, 1).to_bits() + number);
    let now = now();
    let conditions = ["Initialized", "ContainersReady", "Ready"]
        .map(|name| json!({"type": name, "status": "True", "lastTransitionTime": now}));
    let container = json!({
        "name": "c", "image": "app", "imageID": format!("sha256:{:064}", 1), "containerID": format!("containerd://{number:064}"),
        "ready": true, "started": true, "restartCount": 0, "state": {"running": {"startedAt": now}},
    });
    json!({"status": {
        "phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "startTime": now, "conditions": conditions, "containerStatuses": [container],
    }})
    .to_string()
}
