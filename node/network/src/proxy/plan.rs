//! Computes the proxy's plan for Services and host ports in one address family. The plan depends only on the state of the cluster and this
//! node, and is the same for every proxy mode.
//!
//! This module must not depend on iptables or nftables rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use corev1_helpers::{Labels, k3s_load_balancer};
use ipnet::IpNet;

use super::cluster_dns::or_built_in;
use super::endpoints::{NodeTopology, PortEndpoints, endpoints, ready_here};
use super::external_ips::Conflict;
use super::udp::UdpFrontends;
use super::{HostPort, ProxyConfig};
use crate::family::IpFamily;
use crate::services::{Key, ServiceInfo, ServicePort, ServiceState, compact};

/// Returns whether a LoadBalancer Service may use this port at 127.0.0.1. Port 53 and the ports from 10000 up are excluded, because the
/// host's resolver, the agent and the container runtime listen on such ports. So is the port of the API on loopback.
fn is_free_at_localhost(port: u16, config: &ProxyConfig) -> bool {
    config.family() == IpFamily::V4 && port < 10_000 && port != 53 && port != config.lb_server_port
}

/// The state of this node that the service proxy's rules depend on, besides Services and host ports. When it changes, the rules of all
/// Services are computed again.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NodeState {
    pub(super) zone: String,
    /// The host ports that lead to the cluster DNS while it does not listen on port 53.
    pub(super) dns_redirects: Vec<HostPort>,
    /// The addresses at which this node serves LoadBalancer Services that have no address of their own.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Whether this node also serves LoadBalancer Services at 127.0.0.1.
    pub(super) at_localhost: bool,
    /// The labels by which a load balancer chooses its nodes.
    pub(super) labels: Labels,
    /// The Services with an entry in `externalIPs` that would take an address and port from a LoadBalancer Service.
    pub(super) conflicts: BTreeMap<Key, Conflict>,
    /// The Services that get no proxy rules because they exceed their namespace's size limit.
    pub(super) rejected: BTreeSet<Key>,
}

impl NodeState {
    /// Returns whether this node serves a LoadBalancer Service at `addresses`, even if the Service's status does not list them.
    pub(super) fn serves_at_own_addresses(&self, service: &ServiceInfo) -> bool {
        service.at_node_addresses && k3s_load_balancer::serves(&service.node_selector, &self.labels)
    }
}

/// What the service proxy's rules must do for all Services or for some of them, and for the host ports.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) services: BTreeMap<Key, Vec<PlannedPort>>,
    pub(super) host_ports: Vec<HostPort>,
    /// Whether another proxy sends the queries for the cluster DNS to pods, so that no rule may claim its address.
    pub(super) dns_has_other_proxy: bool,
    /// For each Service with a `healthCheckNodePort`, the health check that this node serves to the Service's load balancer.
    pub(super) health_checks: BTreeMap<Key, HealthCheck>,
    /// The keys of the Services whose proxy rules this plan describes, including Services that get no rules. `None` means all Services.
    scope: Option<BTreeSet<Key>>,
}

/// One port of a Service that gets proxy rules, together with the port's endpoints.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PlannedPort {
    /// The Service that this port belongs to, reduced to the addresses and source ranges of the IP family that is being planned.
    pub(super) service: Arc<ServiceInfo>,
    pub(super) port: ServicePort,
    pub(super) endpoints: PortEndpoints,
}

/// A load balancer's health check, which asks whether this node has endpoints of a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HealthCheck {
    pub(super) port: u16,
    pub(super) endpoints: usize,
}

