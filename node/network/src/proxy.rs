//! The service proxy, which turns Services and EndpointSlices into kernel rules and updates them in atomic transactions.
//!
//! A pure function makes a [`plan`] for each address family, covering all Services or only those that changed. [`nftables`] or [`iptables`]
//! renders the plan as rules, and [`apply`] and [`firewall`] do the I/O with the kernel. This module must not know how pods are run or how
//! addresses are assigned.
//!
//! Upstream: `pkg/proxy`.

mod addresses;
mod apply;
mod budget;
mod cluster_dns;
mod endpoints;
mod external_ips;
mod firewall;
mod health;
mod iptables;
#[cfg(test)]
mod kernel_tests;
mod loopback;
mod metrics;
mod nftables;
mod plan;
mod preflight;
mod service_health;
mod startup;
mod udp;

use std::net::IpAddr;
use std::sync::Arc;

use ::health::Check;
use ipnet::IpNet;

use tokio::sync::watch;

pub use crate::agent::HostPort;
use crate::agent::NodeAgent;
use crate::config::Config;
pub use crate::config::ProxyMode;
use crate::family::IpFamily;
use crate::kernel::nft;
use crate::local_node::LocalNode;
use crate::services::ServiceCache;
pub(crate) use apply::run;
pub(crate) use firewall::remove_rules;
pub(crate) use health::{Health, router as health_router};
pub(crate) use metrics::router as metrics_router;
pub(crate) use preflight::check_support;
pub(crate) use startup::Saved;

/// The settings of this node and the cluster that the proxy needs, for one address family.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    /// The backend with which the proxy writes its rules to the kernel.
    pub mode: ProxyMode,
    /// Whether the proxy writes rules for Services. Rules for host ports are always written.
    pub services: bool,
    /// Whether `nft` can keep the endpoints of many Services in one map.
    pub endpoint_maps: bool,
    /// This node's name: endpoints on it are local ones.
    pub node_name: String,
    /// This node's InternalIP.
    pub node_ip: Option<IpAddr>,
    /// The CIDR that contains the addresses of all pods. Traffic to a cluster IP from outside this CIDR is masqueraded.
    pub cluster_cidr: IpNet,
    /// The CIDR ranges of cluster IPs. Traffic to them that no Service takes is rejected if the host has no route for it.
    pub service_cidrs: Vec<IpNet>,
    /// The ranges of the addresses at which NodePorts are open. If there is none, they are open at all addresses.
    pub node_port_cidrs: Vec<IpNet>,
    /// Whether the agent relays the NodePorts at the loopback address, because the kernel cannot.
    pub relays_node_ports: bool,
    /// The address of the cluster DNS, if each node serves DNS itself. The proxy writes no rule for this address while the DNS Service has
    /// no selector.
    pub cluster_dns: Option<IpAddr>,
    /// The port of the API on loopback; 0 for none.
    pub lb_server_port: u16,
}

impl ProxyConfig {
    /// Returns one proxy configuration for each of the cluster's IP families.
    pub(crate) async fn of(config: &Config) -> Vec<ProxyConfig> {
        let endpoint_maps = nft::is_at_least(nftables::ENDPOINT_MAPS_SINCE).await;
        let services = config.service_proxy;
        let of = |cluster_cidr: &IpNet| {
            let family = IpFamily::of(cluster_cidr.addr());
            ProxyConfig {
                // The chains of mode iptables have the names of a kube-proxy that may run in our place.
                mode: if services { config.proxy_mode } else { ProxyMode::Nftables },
                services,
                endpoint_maps,
                node_name: config.node_name.clone(),
                node_ip: family.address(&config.node_ips),
                cluster_cidr: *cluster_cidr,
                service_cidrs: if services { family.cidrs(&config.service_cidrs) } else { Vec::new() },
                node_port_cidrs: family.cidrs(&config.node_port_cidrs()),
                relays_node_ports: family == IpFamily::V6 && config.relays_node_ports(),
                cluster_dns: family.address(&config.cluster_dns).filter(|_| config.dns),
                lb_server_port: config.lb_server_port,
            }
        };
        config.cluster_cidrs.iter().map(of).collect()
    }

    /// Returns `rule` once for each range in which NodePorts are open. `destination` is the syntax that matches such a range.
    fn at_node_port_addresses(&self, destination: &str, rule: &str) -> Vec<String> {
        if self.node_port_cidrs.is_empty() {
            return vec![rule.to_owned()];
        }
        self.node_port_cidrs.iter().map(|range| format!("{destination} {range} {rule}")).collect()
    }

    fn family(&self) -> IpFamily {
        IpFamily::of(self.cluster_cidr.addr())
    }

    /// Returns the configuration of the node `a` in the tests' cluster.
    #[cfg(any(test, feature = "testbed"))]
    pub(crate) fn example(mode: ProxyMode, family: IpFamily) -> ProxyConfig {
        let [node, pods, services, dns] = match family {
            IpFamily::V4 => ["192.0.2.2", "10.42.0.0/16", "10.43.0.0/16", "10.43.0.10"],
            IpFamily::V6 => ["2001:db8::2", "fd42::/56", "fd43::/112", "fd43::a"],
        };
        ProxyConfig {
            mode,
            services: true,
            endpoint_maps: false,
            node_name: "a".into(),
            node_ip: node.parse().ok(),
            cluster_cidr: pods.parse().expect("a CIDR"),
            service_cidrs: vec![services.parse().expect("a CIDR")],
            node_port_cidrs: Vec::new(),
            relays_node_ports: false,
            cluster_dns: dns.parse().ok(),
            lb_server_port: 6444,
        }
    }
}

/// The state that the service proxy watches, such as Services and host ports, and the handles through which it reports its health and
/// problems.
pub(crate) struct ProxyInputs {
    pub(crate) services: Arc<ServiceCache>,
    /// The Services and host ports that the service proxy saved to disk in the agent's previous run.
    pub(crate) saved: Option<Saved>,
    /// The host ports that the pods on this node request.
    pub(crate) host_ports: watch::Receiver<Vec<HostPort>>,
    pub(crate) node: watch::Receiver<LocalNode>,
    pub(crate) health: Health,
    pub(crate) check: Check,
    pub(crate) agent: Arc<dyn NodeAgent>,
}

#[cfg(any(test, feature = "testbed"))]
impl ProxyInputs {
    /// Creates proxy inputs that contain only Services: no host ports, no saved state, and no information about the local node.
    pub(crate) fn alone(services: Arc<ServiceCache>, agent: Arc<dyn NodeAgent>) -> ProxyInputs {
        ProxyInputs {
            services,
            saved: None,
            check: ::health::Health::default().check("proxy", ""),
            host_ports: watch::channel(Vec::new()).1,
            node: watch::channel(LocalNode::default()).1,
            health: Health::new(),
            agent,
        }
    }
}
