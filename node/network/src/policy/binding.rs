//! Builds the rules that restrict each port of the bridge to its pod's addresses. It does no I/O.
//!
//! Policies match addresses and are evaluated in the routing layer. A pod must therefore send only from its own addresses, and a frame that
//! is bridged directly between ports must not carry data to or from an isolated pod. Devices that belong to no sandbox are not restricted.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use network_policy::Direction;

use super::sandboxes::Sandbox;
use crate::kernel::ruleset::Ruleset;

const TO_MANY: &str = "meta pkttype { broadcast, multicast }";

pub(super) fn rules(sandboxes: &[Sandbox], isolated: &BTreeSet<(IpAddr, Direction)>) -> Ruleset {
    let mut set = Ruleset::default();
    set.set("map", "ports", "type ifname : verdict;");
    set.set("set", "ingress-isolated", "type ifname;");
    // After the pod network has addressed frames between pods to the bridge, and before `br_netfilter`.
    let hook = "type filter hook prerouting priority -290; policy accept;";
    set.hook("from-pods", hook, vec!["iifname vmap @ports".to_owned()]);
    let to_pods = [
        "oifname != @ingress-isolated accept",
        "ether type arp accept",
        "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        &format!("{TO_MANY} drop"),
    ];
    let hook = "type filter hook forward priority -290; policy accept;";
    set.hook("to-pods", hook, to_pods.map(str::to_owned).into());
    for sandbox in sandboxes {
        let is = |direction| (sandbox.ips.iter()).any(|ip| isolated.contains(&(*ip, direction)));
        let name = format!("\"{}\"", sandbox.port);
        let chain = set.chain("port", port_rules(sandbox, is(Direction::Egress)));
        set.element("ports", name.clone(), format!("goto {chain}"));
        if is(Direction::Ingress) {
            set.element("ingress-isolated", name, String::new());
        }
    }
    set
}

fn port_rules(sandbox: &Sandbox, egress_is_isolated: bool) -> Vec<String> {
    let mac = sandbox.mac.map(|byte| format!("{byte:02x}")).join(":");
    let sources = sandbox.ips.iter().map(|ip| match ip {
        IpAddr::V4(ip) => format!("ip saddr {ip}"),
        IpAddr::V6(ip) => format!("ip6 saddr {ip}"),
    });
    let mut rules = vec![format!("ether saddr != {mac} drop")];
    let mut to_many = Vec::new();
    for ip in &sandbox.ips {
        match ip {
            IpAddr::V4(ip) => {
                rules.insert(1, format!("ip saddr {ip} meta pkttype host accept"));
                rules.push(format!("arp saddr ether {mac} arp saddr ip {ip} accept"));
            }
            IpAddr::V6(ip) => rules.extend(ipv6_rules(*ip, link_local(sandbox.mac))),
        }
    }
    if !egress_is_isolated {
        to_many.extend(sources.map(|source| format!("{source} {TO_MANY} accept")));
    }
    [rules, to_many, vec!["drop".to_owned()]].concat()
}

/// Returns the nftables rules that allow a pod's port on the bridge to send only from the pod's own IPv6 addresses. Neighbor discovery may
/// only mention the pod's own addresses, and a pod may not act as a router.
fn ipv6_rules(ip: Ipv6Addr, link_local: Ipv6Addr) -> Vec<String> {
    let mut rules = vec![
        format!("ip6 saddr {ip} meta l4proto != ipv6-icmp meta pkttype host accept"),
        "icmpv6 type { nd-router-advert, nd-redirect } drop".to_owned(),
    ];
    for own in [ip, link_local] {
        // The target address, which older versions of nft have no word for.
        let target = format!("@th,64,128 {:#x}", own.to_bits());
        let source = format!("ip6 saddr {{ {ip}, {link_local} }}");
        rules.push(format!("{source} icmpv6 type nd-neighbor-advert {target} accept"));
        rules.push(format!("ip6 saddr {own} icmpv6 type nd-neighbor-solicit accept"));
    }
    rules.push("icmpv6 type nd-neighbor-advert drop".to_owned());
    // A bridge with a multicast querier sends solicitations only to those who have reported.
    rules.push(format!("ip6 saddr {link_local} icmpv6 type mld2-listener-report accept"));
    rules.push(format!("ip6 saddr {ip} meta pkttype host accept"));
    rules
}

/// Returns the IPv6 link-local address that the kernel derives from a MAC address (modified EUI-64).
fn link_local([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    let interface = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(interface))
}
