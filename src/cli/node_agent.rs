//! Flags of the node agent, named as the kubelet's where it has them; both `xebec server` and `xebec agent` take them.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use kubelet_config::Settings;
use node::AgentConfig;

use super::kubelet::KubeletFlags;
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
    /// Port at which the node offers the API on 127.0.0.1, also before the pod network exists; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 6444)]
    pub lb_server_port: u16,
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
    /// Open NodePorts only at the node's addresses in these ranges, which may also be "primary" (its InternalIPs), "localhost" or "all"
    /// [default: all].
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub nodeport_addresses: Vec<node::NodePortAddresses>,
    /// Add no rules for pods to the host's iptables or firewalld, and remove those that were added.
    #[arg(long)]
    pub disable_firewall_rules: bool,
    /// Stop this node's replaceable pods when no master has been reachable for as long as the cluster waits before it replaces
    /// them, so that their replacements can start safely, including those of StatefulSets. If that fails, the kernel's
    /// softdog resets the machine.
    #[arg(long)]
    pub self_fence: bool,
    /// Start this node's pods after a reboot even if no master responds. They are stored in the data directory for that, with
    /// their ConfigMaps and Secrets, encrypted.
    #[arg(long, conflicts_with = "self_fence")]
    pub offline_start: bool,
    /// File with the key that encrypts what --offline-start stores; it is created if it is missing.
    #[arg(
        long,
        value_name = "FILE",
        default_value = machine::service::OFFLINE_KEY,
        requires = "offline_start"
    )]
    pub offline_key_file: PathBuf,
    #[command(flatten)]
    kubelet_flags: KubeletFlags,
    /// The kubelet's settings, which [`Self::resolve`] reads from the kubelet's flags and configuration files.
    #[arg(skip)]
    pub kubelet: Settings,
}

impl NodeArgs {
    /// Reads the kubelet's settings from all their sources.
    pub fn resolve(&mut self) -> anyhow::Result<()> {
        self.kubelet = self.kubelet_flags.resolve()?;
        Ok(())
    }

    /// The node's addresses that flags name, besides the primary one.
    pub fn further_ips(&self, node_ip: Option<&Addresses>) -> Vec<std::net::IpAddr> {
        let internal = node_ip.into_iter().flat_map(|all| all.0.iter().skip(1));
        let external = self.node_external_ip.iter().flat_map(|all| &all.0);
        internal.chain(external).copied().collect()
    }

    /// Applies the node agent's flags to its configuration.
    pub fn configure(&self, config: &mut AgentConfig) {
        self.configure_kubelet(config);
        config.node_external_ips = self.node_external_ip.clone().map_or_else(Vec::new, |a| a.0);
        config.interface.clone_from(&self.network_interface);
        config.proxy_metrics_address = Some(self.proxy_metrics_address).filter(|address| address.port() != 0);
        config.second_address = Some(machine::SECOND_ADDRESS);
        config.read_static_pod = crate::static_pods::read;
        config.encode_pod = |pod, features| {
            let schema = api_machinery::Schema::of(features.version());
            let object = api_machinery::ProtobufObject::encode(schema, &serde_json::to_vec(pod)?)?;
            Ok(object.message().to_vec())
        };
        config.lb_server_port = self.lb_server_port;
        config.cadvisor_port = self.cadvisor_port;
        config.proxy_healthz_port = self.proxy_healthz_port;
        config.proxy_mode = self.proxy_mode.into();
        config.node_port_addresses.clone_from(&self.nodeport_addresses);
        config.firewall_rules = !self.disable_firewall_rules;
        config.self_fence = self.self_fence;
        config.offline_key_file = self.offline_start.then(|| self.offline_key_file.clone());
    }

    fn configure_kubelet(&self, config: &mut AgentConfig) {
        self.kubelet.log_notices();
        config.configz = self.kubelet.fields();
        let settings = self.kubelet.clone();
        config.kubelet = settings.config;
        config.runtime = settings.runtime;
        config.kubelet_port = settings.port;
        config.healthz_port = settings.healthz_port;
        config.read_only_port = settings.read_only_port;
        config.resolv_conf = settings.resolv_conf;
        config.container_runtime_endpoint = settings.container_runtime_endpoint;
        config.allowed_unsafe_sysctls = settings.allowed_unsafe_sysctls.1;
        config.local_storage_path = settings.local_storage_path;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProxyMode {
    Nftables,
    Iptables,
}

impl From<ProxyMode> for node::ProxyMode {
    fn from(mode: ProxyMode) -> Self {
        match mode {
            ProxyMode::Nftables => Self::Nftables,
            ProxyMode::Iptables => Self::Iptables,
        }
    }
}
