//! Serves `/metrics` and the paths below it, in Prometheus' text format and with the kubelet's metric names.
//!
//! Upstream: `pkg/kubelet/metrics/collectors`.

mod cadvisor;
mod claims;
mod own;
mod probes;
mod resource;
mod text;

use std::sync::LazyLock;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use component_metrics::{CONTENT_TYPE, Component, HealthChecks, Page};
use node_network::cluster_dns_metrics;
use node_resources::machine::Machine;
use node_resources::stats::Usage;
use tokio::runtime::Handle;

use super::{Context, error_response};

static HEALTH_CHECKS: LazyLock<HealthChecks> = LazyLock::new(HealthChecks::default);

fn respond(page: Result<String, tonic::Status>) -> Response {
    match page {
        Ok(page) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], page).into_response(),
        Err(status) => {
            let message = status.message().to_string();
            error_response(StatusCode::INTERNAL_SERVER_ERROR, message)
        }
    }
}

/// Handles `GET /metrics/resource`, which metrics-server scrapes.
pub(super) async fn resource(State(context): State<Context>) -> Response {
    let usage = Usage::read(&context.stats, false).await;
    respond(usage.map(|usage| resource::page(&usage)))
}

/// Handles `GET /metrics/cadvisor`, whose metrics dashboards use.
pub(super) async fn cadvisor(State(context): State<Context>) -> Response {
    let usage = Usage::read(&context.stats, false).await;
    let data_dir = &context.deps.config.data_dir;
    let machine = Machine::read(data_dir);
    respond(usage.map(|usage| cadvisor::page(&usage, &machine, data_dir)))
}

/// Handles `GET /metrics/probes`.
pub(super) async fn probes() -> Response {
    respond(Ok(probes::page()))
}

/// Handles `GET /metrics/slis`. Each scrape records the current result of every health check, as a request to `/healthz` would.
pub(super) async fn slis(State(context): State<Context>) -> Response {
    for (name, problems) in context.deps.config.health.checks() {
        HEALTH_CHECKS.record(name, "healthz", problems.is_empty());
    }
    respond(Ok(HEALTH_CHECKS.page().finish()))
}

/// Handles `GET /metrics`. The query parameter `component` selects only the metrics of the service proxy (`kube-proxy`) or of the cluster
/// DNS (`coredns`), so that each can be scraped by a separate job.
pub(super) async fn metrics(State(context): State<Context>, uri: Uri) -> Response {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    match pairs.find_map(|pair| pair.strip_prefix("component=")) {
        None => respond(own::page(&context).await.map(|page| page + &cluster_dns_metrics())),
        Some("kube-proxy") => respond(Ok(with_process(Component::Proxy).finish())),
        Some("coredns") => respond(Ok(cluster_dns_metrics())),
        Some(_) => error_response(StatusCode::BAD_REQUEST, "component must be kube-proxy or coredns"),
    }
}

fn with_process(component: Component) -> Page {
    let mut page = component.page();
    page.tasks(Handle::current().metrics().num_alive_tasks());
    page
}
