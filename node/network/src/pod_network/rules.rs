//! The node's nftables rules for the pod network. They route pod traffic on the bridge, masquerade traffic that leaves the cluster, and
//! keep the loopback network private to the node.
//!
//! A frame from one pod to another on the same bridge would bypass connection tracking, and the response to a translated connection would
//! arrive untranslated. Instead of relying on the `br_netfilter` module, the rules address such frames to the bridge itself, which routes
//! them. This module must not know single Services.

use super::plan::{Plan, Subnet};
use super::{BRIDGE, sysctls};
use crate::config::{DNS_GROUP, MASQUERADE_MARK, dns_source};
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::nft;

pub(super) const TABLE: &str = "xebec-pods";

/// The nftables rule that accepts IPv6 neighbour discovery packets between pods, so that they are not routed. Routing would lower their hop
/// limit, which must stay unchanged.
const KEEP_NDP: &str = "    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept\n";

fn deletion() -> String {
    let delete = |family| format!("table {family} {TABLE}\ndelete table {family} {TABLE}\n");
    let ipv6 = sysctls::has_ipv6().then_some("ip6");
    ["bridge", "ip"].into_iter().chain(ipv6).map(delete).collect()
}

/// Renders the pod network's nftables rules as text that replaces the previous rules.
pub(super) fn render(plan: &Plan) -> String {
    let mac = plan.mac_text();
    let routed = plan.subnets.iter().map(|subnet| {
        let (ip, pods, gateway) = (subnet.family.nft(), subnet.pod_cidr, subnet.gateway);
        let first = if subnet.family == IpFamily::V6 { KEEP_NDP } else { "" };
        format!(
            "{first}    {ip} saddr {pods} {ip} daddr {pods} {ip} daddr != {gateway} ether daddr != {mac} \
             meta pkttype != {{ broadcast, multicast }} ether daddr set {mac} meta pkttype set host\n"
        )
    });
    let routed: String = routed.collect();
    let bridge = format!(
        "table bridge {TABLE} {{
  chain prerouting {{
    type filter hook prerouting priority -300; policy accept;
{routed}  }}
}}
"
    );
    let tables: String = plan.subnets.iter().map(table).collect();
    deletion() + &bridge + &tables
}

/// Renders one family's table. It masquerades just after the priority of iptables, so that the owner's SNAT rules always come first.
fn table(subnet: &Subnet) -> String {
    let (ip, pods, cluster) = (subnet.family.nft(), subnet.pod_cidr, subnet.cluster_cidr);
    let (multicast, own) = match subnet.family {
        IpFamily::V4 => (
            "224.0.0.0/4",
            r#"chain prerouting {
    type filter hook prerouting priority raw; policy accept;
    iifname != "lo" ip daddr 127.0.0.0/8 drop
    iifname != "lo" ip saddr 127.0.0.0/8 drop
  }"#
            .to_owned(),
        ),
        // Pod traffic enters and leaves by the same bridge, and IPv6 has no sysctl that stops redirects.
        IpFamily::V6 => (
            "ff00::/8",
            format!(
                r#"chain output {{
    type filter hook output priority raw; policy accept;
    oifname "{BRIDGE}" icmpv6 type nd-redirect drop
  }}"#
            ),
        ),
    };
    let dns = dns_chain(subnet).unwrap_or_default();
    let services = services_chain(subnet);
    format!(
        r#"table {ip} {TABLE} {{
  {own}{dns}{services}
  chain forward {{
    type filter hook forward priority filter; policy accept;
    iifname "{BRIDGE}" ct state invalid drop
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat + 1; policy accept;
    {ip} saddr {pods} {ip} daddr != {{ {cluster}, {multicast} }} oifname != {{ "{BRIDGE}", "lo" }} masquerade fully-random
  }}
}}
"#
    )
}

/// Renders the nftables chain that gives a dedicated source address to the queries that this node's DNS sends to pods on other nodes. The
/// chain runs before the service proxy would masquerade the queries. It clears the proxy's masquerade mark, which would otherwise apply to
/// the tunnel's outer packet.
fn dns_chain(subnet: &Subnet) -> Option<String> {
    let source = subnet.cluster_dns.and(dns_source(subnet.pod_cidr))?;
    let (ip, pods, cluster) = (subnet.family.nft(), subnet.pod_cidr, subnet.cluster_cidr);
    let other_bits = !MASQUERADE_MARK;
    Some(format!(
        "
  chain dns {{
    type nat hook postrouting priority srcnat - 10; policy accept;
    meta skgid {DNS_GROUP} {ip} daddr {cluster} {ip} daddr != {pods} meta mark set meta mark & {other_bits:#x} snat to {source} fully-random
  }}"
    ))
}

/// Renders the nftables chain that sets the source address of connections to Services, whichever proxy has translated them.
///
/// The node's own connections to a cluster IP get the bridge's address, which every pod can answer, whatever route they began on. Marked
/// connections are masqueraded here because the place of a proxy's rule in iptables' `POSTROUTING` depends on the order of starts.
fn services_chain(subnet: &Subnet) -> String {
    let ip = subnet.family.nft();
    let gateway = subnet.gateway;
    let unmark = format!("meta mark set meta mark & {:#x}", !MASQUERADE_MARK);
    let mut rules = Vec::new();
    for range in &subnet.service_cidrs {
        let from_node = format!("ct original {ip} daddr {range} fib saddr type local");
        for endpoints in [format!("{ip} daddr {}", subnet.cluster_cidr), "oifname \"lo\"".to_owned()] {
            rules.push(format!("{from_node} {endpoints} {unmark} snat to {gateway}"));
        }
    }
    let rules = rules.join("\n    ");
    format!(
        "
  chain services {{
    type nat hook postrouting priority srcnat - 8; policy accept;
    ct status & dnat == 0 return
    {rules}
    meta mark & {MASQUERADE_MARK:#x} != 0 {unmark} masquerade fully-random
  }}"
    )
}

/// Applies the pod network's rules in one transaction.
pub(super) async fn apply(plan: &Plan) -> Result<(), NetworkError> {
    nft::apply(TABLE, &render(plan)).await
}

pub(super) async fn remove() -> Result<(), NetworkError> {
    nft::apply(TABLE, &deletion()).await
}
