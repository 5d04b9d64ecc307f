//! Everything below `/metrics`, in Prometheus' text format with the kubelet's own names.
//!
//! Upstream: `pkg/kubelet/metrics/collectors`.

mod cadvisor;
mod claims;
mod own;
mod probes;
mod resource;
mod text;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::{Context, error_response};
use crate::eviction;
use crate::node::Machine;
use crate::stats::Usage;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

fn respond(page: Result<String, tonic::Status>) -> Response {
    match page {
        Ok(page) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response(),
        Err(status) => {
            let message = status.message().to_string();
            error_response(StatusCode::INTERNAL_SERVER_ERROR, message)
        }
    }
}

/// Handles `GET /metrics/resource`, what metrics-server reads.
pub(super) async fn resource(State(context): State<Context>) -> Response {
    let usage = Usage::read(&context.stats, false).await;
    respond(usage.map(|usage| resource::page(&usage)))
}

/// Handles `GET /metrics/cadvisor`, what dashboards read.
pub(super) async fn cadvisor(State(context): State<Context>) -> Response {
    let usage = Usage::read(&context.stats, false).await;
    let data_dir = &context.shared.config.data_dir;
    let machine = Machine::read(data_dir);
    respond(usage.map(|usage| cadvisor::page(&usage, &machine, data_dir)))
}

/// Handles `GET /metrics/probes`.
pub(super) async fn probes() -> Response {
    respond(Ok(probes::page()))
}

/// Handles `GET /metrics`.
pub(super) async fn metrics(State(context): State<Context>) -> Response {
    let page = own::page(&context).await;
    respond(
        page.map(|page| page + &eviction::metrics::text() + &node_network::cluster_dns_metrics()),
    )
}