impl Plan {
    /// Computes the proxy's plan for the Services in `scope`, or for all Services if `scope` is `None`. The same input always gives the
    /// same plan.
    pub(super) fn new(
        state: &ServiceState,
        scope: Option<&BTreeSet<Key>>,
        config: &ProxyConfig,
        own: &NodeState,
        host_ports: &[HostPort],
    ) -> Plan {
        let (node, family) = (config.node_name.as_str(), config.family());
        let here = NodeTopology { node, zone: &own.zone, family };
        // The redirects of the cluster DNS end while its Service selects pods.
        let replaced_dns =
            config.cluster_dns.filter(|ip| state.service_of_cluster_ip(*ip).is_some_and(|s| s.has_selector));
        let host_ports = host_ports.iter().filter(|port| port.is_in(family) && Some(port.pod_ip) != replaced_dns);
        let mut plan = Plan {
            host_ports: host_ports.cloned().collect(),
            dns_has_other_proxy: !config.services && replaced_dns.is_some(),
            scope: scope.cloned(),
            ..Plan::default()
        };
        let services = state.some_services(scope).into_iter();
        for service in services.filter(|s| is_proxied(s, config) && !own.rejected.contains(&s.key())) {
            let service = in_family(service, config, own);
            let conflict = own.conflicts.get(&service.key());
            let mut variants = BTreeMap::from([(Frontends::default(), service.clone())]);
            let ports = service.ports.iter().map(|port| PlannedPort {
                service: variants
                    .entry(Frontends::of(
                        &service,
                        port,
                        own.at_localhost && is_free_at_localhost(port.port, config),
                        conflict,
                    ))
                    .or_insert_with_key(|frontends| frontends.apply(&service, conflict))
                    .clone(),
                port: port.clone(),
                endpoints: or_built_in(
                    endpoints(state, &service, port, here),
                    &service,
                    port,
                    config,
                    &own.dns_redirects,
                ),
            });
            plan.services.insert(service.key(), compact(ports));
            if service.health_check_node_port != 0 {
                let check =
                    HealthCheck { port: service.health_check_node_port, endpoints: ready_here(state, &service, here) };
                plan.health_checks.insert(service.key(), check);
            }
        }
        plan
    }

    /// Merges `newer`, a plan of proxy rules for some or all Services, into this plan. The time that it takes depends only on the number of
    /// Services in `newer`. Returns what was replaced: the previous entries of the Services that changed, and the previous host ports.
    pub(super) fn merge(&mut self, mut newer: Plan) -> Plan {
        let all = || self.services.keys().chain(newer.services.keys()).cloned().collect();
        let scope = newer.scope.take().unwrap_or_else(all);
        let mut before =
            Plan { host_ports: std::mem::replace(&mut self.host_ports, newer.host_ports), ..Plan::default() };
        self.dns_has_other_proxy = newer.dns_has_other_proxy;
        for key in scope {
            match newer.health_checks.remove(&key) {
                Some(check) => self.health_checks.insert(key.clone(), check),
                None => self.health_checks.remove(&key),
            };
            let old = match newer.services.remove(&key) {
                Some(ports) => self.services.insert(key.clone(), ports),
                None => self.services.remove(&key),
            };
            if old.as_ref() != self.services.get(&key) {
                before.services.insert(key, old.unwrap_or_default());
            }
        }
        before
    }

    /// The ports of one Service.
    pub(super) fn ports_of(&self, key: &Key) -> &[PlannedPort] {
        self.services.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the ports at cluster IPs that a [merge](Self::merge) has added. `before` is what that merge has returned.
    pub(super) fn new_cluster_ports(&self, before: &Plan) -> BTreeSet<SocketAddr> {
        let ports_in = |plan: &Plan| {
            let mut all = BTreeSet::new();
            for planned in before.services.keys().flat_map(|key| plan.ports_of(key)) {
                all.extend(planned.service.cluster_ips.iter().map(|ip| SocketAddr::new(*ip, planned.port.port)));
            }
            all
        };
        &ports_in(self) - &ports_in(before)
    }

    /// Returns the UDP ports and addresses of `services` and of the host ports, each with the endpoints that may answer there.
    pub(super) fn udp<'a>(&self, services: impl Iterator<Item = &'a Key>) -> UdpFrontends {
        let mut udp = UdpFrontends::default();
        for planned in services.flat_map(|key| self.ports_of(key)) {
            udp.service(&planned.service, &planned.port, &planned.endpoints);
        }
        self.host_ports.iter().for_each(|port| udp.host_port(port));
        udp
    }
}

/// Returns whether the proxy writes rules for a Service in the IP family of `config`. The Service needs a cluster IP of that family.
fn is_proxied(service: &ServiceInfo, config: &ProxyConfig) -> bool {
    let served_here = |ip| Some(ip) == config.cluster_dns && !service.has_selector;
    let cluster_ip = config.family().address(&service.cluster_ips);
    config.services && service.proxied && cluster_ip.is_some_and(|ip| !served_here(ip))
}

/// The ways in which a Service's addresses are adjusted for one of its ports: dropping the load balancer addresses, adding localhost, or
/// dropping external IPs that a load balancer already uses. Ports with the same adjustments share one adjusted copy of the Service.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Frontends {
    without_balancer: bool,
    with_localhost: bool,
    is_in_conflict: bool,
}

