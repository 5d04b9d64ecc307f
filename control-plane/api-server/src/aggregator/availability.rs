//! Maintains the `Available` condition of APIServices, with upstream's reasons and messages. The leader checks the aggregated servers and
//! writes the condition, and all servers rely on the stored condition.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/controllers/status`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{AdminKind, Backend, Client, Verb};
use api_machinery::{ObjectExt, Status, Timestamp, format_time, go_quote};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join_all, select_ok};
use http::Request;
use http::header::{HOST, HeaderValue};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::error::RemoteError;
use super::remote::{Remote, Transport, aggregator_user};
use super::{Aggregator, CHANGES_AT_ONCE, GROUP, PLURAL, Priority, identity, registration};
use crate::endpoints::body::RequestBody;
use crate::proxy::{Reply, exchange, outgoing_body};
use crate::registry::conditions;

/// The interval at which each aggregated server is checked again if nothing has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The delay before an aggregated server that did not respond is checked again.
const RETRY: Duration = Duration::from_secs(2);
/// The pause after each round of APIService availability checks. It lets the next round handle many changes at once, because changes come
/// in bursts when a Deployment is rolled out.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the first attempt to check an aggregated server's availability may take before further attempts start in parallel.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of each additional attempt of an availability check. These attempts start in parallel if the first one is slow.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of additional requests that an APIService's availability check sends if the first one fails or is slow. Each may reach a
/// different pod of the Service.
const FURTHER_ATTEMPTS: usize = 4;

/// The `reason` in an APIService's `Available` condition when its aggregated server does not respond.
const FAILED_DISCOVERY_CHECK: &str = "FailedDiscoveryCheck";

/// Checks the servers behind APIServices.
#[derive(Clone)]
pub struct Availability(Arc<Aggregator>);

/// The content of an APIService's `Available` condition.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Condition {
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Condition {
    fn failed(reason: &'static str, message: String) -> Self {
        Self { status: "False", reason, message }
    }
}

/// For each APIService, by name, the objects on which its last availability check was based: its spec, its Service and that Service's
/// EndpointSlices.
type CheckedInputs = HashMap<String, Vec<Arc<Value>>>;

impl Availability {
    pub(crate) fn new(aggregator: Arc<Aggregator>) -> Self {
        Self(aggregator)
    }

