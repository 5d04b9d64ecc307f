//! The flags and cluster settings that concern the network. Fixed for one run of the agent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use cluster_settings::NetworkBackend;
use ipnet::IpNet;

use crate::family::IpFamily;

/// The name of the bridge that pods are attached to.
pub(crate) const BRIDGE: &str = "xebec0";

/// The bit of the packet mark that asks for masquerading. kube-proxy uses the same bit.
pub(crate) const MASQUERADE_MARK: u32 = 0x4000;

/// The group id under which the cluster DNS process runs. The nftables rules recognize that process's packets by this id. systemd leaves
/// this id unused.
pub(crate) const DNS_GROUP: u32 = 65_531;

/// Returns the source address that a node's DNS server uses to send to the pods of other nodes, so that NetworkPolicies can distinguish DNS
/// traffic from the node's other traffic. It is the last address of the node's `pod_cidr`. Returns `None` for a small IPv6 range, because a
/// pod may get the last address of such a range.
pub(crate) fn dns_source(pod_cidr: IpNet) -> Option<IpAddr> {
    let is_unused = pod_cidr.addr().is_ipv4() || pod_cidr.prefix_len() <= 96;
    is_unused.then(|| pod_cidr.broadcast())
}

/// The packet filter with which the service proxy installs the rules for Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProxyMode {
    /// The service proxy installs its rules with nftables, in one `nft` transaction.
    #[default]
    Nftables,
    /// The service proxy installs its rules with iptables, in one run of `iptables-restore`.
    Iptables,
}

const LOOPBACK: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];

/// One value of `--nodeport-addresses`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// The node's InternalIPs.
    Primary,
    /// `127.0.0.0/8` and `::1`.
    Localhost,
    /// All addresses, as by default.
    All,
    /// The node's addresses in this range.
    Within(IpNet),
}

/// A value of `--nodeport-addresses` is malformed.
#[derive(Debug, thiserror::Error)]
#[error("expected a CIDR such as 192.0.2.0/24, or primary, localhost or all")]
pub struct InvalidNodePortAddresses;

impl std::str::FromStr for NodePortAddresses {
    type Err = InvalidNodePortAddresses;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim() {
            "primary" => Ok(Self::Primary),
            "localhost" => Ok(Self::Localhost),
            "all" => Ok(Self::All),
            range => range.parse().map(Self::Within).map_err(|_| InvalidNodePortAddresses),
        }
    }
}

/// How packets reach the pods of other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Backend {
    /// Pod traffic to other nodes uses direct routes where they are verified to work, and VXLAN elsewhere.
    #[default]
    Auto,
    /// Pod traffic to another node uses a direct route, with that node's address as the gateway.
    Routes,
    /// Always sends pod traffic to other nodes through VXLAN.
    Vxlan,
    /// Sends all pod traffic between nodes through WireGuard.
    WireGuard,
    /// The pod network is provided by another CNI provider, not by Xebec.
    None,
}

impl From<NetworkBackend> for Backend {
    fn from(backend: NetworkBackend) -> Backend {
        match backend {
            NetworkBackend::Auto => Backend::Auto,
            NetworkBackend::Routes => Backend::Routes,
            NetworkBackend::Vxlan => Backend::Vxlan,
            NetworkBackend::WireGuard => Backend::WireGuard,
            NetworkBackend::None => Backend::None,
        }
    }
}