impl Frontends {
    fn of(service: &ServiceInfo, port: &ServicePort, at_localhost: bool, conflict: Option<&Conflict>) -> Self {
        let key = (port.protocol, port.port);
        Self {
            without_balancer: service.granted_ports.as_ref().is_some_and(|granted| !granted.contains(&key)),
            with_localhost: at_localhost && service.at_node_addresses,
            is_in_conflict: conflict.is_some_and(|conflict| conflict.ports.contains(&key)),
        }
    }

    fn apply(&self, service: &ServiceInfo, conflict: Option<&Conflict>) -> Arc<ServiceInfo> {
        let mut service = service.clone();
        if self.without_balancer {
            service.load_balancer_ips.clear();
        } else if self.with_localhost {
            service.load_balancer_ips.push(Ipv4Addr::LOCALHOST.into());
        }
        if let Some(conflict) = conflict.filter(|_| self.is_in_conflict) {
            service.external_ips.retain(|ip| !conflict.addresses.contains(ip));
        }
        Arc::new(service)
    }
}

/// Returns the Service reduced to the addresses of one IP family. As with kube-proxy, source ranges restrict only their own family.
fn in_family(service: &Arc<ServiceInfo>, config: &ProxyConfig, own: &NodeState) -> Arc<ServiceInfo> {
    let ours = |ip: &IpAddr| IpFamily::of(*ip) == config.family();
    let mut seen = ServiceInfo::clone(service);
    seen.cluster_ips.retain(ours);
    seen.external_ips.retain(ours);
    seen.load_balancer_ips.retain(ours);
    let ranges = &mut seen.source_ranges;
    ranges.retain(|range| ours(&range.addr()));
    if ranges.iter().any(|range| range.prefix_len() == 0) {
        ranges.clear();
    }
    // A node that holds a load balancer's address uses it as the source of its own connections there.
    if config.node_ip.is_some_and(|ip| ranges.iter().any(|range| range.contains(&ip))) {
        ranges.extend(seen.load_balancer_ips.iter().copied().map(IpNet::from));
    }
    seen.at_node_addresses = own.serves_at_own_addresses(service);
    if seen.at_node_addresses {
        // The bridge, the tunnels and the cluster DNS have addresses of this node too.
        let is_inside =
            |ip: &IpAddr| config.service_cidrs.iter().chain([&config.cluster_cidr]).any(|cidr| cidr.contains(ip));
        let further =
            own.addresses.iter().filter(|ip| ours(ip) && !is_inside(ip) && !service.load_balancer_ips.contains(ip));
        seen.load_balancer_ips.extend(further);
    }
    if seen == **service { service.clone() } else { Arc::new(seen) }
}

impl HostPort {
    /// Returns the node address that the host port is bound to, or `None` if it is on all addresses.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_unspecified())
    }

    /// Returns whether this host port takes the same traffic as `other`.
    pub(crate) fn replaces(&self, other: &HostPort) -> bool {
        let key = |port: &HostPort| (port.host_ip, port.host_port, port.protocol, port.pod_ip.is_ipv4());
        key(self) == key(other)
    }

    fn is_in(&self, family: IpFamily) -> bool {
        let mut addresses = self.address().into_iter().chain([self.pod_ip]);
        addresses.all(|ip| IpFamily::of(ip) == family)
    }
}

impl PlannedPort {
    /// Returns whether this port is reachable by anything other than its cluster IP.
    pub(super) fn has_external(&self) -> bool {
        !self.service.external_ips.is_empty() || !self.service.load_balancer_ips.is_empty() || self.port.node_port != 0
    }

    /// Returns whether a `Local` traffic policy, internal or external, restricts some of this port's traffic to endpoints on this node.
    pub(super) fn uses_local(&self) -> bool {
        self.service.internal_local || (self.has_external() && self.service.external_local)
    }

    /// Returns whether the port has no endpoint, so that clients are rejected at once.
    pub(super) fn is_unavailable(&self) -> bool {
        self.endpoints.cluster.is_empty() && self.endpoints.local.is_empty()
    }

    /// Returns the source ranges that may use the load balancer's addresses. An empty list allows all clients.
    pub(super) fn source_ranges(&self) -> Vec<String> {
        let ranges = self.service.source_ranges.iter();
        ranges.map(|range| range.trunc().to_string()).collect()
    }

    /// Returns the Service's addresses from the load balancer pool, which a node holds for this Service alone. Traffic to them must not
    /// reach the node's own ports.
    pub(super) fn pool_addresses(&self) -> &[IpAddr] {
        if self.service.pool_address { &self.service.load_balancer_ips } else { &[] }
    }
}
