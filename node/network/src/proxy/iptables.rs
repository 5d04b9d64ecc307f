//! Translates the service proxy's plan into iptables chains with kube-proxy's names and structure, and returns them as [`Tables`]. It does
//! no I/O.
//!
//! The `nat` table translates Service addresses to endpoints. A packet that it cannot translate reaches the `filter` table with its
//! original destination, and is stopped there. This module must not depend on how the rules reach the kernel.
//!
//! Upstream: `pkg/proxy/iptables`.

mod names;
pub(super) mod text;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::plan::{Plan, PlannedPort};
use super::{HostPort, ProxyConfig};
use crate::config::BRIDGE;
use crate::family::IpFamily;
use names::Names;
use text::{Chains, Tables};

/// The bit of the packet mark that asks for masquerading.
const MARK: &str = "0x4000/0x4000";
/// The name of two iptables chains. In the table `nat`, the chain redirects packets for Services to their endpoints. In the table `filter`,
/// it stops packets for Services that were not redirected.
const SERVICES: &str = "KUBE-SERVICES";
const NODE_PORTS: &str = "KUBE-NODEPORTS";
const POSTROUTING: &str = "KUBE-POSTROUTING";
const MARK_MASQUERADE: &str = "KUBE-MARK-MASQ";
const REJECT: &str = "KUBE-REJECT";
const DNS: &str = "XEBEC-DNS";

/// The jump rules from the host's chains to ours, each as table, chain and rule.
pub(super) const JUMPS: [[&str; 3]; 6] = [
    ["nat", "PREROUTING", "-m comment --comment xebec-services -j KUBE-SERVICES"],
    ["nat", "OUTPUT", "-m comment --comment xebec-services -j KUBE-SERVICES"],
    ["nat", "POSTROUTING", "-m comment --comment xebec-services -j KUBE-POSTROUTING"],
    ["filter", "INPUT", NEW_CONNECTIONS],
    ["filter", "FORWARD", NEW_CONNECTIONS],
    ["filter", "OUTPUT", NEW_CONNECTIONS],
];
/// The jumps that come after the owner's DNAT rules.
pub(super) const DNAT_JUMPS: [[&str; 3]; 2] = [JUMPS[0], JUMPS[1]];
/// The jumps that come before them, because a rule for all local addresses, as for a port that Docker publishes, matches the address of the
/// cluster DNS too.
pub(super) const DNS_JUMPS: [[&str; 3]; 2] = [["nat", "PREROUTING", TO_DNS], ["nat", "OUTPUT", TO_DNS]];
const TO_DNS: &str = "-m comment --comment xebec-dns -j XEBEC-DNS";
const NEW_CONNECTIONS: &str = "-m conntrack --ctstate NEW -m comment --comment xebec-services -j KUBE-SERVICES";
/// The iptables comment that marks rules as those of Xebec's service proxy, and not those of a kube-proxy.
pub(super) const MARKER_COMMENT: &str = "xebec-services";

/// Returns the iptables rules that implement `plan`. The same input always gives the same rules.
pub(super) fn rules_of(plan: &Plan, config: &ProxyConfig) -> Tables {
    let mut builder = Builder { config, tables: Tables::default() };
    builder.begin();
    for port in plan.services.values().flatten() {
        builder.port(port);
    }
    for port in &plan.host_ports {
        builder.host_port(port);
    }
    let ports = plan.services.values().flatten();
    builder.end(&ports.flat_map(PlannedPort::pool_addresses).copied().collect());
    builder.tables
}

struct Builder<'a> {
    config: &'a ProxyConfig,
    tables: Tables,
}

/// Returns the iptables arguments that match packets to `port` at `address`, or at any address if that is `None`. `about` becomes the
/// rule's comment.
fn to(about: &str, address: Option<IpAddr>, protocol: &str, port: u16) -> String {
    let at = address.map_or_else(String::new, |address| format!("-d {address} "));
    format!("{at}-p {protocol} -m {protocol} --dport {port} -m comment --comment {about}")
}

