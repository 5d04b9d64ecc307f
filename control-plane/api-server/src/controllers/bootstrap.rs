//! The bootstrap objects of every cluster: namespaces, priority classes, the service network and the `kubernetes` Service. Missing ones are
//! created at every start, and again if they are deleted.
//!
//! Upstream: `pkg/controlplane/controller/systemnamespaces`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Call, ObjectKey, User, Verb, wait_until_missing};
use api_machinery::{ObjectExt, Status};
use bytes::Bytes;
use futures::future::{join_all, select_all};
use health::Check;
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::handlers::{Core, allocation};

const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
const RETRY: Duration = Duration::from_secs(1);
const FIX: &str = "remove the cause, such as another Service that has this address; the write is retried";

/// Creates the bootstrap objects that are missing.
///
/// # Errors
///
/// Fails if the store is unavailable, or if a namespace or this server's endpoints are rejected.
pub(crate) async fn run(core: &Arc<Core>) -> Result<(), Status> {
    let backend = crate::loopback::Loopback::for_bootstrap(core.clone());
    // Namespaces first, because the others live in them.
    let (namespaces, others): (Vec<_>, Vec<_>) =
        objects(core).into_iter().partition(|(_, object)| object.kind() == "Namespace");
    ensure_all(&backend, &namespaces).await?;
    // A rejection is left to `keep`, because its cause can be removed only through the API.
    if let Err(status) = ensure_all(&backend, &others).await
        && is_transient(&status)
    {
        return Err(status);
    }
    ensure_all(&backend, &own_endpoints(core)).await
}

/// Returns whether a request has failed only because the store is unavailable.
pub(crate) fn is_transient(status: &Status) -> bool {
    matches!(status.code, 503 | 504)
}

/// Creates deleted bootstrap objects again, and fails `check` while one is rejected. For example, `kubectl delete all --all` deletes the
/// `kubernetes` Service. Never returns.
pub(crate) async fn keep(core: Arc<Core>, check: Check) {
    let objects = objects(&core);
    let backend = crate::loopback::Loopback::for_bootstrap(core);
    loop {
        select_all(objects.iter().map(|(path, object)| Box::pin(until_missing(&backend, path, object)))).await;
        while let Err(status) = ensure_all(&backend, &objects).await {
            if !is_transient(&status) {
                check.fail_with_fix(status, FIX);
            }
            tokio::time::sleep(RETRY).await;
        }
        check.pass();
    }
}

async fn until_missing(backend: &impl Backend, path: &str, object: &Value) {
    let group = object.api_version().split_once('/').map_or("", |(group, _)| group);
    let plural = path.rsplit('/').next().unwrap_or_default();
    wait_until_missing(backend, group, plural, ObjectKey::new(object.namespace(), object.name())).await;
}

/// Returns the initial endpoints of the `kubernetes` Service, which point to this API server. Afterwards the leader keeps the endpoints up
/// to date, and adds the API servers that join later.
fn own_endpoints(core: &Core) -> Vec<(&'static str, Value)> {
    let address = core.settings.advertise_address;
    if address.ip().is_loopback() || address.ip().is_unspecified() {
        // Endpoints may not be such an address: only this machine could use it.
        tracing::warn!(%address, "the advertise address cannot be an endpoint of the kubernetes Service");
        return Vec::new();
    }
    let port = json!({"name": "https", "port": address.port(), "protocol": "TCP"});
    let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
    vec![
        (
            "/api/v1/namespaces/default/endpoints",
            json!({
                "apiVersion": "v1", "kind": "Endpoints",
                "metadata": {
                    "name": "kubernetes", "namespace": "default",
                    "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
                },
                "subsets": [{"addresses": [{"ip": address.ip().to_string()}], "ports": [port]}],
            }),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {
                    "name": "kubernetes", "namespace": "default",
                    "labels": {"kubernetes.io/service-name": "kubernetes"},
                },
                "addressType": family,
                "endpoints": [{"addresses": [address.ip().to_string()], "conditions": {"ready": true}}],
                "ports": [port],
            }),
        ),
    ]
}

/// Returns whether the object at `path` exists. Checking this before a create is worthwhile, because a read costs the store less than a
/// create that fails.
async fn exists(backend: &impl Backend, path: &str) -> Result<bool, Status> {
    match write(backend, Verb::Get, path.to_owned(), &Value::Null).await {
        Ok(()) => Ok(true),
        Err(status) if status.is_not_found() => Ok(false),
        Err(status) => Err(status),
    }
}

fn objects(core: &Core) -> Vec<(&'static str, Value)> {
    let mut objects = Vec::new();
    for name in NAMESPACES {
        objects
            .push(("/api/v1/namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})));
    }
    for (name, value, about) in [
        (
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
        (
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
    ] {
        objects.push((
            "/apis/scheduling.k8s.io/v1/priorityclasses",
            json!({
                "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
                "value": value, "description": about,
            }),
        ));
    }
    let (network, length) = core.settings.service_cidr;
    // The settings may name any address of the range, the object only the first.
    let range = IpNet::new(network, length).ok();
    let range = range.map(|range| range.trunc().to_string());
    objects.push((
        "/apis/networking.k8s.io/v1/servicecidrs",
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "kubernetes"},
            "spec": {"cidrs": range.as_slice()},
        }),
    ));
    objects.push(("/api/v1/namespaces/default/services", json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "type": "ClusterIP", "clusterIP": allocation::first_address(core).to_string(),
            "ports": [{
                "name": "https", "port": 443, "protocol": "TCP", "targetPort": core.settings.advertise_address.port(),
            }],
        },
    })));
    objects
}

/// Creates the missing `objects` together, so that the store can flush them together. One that is rejected does not hold up the others.
async fn ensure_all(backend: &impl Backend, objects: &[(&'static str, Value)]) -> Result<(), Status> {
    join_all(objects.iter().map(|(path, object)| ensure(backend, path, object))).await.into_iter().collect()
}

async fn ensure(backend: &impl Backend, path: &str, object: &Value) -> Result<(), Status> {
    let object_path = format!("{path}/{}", object.name());
    if exists(backend, &object_path).await? {
        return Ok(());
    }
    let created = write(backend, Verb::Post, path.to_owned(), object).await;
    // Another master may have been faster. For the Service, the error then says that its address is taken.
    if created.is_err() && exists(backend, &object_path).await? {
        return Ok(());
    }
    created
}

async fn write(backend: &impl Backend, verb: Verb, path: String, object: &Value) -> Result<(), Status> {
    let body = Bytes::from(object.to_string());
    let call = Call { user: User::api_server(), verb, path, content_type: "application/json", body, fence: None };
    backend.call(call).await.map(drop)
}
