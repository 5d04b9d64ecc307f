//! What Services and host ports ask for, for every proxy mode: a pure function of the cluster and this node.
//!
//! It must not know rules.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::endpoints::{NodeTopology, PortEndpoints, endpoints, ready_here};
use super::udp::UdpFrontends;
use super::{HostPort, ProxyConfig};
use crate::services::{Key, ServiceInfo, ServicePort, ServiceState};

/// Everything that the proxy does.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Ports at addresses of Services.
    pub(super) ports: Vec<PlannedPort>,
    pub(super) host_ports: Vec<HostPort>,
    pub(super) udp: UdpFrontends,
    /// Services whose load balancers ask this node.
    pub(super) health_checks: BTreeMap<Key, HealthCheck>,
}

/// A port of a Service that has addresses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlannedPort {
    pub(super) service: Arc<ServiceInfo>,
    pub(super) port: ServicePort,
    pub(super) endpoints: PortEndpoints,
}

/// What a load balancer asks: whether this node has endpoints of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HealthCheck {
    pub(super) port: u16,
    pub(super) endpoints: usize,
}

impl Plan {
    /// The same input gives the same plan. `zone` is the node's.
    pub(super) fn new(
        state: &ServiceState,
        config: &ProxyConfig,
        zone: &str,
        host_ports: &[HostPort],
    ) -> Plan {
        let node = config.node_name.as_str();
        let mut plan = Plan {
            host_ports: host_ports.to_vec(),
            ..Plan::default()
        };
        for service in state.services() {
            if !service.proxied || service.cluster_ips.contains(&config.cluster_dns) {
                continue;
            }
            for port in &service.ports {
                let endpoints = endpoints(state, service, port, NodeTopology { node, zone });
                plan.udp.service(service, port, &endpoints);
                if !service.headless {
                    plan.ports.push(PlannedPort {
                        service: service.clone(),
                        port: port.clone(),
                        endpoints,
                    });
                }
            }
            if service.health_check_node_port != 0 {
                let check = HealthCheck {
                    port: service.health_check_node_port,
                    endpoints: ready_here(state, service, node),
                };
                plan.health_checks.insert(service.key(), check);
            }
        }
        host_ports.iter().for_each(|port| plan.udp.host_port(port));
        plan
    }
}

impl PlannedPort {
    /// Whether anything but the cluster IP leads here.
    pub(super) fn has_external(&self) -> bool {
        !self.service.external_ips.is_empty()
            || !self.service.load_balancer_ips.is_empty()
            || self.port.node_port != 0
    }

    /// Whether some traffic goes to endpoints on this node only.
    pub(super) fn uses_local(&self) -> bool {
        self.service.internal_local || (self.has_external() && self.service.external_local)
    }

    /// There is no endpoint: clients are rejected at once.
    pub(super) fn is_unavailable(&self) -> bool {
        self.endpoints.cluster.is_empty() && self.endpoints.local.is_empty()
    }

    /// The networks that may use the load balancer's addresses; none if all may.
    pub(super) fn source_ranges(&self) -> Vec<String> {
        let ranges = self.service.source_ranges.iter();
        let ranges: Vec<String> = ranges
            .filter(|range| matches!(range.addr(), IpAddr::V4(_)))
            .map(|range| range.trunc().to_string())
            .collect();
        match ranges.iter().any(|range| range == "0.0.0.0/0") {
            true => Vec::new(),
            false => ranges,
        }
    }
}

/// The IPv4 addresses among others.
pub(super) fn ipv4(addresses: &[IpAddr]) -> impl Iterator<Item = Ipv4Addr> {
    addresses.iter().filter_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    })
}