/// Returns the match for packets to a Service's port at `address`.
fn to_service(planned: &PlannedPort, address: IpAddr) -> String {
    let about = Names::new(&planned.service, &planned.port).readable;
    let protocol = planned.port.protocol.lowercase();
    to(&about, Some(address), protocol, planned.port.port)
}

/// Returns the match for packets to a Service's NodePort.
fn to_node_port(planned: &PlannedPort) -> String {
    let about = Names::new(&planned.service, &planned.port).readable;
    let protocol = planned.port.protocol.lowercase();
    to(&about, None, protocol, planned.port.node_port)
}

impl Builder<'_> {
    fn nat(&mut self, chain: &str, rule: String) {
        add(&mut self.tables.nat, chain, rule);
    }

    fn filter(&mut self, chain: &str, rule: String) {
        add(&mut self.tables.filter, chain, rule);
    }

    /// Adds the service proxy's fixed iptables rules, such as those for masquerading, which precede the rules of all Services.
    fn begin(&mut self) {
        let cluster = self.config.cluster_cidr;
        // From outside to a cluster IP: the response must come back through this node.
        for services in &self.config.service_cidrs {
            self.nat(SERVICES, format!("! -s {cluster} -d {services} -j {MARK_MASQUERADE}"));
        }
        self.tables.nat.entry(DNS.into()).or_default();
        if let Some(dns) = self.config.cluster_dns {
            self.nat(DNS, format!("-d {dns} -j {SERVICES}"));
            self.nat(DNS, format!("-d {dns} -j ACCEPT"));
        }
        self.tables.nat.entry(NODE_PORTS.into()).or_default();
        self.nat(MARK_MASQUERADE, "-j MARK --or-mark 0x4000".into());
        self.nat(POSTROUTING, format!("-m mark ! --mark {MARK} -j RETURN"));
        // Else the packet around this one, on its way to another node, would be masqueraded as well.
        self.nat(POSTROUTING, "-j MARK --xor-mark 0x4000".into());
        self.nat(POSTROUTING, "-j MASQUERADE --random-fully".into());
        // A reset says the same as port unreachable to a TCP client, but is not subject to the ICMP rate limit.
        self.filter(REJECT, "-p tcp -j REJECT --reject-with tcp-reset".into());
        self.filter(REJECT, "-j REJECT".into());
    }

    /// Adds the rules that come after the rules of all Services: the jump to the NodePort chain, and the rejection of packets that no
    /// Service has matched.
    fn end(&mut self, pool_addresses: &BTreeSet<IpAddr>) {
        // What no Service has taken may be for a host in the range. The mark would masquerade it, and let it pass the firewall.
        for services in &self.config.service_cidrs {
            self.nat(SERVICES, format!("-d {services} -j MARK --set-xmark 0x0/0x4000"));
        }
        let dns = self.config.cluster_dns;
        // These addresses of the node have no NodePorts. The kernel does not route from ::1 to a pod.
        let loopback = (self.config.family() == IpFamily::V6).then_some(Ipv6Addr::LOCALHOST.into());
        for address in pool_addresses.iter().chain(&loopback) {
            self.nat(SERVICES, format!("-d {address} -j RETURN"));
        }
        // The cluster DNS has an address of this node, and ports of its own.
        let not_dns = dns.map_or_else(String::new, |dns| format!("! -d {dns} "));
        self.nat(SERVICES, format!("{not_dns}-m addrtype --dst-type LOCAL -j {NODE_PORTS}"));
        self.tables.filter.entry(SERVICES.into()).or_default();
        // Other hosts may have such addresses too, and stay reachable for the node and its pods, as in the mode `nftables`.
        let pods = self.config.cluster_cidr;
        for address in pool_addresses {
            for protocol in ["tcp", "udp", "sctp"] {
                let packets = format!("-d {address} -p {protocol} -m addrtype");
                self.filter(SERVICES, format!("{packets} --dst-type LOCAL -j {REJECT}"));
                self.filter(SERVICES, format!("! -s {pods} {packets} ! --src-type LOCAL -j {REJECT}"));
            }
        }
        for services in &self.config.service_cidrs {
            self.filter(SERVICES, format!("-d {services} -o {BRIDGE} -m conntrack ! --ctstate DNAT -j {REJECT}"));
        }
    }

    fn port(&mut self, planned: &PlannedPort) {
        let (service, endpoints) = (&planned.service, &planned.endpoints);
        if planned.is_unavailable() {
            let all = [&service.cluster_ips, &service.external_ips, &service.load_balancer_ips];
            all.into_iter().for_each(|ips| self.stop(planned, ips, REJECT));
            self.stop_node_port(planned, REJECT);
            return;
        }
        let names = Names::new(service, &planned.port);
        let cluster = names.chain("SVC");
        self.balance(&names, &cluster, planned, &endpoints.cluster);
        let mut local = None;
        if planned.uses_local() && !endpoints.local.is_empty() {
            let chain = names.chain("SVL");
            self.balance(&names, &chain, planned, &endpoints.local);
            local = Some(chain);
        }
        match (service.internal_local, &local) {
            (false, _) => self.dispatch(planned, &service.cluster_ips, &cluster),
            (true, Some(local)) => self.dispatch(planned, &service.cluster_ips, local),
            (true, None) => self.stop(planned, &service.cluster_ips, "DROP"),
        }
        if planned.has_external() {
            self.external(&names, planned, &cluster, local.as_deref());
        }
    }

    /// Adds iptables rules that send packets for the service port `planned` at any of the `addresses` to `chain`.
    fn dispatch(&mut self, planned: &PlannedPort, addresses: &[IpAddr], chain: &str) {
        for ip in addresses.iter().copied() {
            let packets = to_service(planned, ip);
            self.nat(SERVICES, format!("{packets} -j {chain}"));
        }
    }

    /// Adds filter rules for packets that are sent to the port `planned` at one of `addresses` and that were not translated to an endpoint.
    /// `how` is the iptables target that drops or rejects them.
    fn stop(&mut self, planned: &PlannedPort, addresses: &[IpAddr], how: &str) {
        for ip in addresses.iter().copied() {
            let packets = to_service(planned, ip);
            self.filter(SERVICES, format!("{packets} -j {how}"));
        }
    }

    fn stop_node_port(&mut self, planned: &PlannedPort, how: &str) {
        if planned.port.node_port != 0 {
            let packets = to_node_port(planned);
            let rule = format!("-m addrtype --dst-type LOCAL {packets} -j {how}");
            for rule in self.config.at_node_port_addresses("-d", &rule) {
                self.filter(SERVICES, rule);
            }
        }
    }

    /// Adds the rules for traffic to NodePorts, external addresses and load balancer addresses.
    fn external(&mut self, names: &Names, planned: &PlannedPort, cluster: &str, local: Option<&str>) {
        let service = &planned.service;
        let entry = names.chain("EXT");
        if service.external_local {
            // Pods and this node itself are no outsiders: they may use every endpoint.
            let pods = self.config.cluster_cidr;
            self.nat(&entry, format!("-s {pods} -j {cluster}"));
            self.nat(&entry, format!("-m addrtype --src-type LOCAL -j {MARK_MASQUERADE}"));
            self.nat(&entry, format!("-m addrtype --src-type LOCAL -j {cluster}"));
            match local {
                Some(local) => self.nat(&entry, format!("-j {local}")),
                None => {
                    self.stop(planned, &service.external_ips, "DROP");
                    self.stop(planned, &service.load_balancer_ips, "DROP");
                    self.stop_node_port(planned, "DROP");
                }
            }
        } else {
            self.nat(&entry, format!("-j {MARK_MASQUERADE}"));
            self.nat(&entry, format!("-j {cluster}"));
        }
        self.dispatch(planned, &service.external_ips, &entry);
        let ranges = planned.source_ranges();
        if ranges.is_empty() {
            self.dispatch(planned, &service.load_balancer_ips, &entry);
        } else if !service.load_balancer_ips.is_empty() {
            let guard = names.chain("FW");
            for range in ranges {
                self.nat(&guard, format!("-s {range} -j {entry}"));
            }
            self.dispatch(planned, &service.load_balancer_ips, &guard);
            if local.is_some() || !service.external_local {
                self.stop(planned, &service.load_balancer_ips, "DROP");
            }
        }
        if planned.port.node_port != 0 {
            let packets = to_node_port(planned);
            for rule in self.config.at_node_port_addresses("-d", &format!("{packets} -j {entry}")) {
                self.nat(NODE_PORTS, rule);
            }
        }
    }

    /// Adds rules that spread new connections over endpoints. A client with session affinity is first sent to its previous endpoint.
    fn balance(&mut self, names: &Names, chain: &str, planned: &PlannedPort, endpoints: &[SocketAddr]) {
        let affinity = planned.service.affinity;
        let targets = endpoints.iter().map(|address| (names.endpoint(*address), address));
        let targets: Vec<_> = targets.collect();
        if let Some(affinity) = affinity {
            let seconds = affinity.timeout_seconds;
            for (target, _) in &targets {
                let known = format!("-m recent --name {target} --rcheck --seconds {seconds} --reap");
                self.nat(chain, format!("{known} -j {target}"));
            }
        }
        for (i, (target, address)) in targets.iter().enumerate() {
            let rule = match targets.len() - i {
                1 => format!("-j {target}"),
                left => format!("-m statistic --mode random --probability {} -j {target}", part(left)),
            };
            self.nat(chain, rule);
            // The cluster's chain and the local one share it.
            self.tables.nat.remove(target);
            let remember = affinity.map(|_| format!("-m recent --name {target} --set "));
            let protocol = planned.port.protocol.lowercase();
            self.translate(target, protocol, **address, &remember.unwrap_or_default());
        }
    }

    /// Adds to `chain` the DNAT rules that send packets to the endpoint `to`. `also` holds additional iptables arguments for the DNAT rule.
    /// Packets from that endpoint to itself are masqueraded, so that the endpoint does not see its own address as the client's.
    fn translate(&mut self, chain: &str, protocol: &str, to: SocketAddr, also: &str) {
        self.nat(chain, format!("-s {} -j {MARK_MASQUERADE}", to.ip()));
        let rule = format!("-p {protocol} -m {protocol} {also}-j DNAT --to-destination {to}");
        self.nat(chain, rule);
    }

    fn host_port(&mut self, port: &HostPort) {
        let (protocol, at) = (port.protocol.lowercase(), port.address());
        let entry = if at.is_some() { SERVICES } else { NODE_PORTS };
        let pod = SocketAddr::new(port.pod_ip, port.container_port);
        let chain = names::host_port(port);
        let packets = to("hostPort", at, protocol, port.host_port);
        self.nat(entry, format!("{packets} -j {chain}"));
        // A client on the host's loopback network: its address means nothing elsewhere.
        self.tables.nat.remove(&chain);
        if pod.is_ipv4() {
            self.nat(&chain, format!("-s 127.0.0.0/8 -j {MARK_MASQUERADE}"));
        }
        self.translate(&chain, protocol, pod, "");
    }
}

fn add(chains: &mut Chains, chain: &str, rule: String) {
    chains.entry(chain.to_owned()).or_default().push(rule);
}

/// Returns `1 / left` as text: the probability with which an iptables rule picks one of a Service's `left` remaining endpoints.
fn part(left: usize) -> String {
    let left = u32::try_from(left).unwrap_or(u32::MAX);
    format!("{:.10}", 1.0 / f64::from(left))
}

#[cfg(test)]
mod tests;
