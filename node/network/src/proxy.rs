//! The service proxy: Services and EndpointSlices become rules of the kernel, changed in atomic transactions.
//!
//! A pure function makes one [`plan`] of all; [`nftables`] or [`iptables`] writes it as rules. [`apply`] and [`firewall`] are the edge
//! that talks to the kernel. It must not know how pods are run or how addresses are assigned.
//!
//! Upstream: `pkg/proxy`.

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
mod startup;
mod udp;

use std::net::IpAddr;
use std::sync::Arc;

use ::health::Check;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::agent::NodeAgent;
use crate::local_node::LocalNode;
use crate::services::{Protocol, ServiceCache};
pub(crate) use apply::run;
pub(crate) use firewall::remove_rules;
pub(crate) use health::{Health, router as health_router};
pub(crate) use startup::Saved;

/// How Service rules reach the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ProxyMode {
    /// One `nft` transaction.
    #[default]
    Nftables,
    /// One `iptables-restore`.
    Iptables,
}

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
    /// The cluster DNS, which each node serves itself: it gets no rule.
    pub cluster_dns: IpAddr,
}

/// A port of the node that leads to a pod (`hostPort`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

/// What the proxy watches, and where it reports.
pub(crate) struct ProxyInputs {
    pub(crate) services: Arc<ServiceCache>,
    /// The checkpoint of the former run.
    pub(crate) saved: Option<Saved>,
    /// What the pods on this node ask for.
    pub(crate) host_ports: watch::Receiver<Vec<HostPort>>,
    pub(crate) node: watch::Receiver<LocalNode>,
    pub(crate) health: Health,
    pub(crate) check: Check,
    pub(crate) agent: Arc<dyn NodeAgent>,
}

#[cfg(any(test, feature = "testbed"))]
impl ProxyInputs {
    /// Services, and nothing else.
    pub(crate) fn alone(services: Arc<ServiceCache>) -> ProxyInputs {
        ProxyInputs {
            services,
            saved: None,
            check: ::health::Health::default().check("proxy", ""),
            host_ports: watch::channel(Vec::new()).1,
            node: watch::channel(LocalNode::default()).1,
            health: Health::new(),
            agent: Arc::new(crate::testbed::NoAgent),
        }
    }
}
