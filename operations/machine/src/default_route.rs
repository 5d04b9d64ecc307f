//! Finds the interface of the default route in the main routing table, as k3s does. A VPN that takes all traffic by a routing rule
//! leaves that table alone.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/net/interface.go`.

/// `RTF_GATEWAY` and `RTF_REJECT`.
const GATEWAY: u32 = 0x0002;
const REJECT: u32 = 0x0200;

pub(crate) fn interface(is_ipv6: bool) -> Option<String> {
    let table = std::fs::read_to_string(if is_ipv6 { "/proc/net/ipv6_route" } else { "/proc/net/route" }).ok()?;
    best(&table).map(str::to_owned)
}

fn best(table: &str) -> Option<&str> {
    table.lines().filter_map(default_route).min_by_key(|(rank, _)| *rank).map(|(_, interface)| interface)
}

/// Parses a line of either file, and returns the rank and the interface of a default route.
fn default_route(line: &str) -> Option<((bool, u32), &str)> {
    let hex = |text| u32::from_str_radix(text, 16).ok();
    let (interface, flags, rank) = match Vec::from_iter(line.split_whitespace())[..] {
        [interface, "00000000", _, flags, _, _, metric, "00000000", _, _, _] => {
            (interface, hex(flags)?, (false, metric.parse().ok()?))
        }
        // This file mixes all tables. The route of a VPN's own table has no gateway.
        [_, "00", _, _, _, metric, _, _, flags, interface] => {
            (interface, hex(flags)?, (hex(flags)? & GATEWAY == 0, hex(metric)?))
        }
        _ => return None,
    };
    (flags & REJECT == 0 && interface != "*").then_some((rank, interface))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_route_with_the_lowest_metric_wins_but_not_that_of_a_vpn() {
        let ipv4 = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
                    wwan0 00000000 01004064 0003 0 0 700 00000000 0 0 0
                    tun0 00000000 0100080A 0003 0 0 0 00000080 0 0 0
                    * 00000000 00000000 0201 0 0 0 00000000 0 0 0
                    eth0 00000000 010200C0 0003 0 0 100 00000000 0 0 0";
        assert_eq!(best(ipv4), Some("eth0"));
        let ipv6 = "0 00 0 00 0 00000001 1 0 00000001 wg0
                    0 00 0 00 fe80 00000400 1 0 00000003 eth0
                    fd01 40 0 00 0 00000000 1 0 00000001 eth1
                    0 00 0 00 0 ffffffff 1 0 00200200 lo";
        assert_eq!(best(ipv6), Some("eth0"));
        assert_eq!(best(ipv6.lines().last().unwrap()), None);
    }
}
