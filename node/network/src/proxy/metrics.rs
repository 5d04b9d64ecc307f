//! kube-proxy's metrics, and the routes of the metrics port: `/metrics` and `/proxyMode`.
//!
//! Upstream: `pkg/proxy/metrics`.

use std::time::Instant;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use component_metrics::Component::Proxy;
use component_metrics::{CONTENT_TYPE, HistogramVec, exponential_buckets};
use k8s_openapi::jiff::Timestamp;

use super::ProxyMode;
use crate::services::Trigger;

/// The histogram buckets of the network programming latency, in seconds. They are 0.25 and 0.5, then every second up to 60, every 5 seconds
/// up to 120, and every 30 seconds up to 300.
const PROGRAMMING_SECONDS: [f64; 80] = {
    let (mut bounds, mut i) = ([0.25; 80], 1);
    while i < bounds.len() {
        bounds[i] = match bounds[i - 1] {
            last @ ..1.0 => last * 2.0,
            last @ ..60.0 => last + 1.0,
            last @ ..120.0 => last + 5.0,
            last => last + 30.0,
        };
        i += 1;
    }
    bounds
};

static SYNCS: HistogramVec<0> = Proxy.histogram(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "Time to sync the proxy rules",
    [],
    &exponential_buckets::<15>(0.001, 2.0),
);
static PROGRAMMING: HistogramVec<1> = Proxy.histogram(
    "kubeproxy_network_programming_duration_seconds",
    "Time from the change of a pod or Service until the node's rules show it",
    ["ip_family"],
    &PROGRAMMING_SECONDS,
);

/// Records the metrics of a sync of the proxy's rules that began at `begun`: its duration, and the network programming latency of each
/// change that it wrote to the kernel. `triggers` holds the times of the pod and Service changes from which that latency is measured.
pub(super) fn synced(begun: Instant, triggers: Vec<Trigger>) {
    SYNCS.with([]).observe_since(begun);
    let now = Timestamp::now();
    for Trigger { family, at } in triggers {
        let seconds = now.duration_since(at).as_secs_f64();
        PROGRAMMING.with([family]).observe(seconds.max(0.0));
    }
}

/// The routes of the proxy's metrics port.
pub(crate) fn router(mode: ProxyMode) -> Router {
    let mode = match mode {
        ProxyMode::Nftables => "nftables",
        ProxyMode::Iptables => "iptables",
    };
    let metrics = || async { ([(header::CONTENT_TYPE, CONTENT_TYPE)], Proxy.page().finish()) };
    Router::new()
        .route("/proxyMode", get(move || async move { mode }))
        .route("/healthz", get(|| async { "ok" }))
        .route("/metrics", get(metrics))
}
