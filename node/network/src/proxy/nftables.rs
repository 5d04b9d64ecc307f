//! Translates the proxy's plan into nftables rules, as a [`Ruleset`]. It does no I/O, and does not depend on how the rules reach the
//! kernel.
//!
//! One map leads from address, protocol and port to the chain of a Service port, so that the cost of a packet does not grow with the number
//! of Services.
//!
//! Upstream: `pkg/proxy/nftables`.

mod base;
mod names;
mod table;

use std::net::{IpAddr, SocketAddr};

use names::{Names, identifier};
pub(super) use table::Table;

use super::plan::PlannedPort;
use super::{HostPort, ProxyConfig};
use crate::family::IpFamily;
use crate::kernel::ruleset::Ruleset;
use crate::services::{ServiceInfo, ServicePort};

/// The first version of `nft` that is known to accept `numgen` in the key of a named map.
pub(super) const ENDPOINT_MAPS_SINCE: [u32; 3] = [1, 0, 6];
/// The name prefix of the nftables map and chain that all cluster IPs with the same number of endpoints share. That number is appended to
/// the prefix.
const ENDPOINT_MAP: &str = "endpoints-";

/// Returns the nftables family and name of the table that only the service proxy uses.
pub(super) fn table_name(family: IpFamily) -> String {
    format!("{} xebec", family.nft())
}

/// Returns the nftables rules for the ports of one Service. The same input always gives the same rules.
fn service_rules(ports: &[PlannedPort], config: &ProxyConfig) -> Ruleset {
    let mut builder = Builder::new(config);
    ports.iter().for_each(|port| builder.port(port));
    builder.ruleset
}

fn host_port_rules(ports: &[HostPort], config: &ProxyConfig) -> Ruleset {
    let mut builder = Builder::new(config);
    ports.iter().for_each(|port| builder.host_port(port));
    builder.ruleset
}

struct Builder<'a> {
    config: &'a ProxyConfig,
    /// The nftables word for the IP family: `ip` or `ip6`.
    ip: &'static str,
    ruleset: Ruleset,
}

fn rules<const N: usize>(rules: [String; N]) -> Vec<String> {
    rules.into()
}

