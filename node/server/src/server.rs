//! The agent's API, through which the API server gets logs, exec, port-forward and statistics from a node. It is served over TLS, and the
//! cluster authenticates and authorizes every request.
//!
//! Upstream: `pkg/kubelet/server`.

mod auth;
mod channels;
mod closing;
mod configz;
mod exec;
mod limits;
mod log_reader;
mod log_watch;
mod logs;
mod metrics;
mod node_logs;
mod pods;
mod ports;
mod registry;
mod routes;
mod run;
mod spdy;
mod stats;
mod streams;
mod tunnel;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use limits::Limits;
use node_core::config::AgentConfig;
use node_core::error::AgentError;
use node_core::pod_set::PodSet;
use node_core::{spec, tls};
use node_io::connections;
use node_network::LocalNode;
use node_network::PolicyGate;
use node_pods::dispatch::Pods;
use node_pods::interfaces::NodeFacts;
use node_resources::cgroups::Cgroups;
use node_runtime::cri::Cri;
use node_volumes::{LocalVolumes, Volumes};
pub use registry::Registry;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// How long a peer may take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long binding is retried while the port is in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY: Duration = Duration::from_millis(100);

/// The parts of the node agent that the server of the kubelet API depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub client: kube::Client,
    pub cri: Cri,
    pub volumes: Arc<Volumes>,
    pub local_volumes: LocalVolumes,
    pub cgroups: Cgroups,
    pub own_node: watch::Receiver<LocalNode>,
    pub facts: NodeFacts,
    pub policy_gate: Arc<PolicyGate>,
    pub registry: Option<Arc<Registry>>,
}

/// The state that the request handlers share.
#[derive(Clone)]
struct Context {
    deps: Arc<Dependencies>,
    pods: Arc<Pods>,
    limits: Arc<Limits>,
    stats: node_resources::stats::Provider,
}

/// The listeners of the agent's API. Only the TLS listener authenticates its clients.
pub struct Listeners {
    tls: TcpListener,
    read_only: Option<TcpListener>,
    cadvisor: Option<TcpListener>,
}

/// Binds a TCP port, retrying briefly. After the agent has restarted within its process, a child process may still hold the port, since it
/// has copies of all sockets until it calls `exec`.
async fn open(port: u16) -> Result<TcpListener, connections::ListenError> {
    let deadline = tokio::time::Instant::now() + BIND_TIMEOUT;
    loop {
        let bound = connections::bind(connections::all_addresses(port)).await;
        if bound.is_ok() || tokio::time::Instant::now() >= deadline {
            return bound;
        }
        tokio::time::sleep(BIND_RETRY).await;
    }
}

/// Binds the listening sockets of the agent's API. The certificates are validated first, before anything starts.
pub async fn bind(config: &AgentConfig) -> Result<Listeners, AgentError> {
    tls::server_config(&config.serving_identity, &config.client_ca)?;
    let bind_optional = async |port| match port {
        0 => Ok(None),
        port => open(port).await.map(Some),
    };
    Ok(Listeners {
        tls: open(config.kubelet_port).await?,
        read_only: bind_optional(config.read_only_port).await?,
        cadvisor: bind_optional(config.cadvisor_port).await?,
    })
}

/// Serves the agent's API on the listeners until `stop`.
pub async fn serve(
    listeners: Listeners,
    deps: Arc<Dependencies>,
    pods: Arc<Pods>,
    stats: node_resources::stats::Provider,
    stop: CancellationToken,
) {
    let access = Arc::new(auth::Access::new(deps.client.clone(), &deps.config.node_name));
    let context = Context { deps: deps.clone(), stats, pods, limits: Arc::default() };
    for (listener, router) in
        [(listeners.read_only, routes::read_only(routes::readable())), (listeners.cadvisor, routes::cadvisor())]
    {
        if let Some(listener) = listener {
            let router = router.with_state(context.clone());
            tokio::spawn(connections::serve(listener, router, stop.clone()));
        }
    }
    let mut router = routes::guarded(routes::table(), access).with_state(context);
    if let Some(registry) = deps.registry.clone() {
        router = registry.router().fallback_service(router);
    }
    let connection = move |stream| connection(stream, router.clone(), deps.clone());
    connections::accept(listeners.tls, stop, connection).await;
}

async fn connection(stream: TcpStream, router: Router, deps: Arc<Dependencies>) {
    let config = &deps.config;
    // Read for each connection, so that a renewed certificate is shown at once.
    let listener = match tls::server_config(&config.serving_identity, &config.client_ca) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::error!(%error, "failed to load the kubelet serving certificate");
        }
    };
    let tls = TlsAcceptor::from(Arc::new(listener));
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            return tracing::debug!(%error, "TLS handshake with a client of the kubelet API failed");
        }
        Err(_) => return,
    };
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate = tls::ClientCertificate::new(certificates, &config.client_ca).map(Arc::new);
    let mark = move |extensions: &mut http::Extensions| {
        if let Some(certificate) = &certificate {
            extensions.insert(certificate.clone());
        }
    };
    connections::speak(stream, router, mark).await;
}

/// A plain-text error response, like the kubelet's.
fn error_response(code: StatusCode, message: impl Into<String>) -> Response {
    (code, message.into()).into_response()
}

impl Context {
    /// Returns the id of the newest running container with this name, or the kubelet's error response if there is none.
    async fn running_container(&self, namespace: &str, pod: &str, container: &str) -> Result<String, Box<Response>> {
        let not_found = |message: String| Box::new(error_response(StatusCode::NOT_FOUND, message));
        let found = self.pods.find(namespace, pod).ok_or_else(|| not_found("pod does not exist".into()))?;
        let selector =
            [(node_core::labels::POD_UID, spec::uid(&found)), (node_core::labels::CONTAINER_NAME, container)];
        let listed = self.deps.cri.list_containers(&selector).await.map_err(|status| {
            Box::new(error_response(StatusCode::INTERNAL_SERVER_ERROR, status.message().to_string()))
        })?;
        let running = listed.iter().filter(|c| c.state() == k8s_cri::v1::ContainerState::ContainerRunning);
        let newest = running.max_by_key(|c| c.created_at);
        newest.map(|c| c.id.clone()).ok_or_else(|| not_found(format!("container not found (\"{container}\")")))
    }
}