/// The flags and cluster settings that concern the network. Lists of addresses have at most one of each family, the primary first.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// The name of this node.
    pub node_name: String,
    /// `DATA_DIR/agent`, for checkpoints and the CNI configuration.
    pub agent_dir: PathBuf,
    /// This node's InternalIPs.
    pub node_ips: Vec<IpAddr>,
    /// This node's ExternalIPs.
    pub node_external_ips: Vec<IpAddr>,
    /// The name of the network interface through which other nodes are reached. With `None`, it is the interface that has the node's
    /// address.
    pub interface: Option<String>,
    /// The CIDR ranges from which all pods of the cluster get their addresses.
    pub cluster_cidrs: Vec<IpNet>,
    /// The CIDR ranges from which the cluster IPs of Services are allocated.
    pub service_cidrs: Vec<IpNet>,
    /// The addresses of the cluster DNS. If the list is empty, the node runs neither the DNS nor the service proxy.
    pub cluster_dns: Vec<IpAddr>,
    /// The cluster's domain, without a final dot.
    pub cluster_domain: String,
    /// The `resolv.conf` that lists the upstream resolvers, if it is not the host's.
    pub resolv_conf: Option<PathBuf>,
    /// How packets reach the pods of other nodes.
    pub backend: Backend,
    /// Whether to take VXLAN packets only from the cluster's nodes.
    pub vxlan_filter: bool,
    /// Whether the agent sets up the pod bridge and the CNI configuration. It does not with an external container runtime or with
    /// [`Backend::None`], because those bring their own pod network.
    pub pod_network: bool,
    /// Whether the CNI plugin `bandwidth` is installed.
    pub has_bandwidth_plugin: bool,
    /// Whether to add rules for pods to the host's firewall.
    pub firewall_rules: bool,
    /// Whether to run the service proxy.
    pub service_proxy: bool,
    /// Whether to enforce NetworkPolicies.
    pub network_policy: bool,
    /// Whether to serve the cluster DNS.
    pub dns: bool,
    /// Whether to announce the addresses of LoadBalancer Services.
    pub load_balancer: bool,
    /// The proxy mode, which selects whether the rules for Services are written with nftables or with iptables.
    pub proxy_mode: ProxyMode,
    /// The addresses at which NodePorts are open. As with kube-proxy, a family without an entry is not restricted.
    pub node_port_addresses: Vec<NodePortAddresses>,
    /// Whether the agent relays the NodePorts at `::1` if `node_port_addresses` names that address.
    pub may_relay_node_ports: bool,
    /// The port of the proxy's `/healthz` and `/livez`; 0 for none.
    pub proxy_healthz_port: u16,
    /// The port of the API on loopback; 0 for none.
    pub lb_server_port: u16,
    /// Where the proxy serves `/metrics` and `/proxyMode`.
    pub proxy_metrics_address: Option<SocketAddr>,
}

impl Config {
    /// Returns the ranges of `--nodeport-addresses`.
    pub(crate) fn node_port_cidrs(&self) -> Vec<IpNet> {
        let mut ranges = Vec::new();
        for addresses in &self.node_port_addresses {
            match addresses {
                NodePortAddresses::Primary => ranges.extend(self.node_ips.iter().copied().map(IpNet::from)),
                NodePortAddresses::Within(range) => ranges.push(*range),
                NodePortAddresses::Localhost => ranges.extend(LOOPBACK),
                NodePortAddresses::All => return Vec::new(),
            }
        }
        ranges
    }

    /// Returns whether the NodePorts are relayed at `::1`. A range of all addresses does not ask for that.
    pub(crate) fn relays_node_ports(&self) -> bool {
        let names_loopback = |addresses: &NodePortAddresses| match addresses {
            NodePortAddresses::Localhost => true,
            NodePortAddresses::Within(range) => range.prefix_len() > 0 && range.contains(&LOOPBACK[1]),
            NodePortAddresses::Primary | NodePortAddresses::All => false,
        };
        self.may_relay_node_ports && self.node_port_addresses.iter().any(names_loopback)
    }

    /// The cluster's address families, the primary first.
    pub fn families(&self) -> Vec<IpFamily> {
        let cidrs = self.cluster_cidrs.iter();
        cidrs.map(|cidr| IpFamily::of(cidr.addr())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodeport_addresses_take_keywords_and_only_loopback_by_name_is_relayed() {
        for (flag, ranges, is_relayed) in [
            ("localhost", "127.0.0.0/8 ::1/128", true),
            ("::1/128", "::1/128", true),
            ("::/0,127.0.0.0/8", "::/0 127.0.0.0/8", false),
            ("192.0.2.0/24,all", "", false),
            ("all,localhost", "", true),
        ] {
            let node_port_addresses = flag.split(',').map(|one| one.parse().unwrap()).collect();
            let config = Config { node_port_addresses, may_relay_node_ports: true, ..Config::default() };
            assert_eq!(Vec::from_iter(config.node_port_cidrs().iter().map(IpNet::to_string)).join(" "), ranges);
            assert_eq!(config.relays_node_ports(), is_relayed, "{flag}");
            assert!(!Config { may_relay_node_ports: false, ..config }.relays_node_ports());
        }
    }
}
