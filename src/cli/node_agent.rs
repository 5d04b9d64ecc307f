//! Flags of the node agent, named as the kubelet's where it has them; both `xebec server` and `xebec agent` take them.

use clap::{Args, ValueEnum};
use node::AgentConfig;

/// Flags of the node agent.
#[derive(Args, Debug, Clone)]
pub struct NodeArgs {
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
    /// Writes what was asked for into an agent's configuration.
    pub fn configure(&self, config: &mut AgentConfig) {
        config.container_runtime_endpoint = self.container_runtime_endpoint.clone();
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProxyMode {
    Nftables,
    Iptables,
}
