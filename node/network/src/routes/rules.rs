//! Builds the nftables rules that are needed for pod traffic between nodes. It does no I/O.

use super::{RoutesConfig, vxlan};
use crate::config::Backend;
use crate::family::IpFamily;
use crate::kernel::ruleset::{Ruleset, full};

pub(super) const TABLE: &str = "xebec-tunnel";

/// The nftables rule that clamps the TCP maximum segment size in SYN packets to fit the MTU of the routes to both ends. It is needed
/// because a client outside the cluster may never get the ICMP message about the path MTU.
const CLAMP_MSS: &str = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu";

pub(super) fn deletion() -> String {
    format!("table inet {TABLE}\ndelete table inet {TABLE}\n")
}

/// Returns the nftables script that replaces the whole table of rules for pod traffic between nodes.
pub(super) fn render(config: &RoutesConfig) -> String {
    if config.backend == Backend::None {
        return deletion();
    }
    // A pod that could send our VXLAN packets to a node, masqueraded as its own node, could put any address inside. They are known by
    // the VNI, which covers every address of every node.
    let ours = format!("udp dport {} @th,96,24 {}", vxlan::PORT, vxlan::VNI);
    let (mut clamp, mut input, mut forward) = (Vec::new(), Vec::new(), Vec::new());
    for cidr in &config.cluster_cidrs {
        let ip = IpFamily::of(cidr.addr()).nft();
        let (from, to) = (format!("{ip} saddr {cidr}"), format!("{ip} daddr {cidr}"));
        clamp.extend([&from, &to].map(|pods| format!("{pods} {CLAMP_MSS} accept")));
        input.extend([&from, &to].map(|pods| format!("{ours} {pods} drop")));
        // Between pods they may pass: a cluster may run inside this one.
        forward.extend([format!("{ours} {to} accept"), format!("{ours} {from} drop")]);
    }
    let hook = |name| format!("type filter hook {name} priority filter; policy accept;");
    let mut table = Ruleset::default();
    table.hook("clamp-mss", &hook("forward"), clamp);
    if config.may_use_vxlan() {
        for (name, mut rules) in [("input", input), ("forward", forward)] {
            rules.push(format!("{ours} iifname \"xebec*\" drop"));
            table.hook(name, &hook(name), rules);
        }
    }
    full(&format!("inet {TABLE}"), &table)
}
