//! The sets, hooks and chains of the proxy's table that belong to no single Service.

use super::rules;
use crate::config::{BRIDGE, MASQUERADE_MARK};
use crate::family::IpFamily;
use crate::kernel::ruleset::Ruleset;
use crate::proxy::ProxyConfig;
use crate::proxy::plan::Plan;

/// The start of a rule that looks up the protocol and port of a packet to one of this node's addresses.
const LOCAL_PORT: &str = "fib daddr type local meta l4proto . th dport";

/// Returns the proxy's nftables rules for a cluster without Services.
pub(super) fn base_rules(plan: &Plan, config: &ProxyConfig) -> Ruleset {
    let mut set = sets(config.family());
    translation(&mut set, plan, config);
    masquerading(&mut set, config);
    if config.services {
        rejection(&mut set, config);
    } else if let Some(dns) = config.cluster_dns {
        untracked_dns(&mut set, dns);
    }
    set
}

/// Returns a ruleset that declares the nftables sets and maps that all Services share, without any elements.
pub(super) fn sets(family: IpFamily) -> Ruleset {
    let (mut set, ip, port) = (Ruleset::default(), family.nft_type(), "inet_proto . inet_service");
    set.set("map", "service-ips", &format!("type {ip} . {port} : verdict;"));
    set.set("map", "service-node-ports", &format!("type {port} : verdict;"));
    set.set("map", "host-ports", &format!("type {port} : verdict;"));
    set.set("set", "no-endpoint-ips", &format!("type {ip} . {port};"));
    set.set("set", "no-endpoint-node-ports", &format!("type {port};"));
    set.set("set", "hairpins", &format!("type {ip} . {ip};"));
    set.set("set", "pool-addresses", &format!("type {ip};"));
    set
}

/// Returns the rules that apply `lookup` to the packets at addresses with NodePorts.
fn node_ports(config: &ProxyConfig, lookup: &str) -> Vec<String> {
    config.at_node_port_addresses(&format!("{} daddr", config.family().nft()), &format!("{LOCAL_PORT} {lookup}"))
}

/// Adds the chains that translate packets for Services to their endpoints.
fn translation(set: &mut Ruleset, plan: &Plan, config: &ProxyConfig) {
    let (ip, pods) = (config.family().nft(), config.cluster_cidr);
    // From outside to a cluster IP: the response must come back through this node.
    let masquerade = |cidr| format!("{ip} saddr != {pods} {ip} daddr {cidr} jump mark-masquerade");
    let mut services: Vec<String> = config.service_cidrs.iter().map(masquerade).collect();
    services.push(format!("{ip} daddr . meta l4proto . th dport vmap @service-ips"));
    // What no Service has taken may be for a host in the range. The mark would masquerade it, and let it pass the firewall.
    let other_bits = !MASQUERADE_MARK;
    let unmark = |cidr| format!("{ip} daddr {cidr} meta mark set meta mark & {other_bits:#x}");
    services.extend(config.service_cidrs.iter().map(unmark));
    let without_node_ports = [
        // The cluster DNS has an address of this node, and ports of its own.
        config.cluster_dns.map(|dns| format!("{ip} daddr {dns} return")),
        Some(format!("{ip} daddr @pool-addresses return")),
        // The kernel does not route from ::1 to a pod.
        (config.family() == IpFamily::V6).then(|| "ip6 daddr ::1 return".to_owned()),
    ];
    services.extend(without_node_ports.into_iter().flatten());
    services.extend(node_ports(config, "vmap @service-node-ports"));
    services.push(format!("{LOCAL_PORT} vmap @host-ports"));
    set.fixed_chain("services", services);
    // Just after the priority of iptables, so that the owner's DNAT rules come first. The kernel cannot change the priority of a
    // chain, so another priority needs another name.
    for hook in ["prerouting", "output"] {
        let specification = format!("type nat hook {hook} priority -99; policy accept;");
        set.hook(&format!("dnat-{hook}"), &specification, rules(["jump services".to_owned()]));
        // The cluster DNS comes before them, because a rule for all local addresses, as for a port that Docker publishes, matches its
        // address too. A translation to the same address changes nothing, but makes the kernel skip the later chains.
        if let Some(dns) = config.cluster_dns {
            let early = format!("type nat hook {hook} priority -101; policy accept;");
            let mut queries = vec![format!("{ip} daddr {dns} jump services")];
            if !plan.dns_has_other_proxy {
                queries.push(format!("{ip} daddr {dns} dnat to {dns}"));
            }
            set.hook(&format!("dns-{hook}"), &early, queries);
        }
    }
}

