//! The loopback health endpoint: plain HTTP, for the node's own supervisor.

use std::net::{Ipv4Addr, SocketAddr};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use health::Health;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::connections;
use crate::error::AgentError;

/// Binds the port on loopback; None for port 0.
pub(crate) async fn bind(port: u16) -> Result<Option<TcpListener>, AgentError> {
    if port == 0 {
        return Ok(None);
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    connections::bind(address).await.map(Some)
}

/// Answers until `stop`.
pub(crate) async fn serve(listener: Option<TcpListener>, health: Health, stop: CancellationToken) {
    if let Some(listener) = listener {
        let router = Router::new().route("/healthz", get(async move || respond(&health)));
        connections::serve(listener, router, stop).await;
    }
}

/// `ok`, or a line for each check that fails.
fn respond(health: &Health) -> (StatusCode, String) {
    let problems = health.problems();
    if problems.is_empty() {
        return (StatusCode::OK, "ok".to_owned());
    }
    let lines = problems.iter().map(|problem| format!("[-]{problem}\n"));
    (StatusCode::INTERNAL_SERVER_ERROR, lines.collect())
}
