//! The tasks of the service proxy: its rules, its health port and its metrics port.

use std::sync::Arc;

use node_io::connections;
use tokio_util::task::TaskTracker;

use super::{KERNEL_FIX, Shared, TaskResult, supervise};
use crate::config::Backend;
use crate::proxy::{self, ProxyConfig, ProxyInputs};

/// Starts the service proxy's tasks. If the proxy is disabled, the task that maintains its rules still runs, but without Services, because
/// the rules also implement host ports.
pub(super) fn start(tasks: &TaskTracker, shared: &Arc<Shared>) {
    let config = &shared.network.config;
    if config.cluster_dns.is_empty() {
        return;
    }
    // Another CNI provider maps host ports itself.
    if !config.service_proxy && !config.dns && config.backend == Backend::None {
        tasks.spawn(proxy::remove_rules());
        return;
    }
    supervise(tasks, shared, "proxy-task", rules);
    if config.service_proxy && config.proxy_healthz_port != 0 {
        supervise(tasks, shared, "healthz-of-proxy", healthz);
    }
    if config.service_proxy && config.proxy_metrics_address.is_some() {
        supervise(tasks, shared, "metrics-of-proxy", metrics);
    }
}

async fn rules(shared: Arc<Shared>) -> TaskResult {
    let network = &shared.network;
    let run = |config| {
        let inputs = ProxyInputs {
            services: network.services.clone(),
            saved: shared.saved_services.load(),
            host_ports: shared.host_ports.subscribe(),
            node: network.local_node.clone(),
            health: shared.proxy_health.clone(),
            check: shared.check("proxy", KERNEL_FIX),
            agent: network.agent.clone(),
        };
        async move { proxy::run(ProxyConfig::of(&config).await, inputs).await }
    };
    Ok(shared.service_cidrs.follow(run).await?)
}

async fn healthz(shared: Arc<Shared>) -> TaskResult {
    let network = &shared.network;
    let router = proxy::health_router(shared.proxy_health.clone(), network.local_node.clone());
    let address = connections::all_addresses(network.config.proxy_healthz_port);
    let listener = connections::bind_with_retry(address, "the service proxy's health checks").await;
    connections::serve(listener, router, shared.stop.clone()).await;
    Ok(())
}

async fn metrics(shared: Arc<Shared>) -> TaskResult {
    let config = &shared.network.config;
    if let Some(address) = config.proxy_metrics_address {
        let router = proxy::metrics_router(config.proxy_mode);
        let listener = connections::bind_with_retry(address, "the service proxy's metrics").await;
        connections::serve(listener, router, shared.stop.clone()).await;
    }
    Ok(())
}
