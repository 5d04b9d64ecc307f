//! Serves each Service's `healthCheckNodePort`. A load balancer asks this port whether the node has endpoints of a Service with
//! `externalTrafficPolicy: Local`.
//!
//! Upstream: `pkg/proxy/healthcheck/service_health.go`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ipnet::IpNet;
use node_io::connections;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::health::Health;
use super::plan::HealthCheck;
use crate::agent::NodeAgent;
use crate::family::IpFamily;
use crate::services::Key;

/// The response header that tells load balancers with weighting how much of the traffic this node can take.
const WEIGHT: HeaderName = HeaderName::from_static("x-load-balancing-endpoint-weight");

/// The open `healthCheckNodePort` listeners.
pub(super) struct HealthChecks {
    health: Health,
    agent: Arc<dyn NodeAgent>,
    node_port_cidrs: Vec<IpNet>,
    open: BTreeMap<Key, Listener>,
}

struct Listener {
    port: u16,
    endpoints: Arc<AtomicUsize>,
    server: JoinHandle<()>,
    /// A guard that, when it is dropped, closes the open connections to a Service's health check node port.
    _stop: DropGuard,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl HealthChecks {
    pub(super) fn new(health: Health, agent: Arc<dyn NodeAgent>, node_port_cidrs: Vec<IpNet>) -> HealthChecks {
        HealthChecks { health, agent, node_port_cidrs, open: BTreeMap::new() }
    }

    /// Opens and closes the Services' health check node ports to match `desired`. If a port cannot be opened because it is in use, the next
    /// call tries again.
    pub(super) async fn sync(&mut self, desired: &BTreeMap<Key, HealthCheck>) {
        let stays = |key: &Key, open: &Listener| desired.get(key).is_some_and(|w| w.port == open.port);
        let gone = self.open.iter().filter(|(key, open)| !stays(key, open));
        let gone: Vec<Key> = gone.map(|(key, _)| key.clone()).collect();
        for mut open in gone.iter().filter_map(|key| self.open.remove(key)) {
            // Its port may be the next one's.
            open.server.abort();
            let _ = (&mut open.server).await;
        }
        for (key, check) in desired {
            if let Some(open) = self.open.get(key) {
                open.endpoints.store(check.endpoints, Ordering::Relaxed);
                continue;
            }
            match self.listen(key, *check).await {
                Ok(open) => {
                    self.open.insert(key.clone(), open);
                }
                Err(error) => {
                    let (namespace, name) = key;
                    let message =
                        format!("failed to start healthcheck \"{namespace}/{name}\" on port {}: {error}", check.port);
                    tracing::warn!("{message}");
                    let reason = "FailedToStartServiceHealthcheck";
                    let service = crate::agent::reference("Service", namespace, name, &format!("{namespace}/{name}"));
                    self.agent.record_warning(service, reason, message);
                }
            }
        }
    }

    async fn listen(&self, key: &Key, check: HealthCheck) -> Result<Listener, connections::ListenError> {
        let listener = connections::bind(connections::all_addresses(check.port)).await?;
        let endpoints = Arc::new(AtomicUsize::new(check.endpoints));
        let state = HandlerState { service: key.clone(), endpoints: endpoints.clone(), health: self.health.clone() };
        let router = Router::new().fallback(respond).with_state(state);
        let stop = CancellationToken::new();
        let ranges = self.node_port_cidrs.clone();
        let server = connections::accept(listener, stop.clone(), move |stream| {
            let is_open = stream.local_addr().is_ok_and(|own| has_node_ports(own.ip().to_canonical(), &ranges));
            let serving = connections::speak(stream, router.clone(), |_| {});
            async move {
                if is_open {
                    serving.await;
                }
            }
        });
        Ok(Listener { port: check.port, endpoints, server: tokio::spawn(server), _stop: stop.drop_guard() })
    }
}

fn has_node_ports(address: IpAddr, ranges: &[IpNet]) -> bool {
    IpFamily::of(address).cidr(ranges).is_none() || ranges.iter().any(|range| range.contains(&address))
}

#[derive(Clone)]
struct HandlerState {
    service: Key,
    endpoints: Arc<AtomicUsize>,
    health: Health,
}

/// Answers a health check on any path with kube-proxy's response.
async fn respond(State(state): State<HandlerState>) -> Response {
    let endpoints = state.endpoints.load(Ordering::Relaxed);
    let healthy = state.health.is_healthy();
    let code = if endpoints > 0 && healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (WEIGHT, endpoints.to_string()),
    ];
    let (namespace, name) = &state.service;
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
         \t\"localEndpoints\": {endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
    );
    (code, headers, body).into_response()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;
    use crate::testbed::{Namespace, NoAgent, missing};

    /// Returns the response from a health check port, or `None` if nothing listens there.
    async fn ask(port: u16) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        let request = b"GET / HTTP/1.0\r\n\r\n";
        stream.write_all(request).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        Some(response)
    }

    #[test]
    fn health_check_ports_open_move_and_close_with_their_services() {
        if let Some(why) = missing(&["ip"]) {
            testbed_core::skip::because(why);
            return;
        }
        Namespace::new().block_on(open_move_and_close);
    }

    async fn open_move_and_close() {
        let mut checks = HealthChecks::new(Health::new(), Arc::new(NoAgent), Vec::new());
        let (port, key) = (testbed_core::free_port().expect("a port"), ("ns".to_owned(), "web".to_owned()));
        let desired = |endpoints| BTreeMap::from([(key.clone(), HealthCheck { port, endpoints })]);
        checks.sync(&desired(2)).await;
        let good = ask(port).await.expect("a response");
        assert!(good.starts_with("HTTP/1.0 200") && good.contains("\"localEndpoints\": 2"), "{good}");
        assert!(good.contains("x-load-balancing-endpoint-weight: 2"), "{good}");
        checks.sync(&desired(0)).await;
        let bad = ask(port).await.expect("a response");
        assert!(bad.starts_with("HTTP/1.0 503"), "{bad}");
        // Another Service takes the port over at once.
        let other = ("ns".to_owned(), "api".to_owned());
        let check = HealthCheck { port, endpoints: 1 };
        checks.sync(&BTreeMap::from([(other, check)])).await;
        let next = ask(port).await.expect("a response");
        assert!(next.contains("\"name\": \"api\""), "{next}");
        checks.sync(&BTreeMap::new()).await;
        assert_eq!(ask(port).await, None);
        checks.node_port_cidrs = vec!["192.0.2.0/24".parse().unwrap()];
        checks.sync(&desired(2)).await;
        assert_eq!(ask(port).await.unwrap_or_default(), "", "it responds outside of --nodeport-addresses");
    }
}
