//! kube-proxy's metrics port: `/metrics` and `/proxyMode`.
//!
//! Upstream: `cmd/kube-proxy/app/server.go`.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::routing::get;

use super::ProxyMode;
use crate::agent::NodeAgent;

/// The routes of the proxy's metrics port.
pub(crate) fn router(mode: ProxyMode, agent: Arc<dyn NodeAgent>) -> Router {
    let mode = match mode {
        ProxyMode::Nftables => "nftables",
        ProxyMode::Iptables => "iptables",
    };
    let metrics = move || {
        let all = agent.metrics();
        async move {
            (
                [(header::CONTENT_TYPE, "text/plain; version=0.0.4")],
                of_proxy(&all),
            )
        }
    };
    Router::new()
        .route("/proxyMode", get(move || async move { mode }))
        .route("/healthz", get(|| async { "ok" }))
        .route("/metrics", get(metrics))
}

/// The port has no authentication, so it shows none of the agent's other metrics.
fn of_proxy(all: &str) -> String {
    let lines = all.split_inclusive('\n').filter(|line| {
        let mut words = line.split(' ');
        let name = words.nth(if line.starts_with('#') { 2 } else { 0 });
        name.is_some_and(|name| name.starts_with("kubeproxy_"))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_metrics_of_the_proxy_are_shown() {
        let ours = "# TYPE kubeproxy_a gauge\nkubeproxy_a{b=\"c\"} 1\n";
        let all = format!("# HELP kubelet_a kubeproxy_\nkubelet_a 2\n{ours}# EOF\n");
        assert_eq!(super::of_proxy(&all), ours);
    }
}
