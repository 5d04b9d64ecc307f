//! Connects the crate `node-network` to the agent: its configuration, the container runtime, host ports, Events and metrics.

use std::error::Error;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use node_core::events::Recorder;
use node_network::{Config, HostPort, Network, NodeAgent};
use node_pods::host_ports::HostPorts;
use node_runtime::containerd::cni_bin_dir;
use node_runtime::cri::Cri;
use tokio::sync::watch;

use super::Agent;

struct Callbacks {
    cri: Cri,
    recorder: Recorder,
    host_ports: Arc<HostPorts>,
}

#[dyn_async::dyn_async]
impl NodeAgent for Callbacks {
    async fn update_pod_cidr(&self, pod_cidr: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
        Ok(self.cri.update_pod_cidr(pod_cidr).await?)
    }

    fn set_redirects(&self, component: &str, redirects: Vec<HostPort>) {
        self.host_ports.set_for_service(component, redirects);
    }

    async fn host_network_port_declared(&self, port: u16) {
        self.host_ports.declared_on_host(port).await;
    }

    fn record_warning(&self, about: ObjectReference, reason: &'static str, message: String) {
        self.recorder.warning_about(about, reason, message);
    }
}

/// Starts the node's networking components as tasks of the agent.
pub(super) fn start(agent: &Agent, host_ports: watch::Receiver<Vec<HostPort>>) {
    let config = &agent.config;
    let pod_network = config.container_runtime_endpoint.is_none() && config.backend != node_network::Backend::None;
    let has_bandwidth_plugin = cni_bin_dir().is_some_and(|dir| dir.join("bandwidth").exists());
    if pod_network && !has_bandwidth_plugin {
        tracing::warn!(
            "pods' bandwidth annotations have no effect: install the CNI plugin `bandwidth` beside `bridge`, and restart the agent"
        );
    }
    let network = Network {
        config: Config {
            node_name: config.node_name.clone(),
            agent_dir: config.data_dir.clone(),
            node_ips: config.node_ips.clone(),
            node_external_ips: config.node_external_ips.clone(),
            interface: config.interface.clone(),
            cluster_cidrs: config.cluster_cidrs.clone(),
            service_cidrs: config.service_cidrs.clone(),
            cluster_dns: config.cluster_dns.clone(),
            resolv_conf: config.resolv_conf.clone(),
            backend: config.backend,
            vxlan_filter: config.vxlan_filter,
            service_proxy: config.service_proxy,
            network_policy: config.network_policy,
            dns: config.dns,
            load_balancer: config.load_balancer,
            proxy_metrics_address: config.proxy_metrics_address,
            cluster_domain: config.cluster_domain.clone(),
            pod_network,
            has_bandwidth_plugin,
            firewall_rules: config.firewall_rules,
            proxy_mode: config.proxy_mode,
            node_port_addresses: config.node_port_addresses.clone(),
            may_relay_node_ports: config.features.enabled(features::Gate::KubeProxyNFTablesLocalhostNodePorts),
            proxy_healthz_port: config.proxy_healthz_port,
            lb_server_port: config.lb_server_port,
        },
        client: agent.client.clone(),
        health: config.health.clone(),
        agent: Arc::new(Callbacks {
            cri: agent.runtime.cri.clone(),
            recorder: agent.recorder.clone(),
            host_ports: agent.host_ports.clone(),
        }),
        local_node: agent.registrar.own.subscribe(),
        services: agent.services.clone(),
        policy_gate: agent.policy_gate.clone(),
        host_ports,
        features: agent.config.features,
    };
    node_network::start(&agent.tasks.tracker, network, &agent.tasks.stop);
}