/// Adds the chains that mark packets for masquerading, and that masquerade them. Hairpin packets, and packets that were forwarded from an
/// IPv4 loopback client by DNAT, are masqueraded too.
fn masquerading(set: &mut Ruleset, config: &ProxyConfig) {
    let (ip, mark) = (config.family().nft(), format!("{MASQUERADE_MARK:#x}"));
    set.fixed_chain("mark-masquerade", rules([format!("meta mark set meta mark or {mark}")]));
    let masqueraded = [
        // Without Services the mark is that of another proxy.
        config.services.then(|| format!("meta mark & {mark} == {mark} meta mark set meta mark xor {mark}")),
        Some(format!("ct status dnat {ip} saddr . {ip} daddr @hairpins")),
        // A client on the host's loopback network: its address means nothing elsewhere.
        (config.family() == IpFamily::V4).then(|| "ct status dnat oifname != \"lo\" ip saddr 127.0.0.0/8".to_owned()),
    ];
    let masqueraded = masqueraded.into_iter().flatten();
    set.hook(
        "nat-postrouting",
        "type nat hook postrouting priority srcnat - 5; policy accept;",
        masqueraded.map(|packets| format!("{packets} masquerade fully-random")).collect(),
    );
}

/// Adds the nftables chains that reject packets which no Service has translated, and which could reach nobody else.
///
/// Another host may have an address of the pool or of a Service range, and the node and its pods must still reach it. So a pool address
/// is closed only where it is parked, and to the hosts that send its packets here because this node announces it. An address of a Service
/// range is closed only if it is routed to the bridge.
fn rejection(set: &mut Ruleset, config: &ProxyConfig) {
    let ip = config.family().nft();
    let pods = config.cluster_cidr;
    let pool_ports = format!("{ip} daddr @pool-addresses meta l4proto {{ tcp, udp, sctp }}");
    // A reset says the same as port unreachable to a TCP client, but is not subject to the ICMP rate limit.
    let refuse = ["meta l4proto tcp reject with tcp reset", "reject"];
    set.fixed_chain("refuse", rules(refuse.map(str::to_owned)));
    let refused = [
        format!("{ip} daddr . meta l4proto . th dport @no-endpoint-ips goto refuse"),
        format!("{pool_ports} fib daddr type local goto refuse"),
        format!("{pool_ports} {ip} saddr != {pods} fib saddr type != local goto refuse"),
    ];
    // The node's own packets still name the bridge here after they were translated to an endpoint in the range, such as the cluster DNS.
    let unallocated = config
        .service_cidrs
        .iter()
        .map(|cidr| format!("{ip} daddr {cidr} oifname \"{BRIDGE}\" ct status & dnat == 0 goto refuse"));
    let unserved = node_ports(config, "@no-endpoint-node-ports goto refuse");
    set.fixed_chain("no-endpoints", refused.into_iter().chain(unserved).chain(unallocated).collect());
    for hook in ["input", "forward", "output"] {
        let specification = format!("type filter hook {hook} priority filter; policy accept;");
        let jump = rules(["ct state new jump no-endpoints".to_owned()]);
        set.hook(&format!("filter-{hook}"), &specification, jump);
    }
}

/// Adds rules that exempt the host's queries to the cluster DNS from connection tracking.
///
/// If kube-proxy runs in nftables mode, it drops the host's new connections to addresses in the service CIDR that it does not serve, such
/// as the address of the cluster DNS. An untracked packet never counts as a new connection, so it is not dropped. Queries that are
/// redirected to another address stay tracked, because the redirection needs connection tracking. The agent's own DNS probes are never
/// redirected, and so are always untracked.
fn untracked_dns(set: &mut Ruleset, dns: std::net::IpAddr) {
    let (ip, loopback) = (IpFamily::of(dns).nft(), net_util::loopback_of(dns));
    let untracked = [
        format!("{ip} daddr {dns} {ip} daddr . {ip} daddr != @hairpins notrack"),
        format!("{ip} daddr {dns} {ip} saddr {loopback} notrack"),
    ];
    set.hook("raw-output", "type filter hook output priority raw; policy accept;", rules(untracked));
}