impl Builder<'_> {
    fn new(config: &ProxyConfig) -> Builder<'_> {
        Builder { config, ip: config.family().nft(), ruleset: base::sets(config.family()) }
    }

    /// Adds the address of an endpoint on this node to the nftables set `hairpins`, so that the endpoint can reach itself through a
    /// Service.
    fn hairpin(&mut self, ip: IpAddr) {
        self.ruleset.element("hairpins", format!("{ip} . {ip}"), String::new());
    }

    /// Adds the endpoints of a cluster IP to the nftables map that all cluster IPs with the same number of endpoints share. The cluster IP
    /// then needs no chain of its own. This is faster, because both `nft` and the kernel iterate over all chains for every change, but not
    /// over the elements of a map.
    fn map_endpoints(&mut self, planned: &PlannedPort, endpoints: &[SocketAddr]) {
        let (ip, count, port) = (self.ip, endpoints.len(), &planned.port);
        let name = format!("{ENDPOINT_MAP}{count}");
        let key = format!("{ip} daddr . meta l4proto . th dport . numgen random mod {count}");
        if !self.ruleset.sets.contains_key(&name) {
            self.ruleset.set("map", &name, &format!("typeof {key} : {ip} daddr . th dport;"));
            let rule = format!("meta l4proto {{ tcp, udp, sctp }} dnat {ip} to {key} map @{name}");
            // Twice: a lookup may miss an element that is replaced at that moment.
            self.ruleset.fixed_chain(&name, rules([rule.clone(), rule]));
        }
        for address in &planned.service.cluster_ips {
            for (i, to) in endpoints.iter().enumerate() {
                let key = format!("{address} . {} . {} . {i}", port.protocol.lowercase(), port.port);
                self.ruleset.element(&name, key, format!("{} . {}", to.ip(), to.port()));
            }
        }
        self.dispatch("service-ips", &planned.service.cluster_ips, port, &format!("goto {name}"));
    }

    fn port(&mut self, planned: &PlannedPort) {
        let PlannedPort { service, port, endpoints } = planned;
        for ip in planned.pool_addresses() {
            self.ruleset.element("pool-addresses", ip.to_string(), String::new());
        }
        if planned.is_unavailable() {
            self.unavailable(service, port);
            self.guard_unavailable(planned);
            return;
        }
        for local in &endpoints.local {
            self.hairpin(local.ip());
        }
        let is_plain = service.affinity.is_none() && !planned.has_external() && !planned.uses_local();
        if self.config.endpoint_maps && is_plain && !endpoints.cluster.is_empty() {
            self.map_endpoints(planned, &endpoints.cluster);
            return;
        }
        let names = Names::new(service, port);
        let cluster = self.balance(&names, "svc", service, port, &endpoints.cluster);
        let local = if planned.uses_local() {
            self.balance(&names, "local", service, port, &endpoints.local)
        } else {
            String::new()
        };
        let internal = if service.internal_local { &local } else { &cluster };
        self.dispatch("service-ips", &service.cluster_ips, port, internal);
        if !planned.has_external() {
            return;
        }
        let entry = self.external(&names, service, &cluster, &local);
        self.dispatch("service-ips", &service.external_ips, port, &entry);
        if !service.load_balancer_ips.is_empty() {
            let guarded = self.guard(&names, &planned.source_ranges(), &entry);
            self.dispatch("service-ips", &service.load_balancer_ips, port, &guarded);
        }
        self.dispatch_node_port("service-node-ports", port, &entry);
    }

    /// Makes every address of a Service without endpoints refuse connections.
    fn unavailable(&mut self, service: &ServiceInfo, port: &ServicePort) {
        let addresses = [&service.cluster_ips, &service.external_ips, &service.load_balancer_ips];
        for addresses in addresses {
            self.dispatch("no-endpoint-ips", addresses, port, "");
        }
        self.dispatch_node_port("no-endpoint-node-ports", port, "");
    }

    /// Applies `loadBalancerSourceRanges` to a Service without endpoints: a client outside the ranges gets no response, while other clients
    /// are refused.
    fn guard_unavailable(&mut self, planned: &PlannedPort) {
        let PlannedPort { service, port, .. } = planned;
        let ranges = planned.source_ranges();
        if !ranges.is_empty() && !service.load_balancer_ips.is_empty() {
            let guarded = self.guard(&Names::new(service, port), &ranges, "accept");
            self.dispatch("service-ips", &service.load_balancer_ips, port, &guarded);
        }
    }

    /// Adds one element to the nftables set or map `set` for each of the `addresses`. The key is the address with the protocol and number
    /// of `port`, and the value is `verdict`.
    fn dispatch(&mut self, set: &str, addresses: &[IpAddr], port: &ServicePort, verdict: &str) {
        for ip in addresses {
            let key = format!("{ip} . {} . {}", port.protocol.lowercase(), port.port);
            self.ruleset.element(set, key, verdict.to_owned());
        }
    }

    /// Adds the NodePort of `port`, if it has one, to the nftables set or map `set`, with the value `verdict`.
    fn dispatch_node_port(&mut self, set: &str, port: &ServicePort, verdict: &str) {
        if port.node_port != 0 {
            let key = format!("{} . {}", port.protocol.lowercase(), port.node_port);
            self.ruleset.element(set, key, verdict.to_owned());
        }
    }

    /// Adds an nftables chain that spreads new connections to a Service port over `endpoints`, and returns the verdict that leads to that
    /// chain. Without endpoints, the verdict is `drop`.
    fn balance(
        &mut self,
        names: &Names,
        prefix: &str,
        service: &ServiceInfo,
        port: &ServicePort,
        endpoints: &[SocketAddr],
    ) -> String {
        if endpoints.is_empty() {
            return "drop".to_owned();
        }
        let chain = names.chain(prefix);
        let protocol = port.protocol.lowercase();
        let count = endpoints.len();
        let rules = match service.affinity {
            None => {
                let targets: Vec<String> =
                    endpoints.iter().enumerate().map(|(i, a)| format!("{i} : {} . {}", a.ip(), a.port())).collect();
                let targets = targets.join(", ");
                vec![format!("meta l4proto {protocol} dnat to numgen random mod {count} map {{ {targets} }}")]
            }
            Some(affinity) => {
                let mut rules = Vec::with_capacity(count + 1);
                let mut targets = Vec::with_capacity(count);
                for (i, address) in endpoints.iter().enumerate() {
                    let (remembered, target) = self.sticky(names, protocol, *address, affinity.timeout_seconds);
                    rules.push(format!("{} saddr @{remembered} goto {target}", self.ip));
                    targets.push(format!("{i} : goto {target}"));
                }
                rules.push(format!("numgen random mod {count} vmap {{ {} }}", targets.join(", ")));
                rules
            }
        };
        let chain = self.ruleset.chain(&chain, rules);
        format!("goto {chain}")
    }

    /// Adds the session affinity set of an endpoint, and the chain that records the client in that set and forwards to the endpoint.
    /// Returns the names of the set and of the chain. `seconds` is the affinity timeout.
    fn sticky(&mut self, names: &Names, protocol: &str, address: SocketAddr, seconds: u32) -> (String, String) {
        let endpoint_id = format!("{}/{}", identifier(address.ip()), address.port());
        // The timeout is part of the name, since a set's specification cannot be changed.
        let remembered = names.endpoint(&format!("clients{seconds}s"), &endpoint_id);
        let target = names.endpoint("ep", &endpoint_id);
        let kind = self.config.family().nft_type();
        let specification = format!("type {kind}; flags dynamic, timeout; timeout {seconds}s;");
        self.ruleset.set("set", &remembered, &specification);
        let rules = rules([
            format!("update @{remembered} {{ {} saddr }}", self.ip),
            format!("meta l4proto {protocol} dnat to {address}"),
        ]);
        let target = self.ruleset.chain(&target, rules);
        (remembered, target)
    }

    /// Adds the chain that handles a Service's traffic to NodePorts, external addresses and load balancer addresses, and returns the `goto`
    /// statement that leads to it. `cluster` and `local` are the statements that send traffic to all endpoints and to this node's
    /// endpoints.
    fn external(&mut self, names: &Names, service: &ServiceInfo, cluster: &str, local: &str) -> String {
        let chain = names.chain("ext");
        let cluster_cidr = self.config.cluster_cidr;
        let rules = if service.external_local {
            // Pods and this node itself are no outsiders: they may use every endpoint.
            rules([
                format!("{} saddr {cluster_cidr} {cluster}", self.ip),
                "fib saddr type local jump mark-masquerade".to_owned(),
                format!("fib saddr type local {cluster}"),
                local.to_owned(),
            ])
        } else {
            rules(["jump mark-masquerade".to_owned(), cluster.to_owned()])
        };
        let chain = self.ruleset.chain(&chain, rules);
        format!("goto {chain}")
    }

    /// Adds an nftables chain that applies the verdict `entry` to packets from `ranges`, the Service's `loadBalancerSourceRanges`, and
    /// drops all other packets. Returns the verdict that goes to this chain, or `entry` itself if `ranges` is empty.
    fn guard(&mut self, names: &Names, ranges: &[String], entry: &str) -> String {
        if ranges.is_empty() {
            return entry.to_owned();
        }
        let chain = names.chain("lb");
        // One rule per range: the ranges of a set may not overlap.
        let mut rules: Vec<String> = ranges.iter().map(|range| format!("{} saddr {range} {entry}", self.ip)).collect();
        rules.push("drop".to_owned());
        let chain = self.ruleset.chain(&chain, rules);
        format!("goto {chain}")
    }

    fn host_port(&mut self, host_port: &HostPort) {
        let (protocol, port) = (host_port.protocol.lowercase(), host_port.host_port);
        let pod = SocketAddr::new(host_port.pod_ip, host_port.container_port);
        let chain = format!("host-{protocol}/{port}-{}/{}", identifier(pod.ip()), pod.port());
        let rule = format!("meta l4proto {protocol} dnat to {pod}");
        let chain = self.ruleset.chain(&chain, rules([rule]));
        self.hairpin(pod.ip());
        let (set, key) = match host_port.address() {
            Some(ip) => ("service-ips", format!("{ip} . {protocol} . {port}")),
            None => ("host-ports", format!("{protocol} . {port}")),
        };
        self.ruleset.element(set, key, format!("goto {chain}"));
    }
}

#[cfg(test)]
mod tests;
