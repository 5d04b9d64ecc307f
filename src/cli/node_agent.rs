//! Flags of the node agent, named as the kubelet's where it has them; both `xebec server` and `xebec agent` take them.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use node::AgentConfig;

use super::network::Addresses;

/// Flags of the node agent.
#[derive(Args, Debug, Clone)]
pub struct NodeArgs {
    /// Address at which the node is reached from outside, its ExternalIP; one of each family for dual stack.
    #[arg(long, value_name = "IP[,IP]")]
    pub node_external_ip: Option<Addresses>,
    /// Interface towards other nodes; its addresses are the machine's default ones [default: that of the node's address].
    #[arg(long, value_name = "NAME")]
    pub network_interface: Option<String>,
    /// File that names the resolvers for names outside the cluster [default: the host's].
    #[arg(long, value_name = "FILE", value_parser = readable_file)]
    pub resolv_conf: Option<PathBuf>,
    /// CRI socket of an existing container runtime [default: a containerd managed by Xebec].
    #[arg(long, value_name = "URL")]
    pub container_runtime_endpoint: Option<String>,
    /// TLS port of the agent's API (logs, exec).
    #[arg(long, value_name = "PORT", default_value_t = node::DEFAULT_KUBELET_PORT)]
    pub kubelet_port: u16,
    /// Loopback port of the agent's health check; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = node::DEFAULT_HEALTHZ_PORT)]
    pub healthz_port: u16,
    /// Unauthenticated read-only HTTP port for pods, stats and metrics, like the kubelet's 10255; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    pub read_only_port: u16,
    /// HTTP port for container metrics only, like cAdvisor's 4194; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    pub cadvisor_port: u16,
    /// HTTP port of the service proxy's health check, for load balancers; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = node::DEFAULT_PROXY_HEALTHZ_PORT)]
    pub proxy_healthz_port: u16,
    /// Address at which the service proxy serves /metrics and /proxyMode; port 0 disables it.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:10249")]
    pub proxy_metrics_address: SocketAddr,
    /// Backend of the service proxy: nftables, or iptables-restore with kube-proxy's chains.
    #[arg(long, value_enum, default_value_t = ProxyMode::Nftables)]
    pub proxy_mode: ProxyMode,
    /// Thresholds below which the node reports pressure and gets no new pods, as a comma-separated list of SIGNAL<QUANTITY or
    /// SIGNAL<PERCENT%. Signals: memory.available, nodefs.available, nodefs.inodesFree, imagefs.available, imagefs.inodesFree,
    /// pid.available. Signals that are not listed are not monitored.
    #[arg(long, value_name = "THRESHOLDS", default_value = node::EvictionHard::DEFAULT)]
    pub eviction_hard: node::EvictionHard,
    /// Comma-separated unsafe sysctls that pods may set; a pattern such as `net.core.*` allows all with that prefix. Some affect
    /// more than the pod that sets them: taint the node.
    #[arg(long, value_name = "NAMES")]
    pub allowed_unsafe_sysctls: Option<node::UnsafeSysctls>,
    /// Stop this node's replaceable pods when no master has been reachable for as long as the cluster waits before it replaces
    /// them, so that their replacements can start safely, including those of StatefulSets.
    #[arg(long)]
    pub self_fence: bool,
}

impl NodeArgs {
    /// The node's addresses that flags name, besides the primary one.
    pub fn further_ips(&self, node_ip: Option<&Addresses>) -> Vec<std::net::IpAddr> {
        let internal = node_ip.into_iter().flat_map(|all| all.0.iter().skip(1));
        let external = self.node_external_ip.iter().flat_map(|all| &all.0);
        internal.chain(external).copied().collect()
    }

    /// Writes what was asked for into an agent's configuration.
    pub fn configure(&self, config: &mut AgentConfig) {
        config.container_runtime_endpoint = self.container_runtime_endpoint.clone();
        config.node_external_ips = self.node_external_ip.clone().map_or_else(Vec::new, |a| a.0);
        config.interface.clone_from(&self.network_interface);
        config.resolv_conf.clone_from(&self.resolv_conf);
        config.proxy_metrics_address =
            Some(self.proxy_metrics_address).filter(|address| address.port() != 0);
        config.second_address = crate::machine::second_address;
        config.kubelet_port = self.kubelet_port;
        config.healthz_port = self.healthz_port;
        config.read_only_port = self.read_only_port;
        config.cadvisor_port = self.cadvisor_port;
        config.proxy_healthz_port = self.proxy_healthz_port;
        config.proxy_mode = match self.proxy_mode {
            ProxyMode::Nftables => node::ProxyMode::Nftables,
            ProxyMode::Iptables => node::ProxyMode::Iptables,
        };
        config.eviction_hard = self.eviction_hard.clone();
        config.allowed_unsafe_sysctls = self.allowed_unsafe_sysctls.clone().unwrap_or_default();
        config.self_fence = self.self_fence;
    }
}

/// Absolute, because other processes read it.
fn readable_file(path: &str) -> std::io::Result<PathBuf> {
    std::fs::read(path)?;
    std::path::absolute(path)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProxyMode {
    Nftables,
    Iptables,
}
