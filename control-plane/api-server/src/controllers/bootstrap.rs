//! The bootstrap objects of every cluster: namespaces, priority classes, the service network and the `kubernetes` Service. Missing ones are
//! created at every start, and again if they are deleted.
//!
//! Upstream: `pkg/controlplane/controller/systemnamespaces`.

use std::sync::Arc;

use api_client::{Backend, Call, ObjectKey, User, Verb, wait_until_missing};
use api_machinery::{ObjectExt, Status};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::handlers::{Core, allocation};

const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Creates the bootstrap objects that are missing.
///
/// # Errors
///
/// Returns the error of the first rejected write.
pub(crate) async fn run(core: &Arc<Core>) -> Result<(), Status> {
    let backend = crate::loopback::Loopback::for_bootstrap(core.clone());
    // Together, so that the store can flush them together; namespaces first, because the others live in them.
    let (namespaces, others): (Vec<_>, Vec<_>) =
        objects(core).into_iter().partition(|(_, object)| object.kind() == "Namespace");
    for wave in [namespaces, others] {
        try_join_all(wave.iter().map(|(path, object)| ensure(&backend, path, object))).await?;
    }
    let endpoints = own_endpoints(core);
    try_join_all(endpoints.iter().map(|(path, object)| ensure(&backend, path, object))).await?;
    Ok(())
}

/// Creates deleted bootstrap objects again. For example, `kubectl delete all --all` deletes the `kubernetes` Service. Never returns.
pub(crate) async fn keep(core: Arc<Core>) {
    let objects = objects(&core);
    let backend = crate::loopback::Loopback::for_bootstrap(core);
    join_all(objects.iter().map(|(path, object)| keep_one(&backend, path, object))).await;
}

async fn keep_one(backend: &impl Backend, path: &str, object: &Value) {
    let group = object.api_version().split_once('/').map_or("", |(group, _)| group);
    let plural = path.rsplit('/').next().unwrap_or_default();
    loop {
        wait_until_missing(backend, group, plural, ObjectKey::new(object.namespace(), object.name())).await;
        if let Err(status) = ensure(backend, path, object).await {
            tracing::warn!(%status, plural, name = object.name(), "failed to create a deleted object again; retrying");
        }
    }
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

async fn ensure(backend: &impl Backend, path: &str, object: &Value) -> Result<(), Status> {
    if exists(backend, &format!("{path}/{}", object.name())).await? {
        return Ok(());
    }
    match write(backend, Verb::Post, path.to_owned(), object).await {
        Err(status) if !status.is_already_exists() => Err(status),
        _ => Ok(()),
    }
}

async fn write(backend: &impl Backend, verb: Verb, path: String, object: &Value) -> Result<(), Status> {
    let body = Bytes::from(object.to_string());
    let call = Call { user: User::api_server(), verb, path, content_type: "application/json", body, fence: None };
    backend.call(call).await.map(drop)
}
