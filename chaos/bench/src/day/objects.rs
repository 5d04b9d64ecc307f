//! The objects that the `day` benchmark writes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};
use testbed::Random;

pub const NAMESPACE: &str = "day";
/// The size of a Helm release before Helm's own base64 encoding.
const RELEASE_BYTES: usize = 150_000;

/// An object for server-side apply. It is JSON, which is what client-go sends.
#[derive(Clone)]
pub struct Manifest {
    pub path: String,
    pub body: Bytes,
}

fn manifest(api_version: &str, kind: &str, name: &str, spec: &Value) -> Manifest {
    let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec});
    Manifest {
        path: format!("/apis/{api_version}/namespaces/{NAMESPACE}/{}s/{name}", kind.to_lowercase()),
        body: object.to_string().into(),
    }
}

/// Builds the Secret that stores a Helm release. Random bytes stand in for the compressed release.
pub fn release(number: usize) -> Bytes {
    let mut random = Random::new(0).fork(number as u64);
    let bytes: Vec<u8> = (0..RELEASE_BYTES / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    let secret = json!({
        "metadata": {"name": format!("r{number}"), "labels": {"owner": "helm"}},
        "data": {"release": STANDARD.encode(STANDARD.encode(bytes))},
    });
    secret.to_string().into()
}

pub fn deployment(number: usize) -> Manifest {
    let name = format!("a{number}");
    let container = json!({
        "name": "c", "image": "app:1", "ports": [{"containerPort": 80}], "env": [{"name": "A", "value": "1"}, {"name": "B", "value": "2"}],
        "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}], "readinessProbe": {"httpGet": {"path": "/ready", "port": 80}},
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    let spec = json!({
        "replicas": 0, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": {"volumes": [{"name": "tmp", "emptyDir": {}}], "containers": [container]}},
    });
    manifest("apps/v1", "Deployment", &name, &spec)
}

pub fn certificate(number: usize) -> Manifest {
    let name = format!("c{number}");
    let spec = json!({"secretName": name, "dnsNames": [format!("{name}.example")], "issuerRef": {"name": "ca"}});
    manifest("cert-manager.io/v1", "Certificate", &name, &spec)
}

pub fn lease(number: usize) -> Manifest {
    let spec = json!({"holderIdentity": "a", "renewTime": format!("{:.6}", Timestamp::now())});
    manifest("coordination.k8s.io/v1", "Lease", &format!("l{number}"), &spec)
}
