//! Builds the nftables rules that are needed for pod traffic between nodes. It does no I/O.

use super::kernel::FAMILIES;
use super::nodes::NodeNetwork;
use super::plan::Source;
use super::{Nodes, RoutesConfig, vxlan};
use crate::config::Backend;
use crate::family::IpFamily;
use crate::kernel::ruleset::{Ruleset, difference, full};

pub(super) const TABLE: &str = "xebec-tunnel";

/// The nftables rule that clamps the TCP maximum segment size in SYN packets to fit the MTU of the routes to both ends. It is needed
/// because a client outside the cluster may never get the ICMP message about the path MTU.
const CLAMP_MSS: &str = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu";

/// Matches the UDP packets that Tailscale itself sends. It tries every address of a peer, including the bridge's, and so could run through the
/// pod network that runs through it.
const OF_TAILSCALE: &str = "meta l4proto udp meta mark & 0xff0000 == 0x80000";

pub(super) fn deletion() -> String {
    format!("table inet {TABLE}\ndelete table inet {TABLE}\n")
}

/// Returns the nftables script that replaces the whole table of rules for pod traffic between nodes.
pub(super) fn render(config: &RoutesConfig, nodes: &Nodes, source: Source) -> String {
    if config.backend == Backend::None {
        return deletion();
    }
    // A pod that could send our VXLAN packets to a node, masqueraded as its own node, could put any address inside. They are known by
    // the VNI, which covers every address of every node.
    let ours = format!("udp dport {} @th,96,24 {}", vxlan::PORT, vxlan::VNI);
    let tunnels = format!("oifname {{ {} }}", cluster_settings::joined(FAMILIES.map(vxlan::device)));
    let [mut clamp, mut input, mut forward, mut output, mut masquerade] = [const { Vec::new() }; 5];
    for cidr in &config.cluster_cidrs {
        let ip = IpFamily::of(cidr.addr()).nft();
        let (from, to) = (format!("{ip} saddr {cidr}"), format!("{ip} daddr {cidr}"));
        clamp.extend([&from, &to].map(|pods| format!("{pods} {CLAMP_MSS} accept")));
        input.extend([&from, &to].map(|pods| format!("{ours} {pods} drop")));
        // Between pods they may pass: a cluster may run inside this one.
        forward.extend([format!("{ours} {to} accept"), format!("{ours} {from} drop")]);
        output.push(format!("{OF_TAILSCALE} {to} drop"));
        // Replies to any other address would bypass the tunnel.
        masquerade.push(format!("{ip} saddr != {cidr} {to} {tunnels} masquerade fully-random"));
    }
    output.extend(config.vxlan_interface().map(|name| format!("{ours} oifname != {name:?} drop")));
    let hook = |name| format!("type filter hook {name} priority filter; policy accept;");
    let mut table = Ruleset::default();
    table.hook("clamp-mss", &hook("forward"), clamp);
    // It comes before a Service's address is translated into a pod's.
    table.hook("output", "type filter hook output priority raw; policy accept;", output);
    if config.may_use_vxlan() {
        let trial = format!("{ours} @th,176,48 0x{}", hex::encode(vxlan::TRIAL_MAC));
        input.extend(only_from_nodes(if config.vxlan_filter { &ours } else { &trial }, nodes, &mut table));
        for (name, mut rules) in [("input", input), ("forward", forward)] {
            rules.push(format!("{ours} iifname \"xebec*\" drop"));
            table.hook(name, &hook(name), rules);
        }
        table.hook("postrouting", "type nat hook postrouting priority srcnat + 1; policy accept;", masquerade);
    }
    let name = format!("inet {TABLE}");
    match source {
        Source::Api => full(&name, &table),
        // The sets keep their addresses, which may be newer than the checkpoint.
        Source::Checkpoint => {
            format!("add table {name}\nflush table {name}\n{}", difference(&name, &Ruleset::default(), &table).concat())
        }
    }
}

/// Adds the sets of the nodes' addresses to `table`, and returns the rules that drop `packets` from any other address.
fn only_from_nodes(packets: &str, nodes: &Nodes, table: &mut Ruleset) -> [String; 2] {
    let set = |family: IpFamily| format!("nodes-{}", family.nft());
    for family in FAMILIES {
        table.set("set", &set(family), &format!("type {};", family.nft_type()));
    }
    for address in nodes.values().flat_map(NodeNetwork::published) {
        table.element(&set(IpFamily::of(address)), address.to_string(), String::new());
    }
    FAMILIES.map(|family| format!("{packets} {} saddr != @{} drop", family.nft(), set(family)))
}
