//! The service proxy: Services and EndpointSlices become rules of the kernel, changed in atomic transactions.
//!
//! A pure function makes one [`plan`] of all; [`nftables`] or [`iptables`] writes it as rules. [`apply`] and [`firewall`] are the edge
//! that talks to the kernel. It must not know how pods are run or how addresses are assigned.

mod apply;
mod endpoints;
mod firewall;
mod health;
mod iptables;
#[cfg(test)]
mod kernel_tests;
mod nftables;
mod plan;
mod service_health;
mod udp;

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::ProxyMode;
use crate::events::Recorder;
use crate::network::{NetworkError, Protocol, ServiceCache};
use crate::node::OwnNode;
pub(crate) use firewall::remove_rules;
pub(crate) use health::{Health, router as health_router};

/// What the proxy must know of this node and the cluster.
#[derive(Debug, Clone)]
pub struct ProxyConfig {
    /// How rules are put into the kernel.
    pub mode: ProxyMode,
    /// This node's name: endpoints on it are local ones.
    pub node_name: String,
    /// The addresses of all pods: traffic from elsewhere to a cluster IP is masqueraded.
    pub cluster_cidr: IpNet,
    /// The addresses of Services: those that belong to no Service are rejected.
    pub service_cidr: IpNet,
    /// The cluster DNS, answered by the agent itself: it gets no rule.
    pub cluster_dns: IpAddr,
}

/// A port of the node that leads to a pod (`hostPort`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// The node's address, or `None` for all of them.
    pub host_ip: Option<IpAddr>,
    /// The port on the node.
    pub host_port: u16,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The pod's address.
    pub pod_ip: IpAddr,
    /// The port in the pod.
    pub container_port: u16,
}

/// Why the proxy cannot work.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// `--proxy-mode iptables` was asked for, and nothing there can do it.
    #[error("proxy mode iptables needs iptables: install it with `apt-get install iptables`")]
    NoIptables,
    /// The network's own error.
    #[error(transparent)]
    Network(#[from] NetworkError),
}

/// What the proxy follows, and whom it tells.
pub(crate) struct Surroundings {
    pub(crate) services: Arc<ServiceCache>,
    /// What the pods on this node ask for.
    pub(crate) host_ports: watch::Receiver<Vec<HostPort>>,
    pub(crate) node: watch::Receiver<OwnNode>,
    pub(crate) health: Health,
    pub(crate) recorder: Recorder,
}

#[cfg(test)]
impl Surroundings {
    /// Services, and nothing else.
    pub(crate) fn alone(services: Arc<ServiceCache>) -> Surroundings {
        Surroundings {
            services,
            host_ports: watch::channel(Vec::new()).1,
            node: watch::channel(OwnNode::default()).1,
            health: Health::new(),
            recorder: Recorder::silent(),
        }
    }
}

/// Keeps the kernel's rules equal to the cluster's Services until `shutdown`. The rules stay when it ends.
///
/// Nothing is touched before Services and EndpointSlices have been listed once, so that a restart does not break what works.
pub(crate) async fn run(
    config: ProxyConfig,
    around: Surroundings,
    shutdown: CancellationToken,
) -> Result<(), ProxyError> {
    apply::run(config, around, shutdown).await
}
