//! The ports of kube-scheduler and kube-controller-manager. They serve metrics and health only, through the API server's own
//! authentication and authorization.
//!
//! Upstream: `cmd/kube-scheduler/app/server.go`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{StatusCode, Uri};
use tokio::net::TcpListener;

use super::{ApiServer, TASK_FIX, listener};
use crate::endpoints::body::ResponseBody;

const BIND_RETRY: Duration = Duration::from_secs(5);

/// The component whose port is served: kube-scheduler or kube-controller-manager.
#[derive(Clone, Copy, Debug)]
pub enum ComponentPort {
    Scheduler,
    ControllerManager,
}

impl ComponentPort {
    pub(super) const CONNECTIONS_LIMIT: usize = 32;

    /// Returns the name of the flag that sets this port, without the leading dashes.
    pub fn flag(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler-port",
            Self::ControllerManager => "controller-manager-port",
        }
    }

    /// Maps the URI of a request to the scheduler's or controller manager's port to the equivalent URI on the API server's port. Returns
    /// `None` for a path that the component's port does not serve.
    pub(super) fn route(self, uri: &Uri) -> Option<Uri> {
        let name = match self {
            Self::Scheduler => "kube-scheduler",
            Self::ControllerManager => "kube-controller-manager",
        };
        match uri.path() {
            path @ ("/metrics" | "/metrics/slis" | "/metrics/resources") => {
                format!("{path}?component={name}").parse().ok()
            }
            "/healthz" | "/livez" | "/readyz" => Some(uri.clone()),
            _ => None,
        }
    }

    pub(super) fn not_found() -> http::Response<ResponseBody> {
        let mut response = http::Response::new(ResponseBody::Bytes("404 page not found\n".into()));
        *response.status_mut() = StatusCode::NOT_FOUND;
        response
    }

    /// Binds the address, and retries until it is free. No health check fails in the meantime, because a second master on the same host,
    /// whose port is taken by the first, must still count as healthy so that it can be upgraded.
    async fn bind(self, address: SocketAddr) -> TcpListener {
        let mut has_warned = false;
        loop {
            match TcpListener::bind(address).await {
                Ok(listener) => return listener,
                Err(_) if has_warned => {}
                Err(error) => {
                    let flag = self.flag();
                    tracing::warn!(%address, %error, "cannot listen for metrics; retrying. Set --{flag} to a free port, or to 0");
                    has_warned = true;
                }
            }
            tokio::time::sleep(BIND_RETRY).await;
        }
    }
}

impl ApiServer {
    /// Serves a component's port until the shutdown.
    pub fn serve_component(&self, port: ComponentPort, address: SocketAddr, tls: Arc<rustls::ServerConfig>) {
        let (core, connections) = (self.core.clone(), self.connections.clone());
        let serve = move || {
            let (core, connections, tls) = (core.clone(), connections.clone(), tls.clone());
            async move {
                let (bound, stop) = (Arc::new(port.bind(address).await), core.stop.clone());
                listener::serve(bound, Some(tls), core, stop, connections, Some(port)).await;
            }
        };
        let check = self.core.health.check(port.flag(), TASK_FIX);
        self.connections.spawn(check.keep_running(self.core.stop.clone(), serve));
    }
}