    /// Keeps the `Available` condition of every APIService up to date, and an APIService registered for each group of custom resources.
    /// Runs until it is dropped.
    pub async fn keep(self, backend: Arc<dyn Backend>, client: Client) {
        let watched = [(GROUP, PLURAL), ("", "services"), ("discovery.k8s.io", "endpointslices")];
        let mut streams = Vec::new();
        for (group, plural) in watched {
            match backend.watch(group, plural) {
                Ok(stream) => streams.push(stream),
                Err(status) => {
                    return tracing::error!(%status, "failed to watch {plural} for the APIService availability controller");
                }
            }
        }
        let mut changes = futures::stream::select_all(streams).ready_chunks(CHANGES_AT_ONCE);
        let mut crds = self.0.registry.changes();
        let mut all = tokio::time::interval(CHECK_INTERVAL);
        let mut checked = CheckedInputs::new();
        let mut is_done = true;
        loop {
            tokio::select! {
                changed = changes.next() => if changed.is_none() { return },
                // The sender lives as long as the server.
                _ = crds.changed() => {}
                _ = all.tick() => checked.clear(),
                () = tokio::time::sleep(RETRY), if !is_done => {}
            }
            is_done = self.register(&client).await & self.check_all(&client, &mut checked).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Registers the APIServices for CRDs, and returns whether all writes succeeded.
    async fn register(&self, client: &Client) -> bool {
        let desired = registration::desired(&self.0.registry.snapshot().crds);
        let existing = self.0.reader.list(AdminKind::API_SERVICES, None);
        let registered = registration::register(client, &desired, &existing).await;
        if let Err(status) = &registered {
            tracing::warn!(%status, "failed to register APIServices for CRDs");
        }
        registered.is_ok()
    }

    /// Checks the availability of each APIService whose spec, Service or EndpointSlices have changed since they were recorded in `checked`.
    /// Returns true if no check needs an early retry.
    async fn check_all(&self, client: &Client, checked: &mut CheckedInputs) -> bool {
        let services = self.0.reader.list(AdminKind::API_SERVICES, None);
        checked.retain(|name, _| services.iter().any(|service| service.name() == name));
        let mut checks = Vec::new();
        for service in &services {
            let facts = self.facts(service);
            let known = checked.get(service.name());
            if known.is_some_and(|known| same(known, &facts)) {
                continue;
            }
            checked.insert(service.name().to_owned(), facts);
            checks.push(async move {
                let condition = self.check_service(service).await;
                let written = write(client, service, &condition).await;
                (service.name(), written, condition.reason == FAILED_DISCOVERY_CHECK)
            });
        }
        let mut is_done = true;
        for (name, written, is_unreachable) in join_all(checks).await {
            if let Err(status) = &written
                && !status.is_conflict()
            {
                tracing::warn!(name, %status, "failed to update APIService status");
            }
            // No event signals that the server is back.
            if written.is_err() || is_unreachable {
                checked.remove(name);
                is_done = false;
            }
        }
        is_done
    }

    /// Returns the objects on which an APIService's availability depends: its spec, its Service and that Service's EndpointSlices. Its
    /// status is left out, because this controller writes it.
    fn facts(&self, service: &Value) -> Vec<Arc<Value>> {
        let mut facts = vec![Arc::new(service["spec"].clone())];
        if let Some((namespace, name)) = behind(service) {
            facts.extend(self.0.reader.get("", "services", namespace, name));
            facts.extend(self.0.dialer.slices(namespace, name));
        }
        facts
    }

    async fn check_service(&self, service: &Value) -> Condition {
        let Some((namespace, name)) = behind(service) else {
            return Condition {
                status: "True",
                reason: "Local",
                message: "Local APIServices are always available".into(),
            };
        };
        if let Err(condition) = self.check_endpoints(service, namespace, name) {
            return condition;
        }
        let (group, version) = (service.text(&["spec", "group"]), service.text(&["spec", "version"]));
        let known = self.0.remote(group, version);
        let remote = Remote::of(&self.0, service, Priority::default(), known.as_ref());
        match check_discovery(&remote).await {
            Ok(()) => Condition { status: "True", reason: "Passed", message: "all checks passed".into() },
            Err(error) => Condition::failed(FAILED_DISCOVERY_CHECK, error.to_string()),
        }
    }

    /// Checks that the APIService's Service exists and has a ready endpoint.
    fn check_endpoints(&self, service: &Value, namespace: &str, name: &str) -> Result<(), Condition> {
        let within = go_quote(namespace);
        let found = self.0.reader.get("", "services", namespace, name);
        let found = found.ok_or_else(|| {
            let message = format!("service/{name} in {within} is not present");
            Condition::failed("ServiceNotFound", message)
        })?;
        if !matches!(found.text(&["spec", "type"]), "" | "ClusterIP") {
            return Ok(());
        }
        let port = service.number(&["spec", "service", "port"]).unwrap_or(443);
        let mut ports = found.list(&["spec", "ports"]).iter();
        let port = ports.find(|p| p.number(&["port"]) == Some(port)).ok_or_else(|| {
            let message = format!("service/{name} in {within} is not listening on port {port}");
            Condition::failed("ServicePortError", message)
        })?;
        let slices = self.0.dialer.slices(namespace, name);
        if slices.is_empty() {
            let message = format!("cannot find endpointslices for service/{name} in {within}");
            return Err(Condition::failed("EndpointsNotFound", message));
        }
        let port = port.text(&["name"]);
        let is_ready = |slice: &Arc<Value>| {
            let mut endpoints = slice.list(&["endpoints"]).iter();
            let mut ports = slice.list(&["ports"]).iter();
            endpoints.any(|e| e["conditions"]["ready"].as_bool().unwrap_or(true))
                && ports.any(|p| p.text(&["name"]) == port)
        };
        if slices.iter().any(is_ready) {
            return Ok(());
        }
        let port = go_quote(port);
        let message = format!("endpointslices for service/{name} in {within} have no addresses with port name {port}");
        Err(Condition::failed("MissingEndpoints", message))
    }
}

/// Returns the namespace and name of the Service that an APIService refers to, if it has one.
fn behind(service: &Value) -> Option<(&str, &str)> {
    let service = service.field(&["spec", "service"]).filter(|s| s.is_object())?;
    Some((service.text(&["namespace"]), service.text(&["name"])))
}

fn same(known: &[Arc<Value>], now: &[Arc<Value>]) -> bool {
    let pairs = || known.iter().zip(now);
    known.len() == now.len() && pairs().all(|(a, b)| Arc::ptr_eq(a, b) || a == b)
}

/// Checks that the aggregated server responds to discovery. One success among several attempts is enough.
async fn check_discovery(remote: &Remote) -> Result<(), RemoteError> {
    let transport = remote.server.transport()?;
    let path = &*format!("/apis/{}/{}", remote.group, remote.version);
    let url = format!("https://{}{path}", transport.authority);
    if let Ok(Ok(())) = timeout(FIRST_TIMEOUT, attempt(transport, path)).await {
        return Ok(());
    }
    let attempts = (0..FURTHER_ATTEMPTS).map(|_| {
        Box::pin(async move {
            let attempt = timeout(TIMEOUT, attempt(transport, path)).await;
            attempt.unwrap_or(Err(RemoteError::CheckTimeout))
        })
    });
    let received = select_ok(attempts).await;
    received.map(drop).map_err(|error| RemoteError::Unavailable { url, source: Box::new(error) })
}

async fn attempt(transport: &Transport, path: &str) -> Result<(), RemoteError> {
    let stream = transport.single.open().await.map_err(RemoteError::request)?;
    let body = outgoing_body(RequestBody::Ready(Bytes::new()), false);
    let mut request = Request::get(path).body(body).map_err(RemoteError::request)?;
    let host = HeaderValue::from_str(&transport.authority).map_err(RemoteError::request)?;
    request.headers_mut().insert(HOST, host);
    identity::set_headers(request.headers_mut(), &aggregator_user());
    let reply = exchange(stream, request, None).await;
    match reply.map_err(RemoteError::request)? {
        Reply::Received(response) if !response.status().is_success() => Err(RemoteError::Status {
            url: format!("https://{}{path}", transport.authority),
            status: response.status(),
        }),
        _ => Ok(()),
    }
}

async fn write(client: &Client, service: &Value, condition: &Condition) -> Result<(), Status> {
    let Condition { status, reason, message } = condition;
    let desired = json!({"type": "Available", "status": status, "reason": reason, "message": message});
    let mut checked = service.clone();
    conditions::set(&mut checked, desired, &format_time(Timestamp::now()));
    if checked["status"] == service["status"] {
        return Ok(());
    }
    let name = service.name();
    tracing::info!(name, status, reason, detail = message, "APIService availability changed");
    // Others may have added conditions of their own since.
    let patch = json!({
        "metadata": {"resourceVersion": service.resource_version()},
        "status": {"conditions": checked["status"]["conditions"]},
    });
    let path = format!("/apis/{GROUP}/v1/{PLURAL}/{name}/status");
    let media = "application/merge-patch+json";
    let written = client.raw(Verb::Patch, path, media, patch.to_string().into());
    match written.await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}
