//! Detects host firewalls that would drop the cluster's packets. In nftables a packet must pass every table, so Xebec's own table cannot
//! override them.

mod commands;

use std::net::IpAddr;

use cluster_settings::NetworkBackend;
use cluster_settings::ports::PROBES as PROBE_PORT;
use ipnet::IpNet;
use machine::output;
use nix::sys::socket::SockaddrStorage;
use node::PreflightFailure;
use serde_json::{Value, json};

use super::Options;
use commands::{Firewall, Source};

const BRIDGE: &str = "xebec0";

pub fn check(options: &Options) -> Vec<PreflightFailure> {
    let ruleset = output("nft", &["--json", "list", "ruleset"]).unwrap_or_default();
    let ruleset: Value = serde_json::from_str(&ruleset).unwrap_or_default();
    let needed = |flag| matches!(flag, "https-port" | "store-peer-port" | "kubelet-port");
    let ports = options.listeners.iter().copied().filter(|(flag, ..)| needed(flag));
    let mut ports: Vec<_> = ports.map(|(.., port)| (port, "tcp")).collect();
    let settings = options.settings.as_ref();
    let backend = settings.map_or(NetworkBackend::Auto, |s| s.backend);
    let has_bridge = options.role.node.is_some() && backend != NetworkBackend::None;
    if has_bridge {
        let udp = backend.tunnel_port().into_iter().chain([PROBE_PORT]);
        ports.extend(udp.map(|port| (port, "udp")));
    }
    let is_ipv6 = options.address_search.is_ipv6;
    let primary = if is_ipv6 { "ip6" } else { "ip" };
    let of_pods = |is_ipv6, range| Source { is_ipv6, range, placeholder: "CLUSTER_CIDR" };
    let pods = settings.map_or_else(
        || vec![of_pods(is_ipv6, None)],
        |s| s.cluster_cidrs.iter().map(|range| of_pods(range.addr().is_ipv6(), Some(*range))).collect(),
    );
    let needs = Needs {
        ports: &ports,
        has_bridge,
        nodes: Source { is_ipv6, range: subnet(options), placeholder: "RANGE_OF_THE_NODES" },
        pods: &pods,
    };
    let saved = output(&format!("{primary}tables-save"), &["-t", "filter"]).unwrap_or_default();
    let of_iptables = iptables_rule(primary, &saved);
    let is_dual_stack = settings.is_some_and(|s| s.cluster_cidrs.len() > 1);
    let items = ruleset["nftables"].as_array().map_or(&[][..], Vec::as_slice);
    let rules = items.iter().filter_map(|item| item.get("rule"));
    let rules: Vec<_> = rules.chain([&of_iptables]).collect();
    let chains = items.iter().filter_map(|item| item.get("chain"));
    let check = |chain: &Value| {
        let ports = match chain["family"].as_str()? {
            family if family == primary || family == "inet" => &ports[..],
            // Machines reach each other in the primary family, and probe each other in both.
            "ip" | "ip6" if is_dual_stack => &[(PROBE_PORT, "udp")][..usize::from(has_bridge)],
            _ => return None,
        };
        check_chain(chain, &rules, Needs { ports, ..needs })
    };
    let mut found: Vec<_> = chains.filter_map(check).collect();
    let hidden = check_iptables(primary, &saved, needs).filter(|new| found.iter().all(|old| old.what != new.what));
    found.extend(hidden);
    found
}

/// The traffic that a firewall chain must allow.
#[derive(Clone, Copy)]
struct Needs<'a> {
    ports: &'a [(u16, &'a str)],
    has_bridge: bool,
    nodes: Source,
    /// The pods' range in each IP family.
    pods: &'a [Source],
}

/// The subnet of this machine's address.
fn subnet(options: &Options) -> Option<IpNet> {
    let given = options.advertise_address.or(options.node_ip);
    let own = given.or_else(|| options.address_search.find())?;
    let ip = |address: SockaddrStorage| {
        let ipv4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    let mut all = nix::ifaddrs::getifaddrs().ok()?;
    let assigned = all.find(|entry| entry.address.and_then(ip) == Some(own))?;
    let subnet = IpNet::with_netmask(own, ip(assigned.netmask?)?).ok();
    subnet.filter(|subnet| subnet.prefix_len() < subnet.max_prefix_len())
}

/// Wraps `saved`, the dump of the iptables table `filter`, in one rule in the JSON format of `nft`, so that the firewall check can search
/// it like nftables rules. `nft` itself does not show legacy iptables rules, and for both iptables variants it omits the target REJECT and
/// port lists.
fn iptables_rule(family: &str, saved: &str) -> Value {
    json!({"family": family, "table": "filter", "chain": "", "expr": saved.replace('\n', " ")})
}

fn check_iptables(family: &str, saved: &str, needs: Needs<'_>) -> Option<PreflightFailure> {
    let policy = node_network::iptables_drops_input(saved).then_some("drop");
    let chain = json!({"family": family, "table": "filter", "name": "INPUT", "hook": "input", "policy": policy});
    let mut rule = iptables_rule(family, saved);
    rule["chain"] = "INPUT".into();
    check_chain(&chain, &[&rule], needs)
}

/// Checks a firewall chain that drops packets by default, and returns a failure if no rule names Xebec's bridge or one of its ports. Rules
/// that match by address or range are not understood and may allow the traffic. So the failure is fatal only if the chain has no rules at
/// all.
fn check_chain(chain: &Value, rules: &[&Value], needs: Needs<'_>) -> Option<PreflightFailure> {
    let [family, table, name, hook] =
        ["family", "table", "name", "hook"].map(|key| chain[key].as_str().unwrap_or_default());
    let rules: Vec<_> = rules.iter().filter(|rule| rule["family"] == family && rule["table"] == table).collect();
    let own = Vec::from_iter(rules.iter().filter(|rule| rule["chain"] == name));
    let ending = &own[own.iter().rposition(|rule| is_specific(rule, &rules)).map_or(0, |at| at + 1)..];
    let drops = chain["policy"] == "drop" || ending.iter().any(|rule| drops_all(rule));
    if !drops {
        return None;
    }
    let text: String = rules.iter().map(|rule| rule["expr"].to_string()).collect();
    let names = |word: &str| text.split(|c: char| !c.is_alphanumeric()).any(|found| found == word);
    let chain_name = format!("{family} {table} {name}");
    // The pods' rules come after the owner's denials, and before the rules that handle all the rest.
    let insert = |condition: String| match ending.first() {
        Some(end) => format!("nft insert rule {chain_name} handle {} {condition} accept", end["handle"]),
        None => format!("nft add rule {chain_name} {condition} accept"),
    };
    let mut fixes = Vec::new();
    // The agent adds its own rules to the chains of iptables, which Docker and ufw use, and to firewalld.
    let is_iptables = family != "inet" && table == "filter" && name == hook.to_uppercase();
    if needs.has_bridge && !is_iptables && table != "firewalld" && !names(BRIDGE) {
        match (hook, table) {
            ("forward", _) => fixes.extend(
                [format!("iifname {BRIDGE}"), format!("oifname {BRIDGE}"), "ct status dnat".to_owned()].map(insert),
            ),
            ("input", _) => fixes.push(insert(format!("iifname {BRIDGE}"))),
            _ => {}
        }
    }
    let firewall = match table {
        "firewalld" => Firewall::Firewalld,
        _ if names("ufw") => Firewall::Ufw,
        _ if is_iptables => Firewall::Iptables,
        _ => Firewall::Nftables(&chain_name),
    };
    let is_closed = |(port, _): &(u16, &str)| hook == "input" && !names(&port.to_string());
    let (probes, closed): (Vec<_>, Vec<_>) =
        needs.ports.iter().copied().filter(is_closed).partition(|(port, _)| *port == PROBE_PORT);
    fixes.extend(firewall.open(&closed, needs.nodes));
    if !is_iptables && table != "firewalld" {
        let ranges = needs.pods.iter().filter(|pods| family == "inet" || pods.is_ipv6 == (family == "ip6"));
        fixes.extend(ranges.flat_map(|pods| firewall.open(&probes, *pods)));
    }
    let packets = if hook == "forward" { "forwarded" } else { "incoming" };
    (!fixes.is_empty()).then(|| PreflightFailure {
        is_fatal: own.is_empty(),
        what: format!(
            "the chain `{chain_name}` drops {packets} packets; fix it, and save the firewall's rules for the next boot"
        ),
        fix: fixes.join(" && "),
        kind: None,
    })
}

/// Returns whether a rule is about certain hosts, ports or interfaces, itself or in a chain of `table` that it leads to. The recursion
/// ends because the kernel allows no cycles.
fn is_specific(rule: &Value, table: &[&&Value]) -> bool {
    const WORDS: [&str; 12] =
        ["saddr", "daddr", "sport", "dport", "iif", "iifname", "oif", "oifname", "mark", "invalid", "accept", "xt"];
    let parts = rule["expr"].as_array().into_iter().flatten();
    let mut chains = parts.filter_map(|part| part.get("jump").or(part.get("goto"))).map(|jump| &jump["target"]);
    rule["expr"].to_string().split('"').any(|word| WORDS.contains(&word))
        || chains.any(|chain| table.iter().any(|inner| inner["chain"] == *chain && is_specific(inner, table)))
}

fn drops_all(rule: &Value) -> bool {
    let has = |kind| rule["expr"].as_array().into_iter().flatten().any(|part| part.get(kind).is_some());
    (has("drop") || has("reject")) && !has("match") && !has("xt") && !has("limit")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn firewall_check_suggests_a_command_for_the_kind_of_firewall_that_it_detects() {
        let (reject, ufw) = (json!({"reject": {}}), json!({"jump": {"target": "ufw-before-input"}}));
        let open = json!({"match": {"left": {"payload": {"field": "dport"}}, "right": 6443}});
        let bridge = json!({"match": {"left": {"meta": {"key": "iifname"}}, "right": BRIDGE}});
        #[rustfmt::skip]
        let cases = [
            ("ip filter FORWARD forward drop", &ufw, ""),
            ("ip filter INPUT input drop", &ufw, "ufw allow from 192.0.2.0/24 to any port 6443 proto tcp"),
            ("ip filter INPUT input drop", &open, ""),
            ("ip filter INPUT input accept", &reject, "iptables -I INPUT -s 192.0.2.0/24 -p tcp --dport 6443 -j ACCEPT"),
            ("ip6 filter FORWARD forward drop", &ufw, ""),
            ("ip6 filter INPUT input accept", &reject, "ip6tables -I INPUT -s RANGE_OF_THE_NODES -p tcp --dport 6443 -j ACCEPT"),
            ("inet firewalld filter_INPUT input accept", &reject, "firewall-cmd --permanent --add-rich-rule 'rule family=ipv4 source address=192.0.2.0/24 port port=6443 protocol=tcp accept' && firewall-cmd --reload"),
            ("inet firewalld filter_FORWARD forward accept", &reject, ""),
            ("inet own in input drop", &open, "nft add rule inet own in iifname xebec0 accept"),
            ("inet own on forward accept", &reject, "nft insert rule inet own on handle 7 iifname xebec0 accept && nft insert rule inet own on handle 7 oifname xebec0 accept && nft insert rule inet own on handle 7 ct status dnat accept"),
            ("inet own in input drop", &bridge, "nft insert rule inet own in ip saddr 192.0.2.0/24 tcp dport 6443 accept"),
            ("inet own on forward accept", &open, ""),
        ];
        for (text, last, expect) in cases {
            let words: Vec<_> = text.split(' ').collect();
            let chain =
                json!({"family": words[0], "table": words[1], "name": words[2], "hook": words[3], "policy": words[4]});
            let rule = json!({"family": words[0], "table": words[1], "chain": words[2], "handle": 7, "expr": [last]});
            let is_ipv6 = words[0] == "ip6";
            let nodes = Source {
                is_ipv6,
                range: "192.0.2.0/24".parse().ok().filter(|_| !is_ipv6),
                placeholder: "RANGE_OF_THE_NODES",
            };
            let needs = Needs { ports: &[(6443, "tcp")], has_bridge: true, nodes, pods: &[] };
            let lack = check_chain(&chain, &[&rule], needs);
            assert_eq!(lack.map(|lack| lack.fix).unwrap_or_default(), expect, "{text}");
        }
    }

    #[test]
    fn probes_are_let_in_for_each_family_that_the_chain_filters() {
        let source = |range: &str| Source { is_ipv6: range.contains(':'), range: range.parse().ok(), placeholder: "" };
        let pods = ["10.42.0.0/16", "fd42::/56"].map(source);
        let needs = Needs { ports: &[(PROBE_PORT, "udp")], has_bridge: false, nodes: pods[0], pods: &pods };
        for (family, expected) in [("inet", [true, true]), ("ip", [true, false]), ("ip6", [false, true])] {
            let chain = json!({"family": family, "table": "own", "name": "in", "hook": "input", "policy": "drop"});
            let fix = check_chain(&chain, &[], needs).unwrap().fix;
            assert_eq!(
                ["ip saddr 10.42.0.0/16", "ip6 saddr fd42::/56"].map(|rule| fix.contains(rule)),
                expected,
                "{fix}"
            );
        }
    }

    #[test]
    fn rule_for_pods_is_advised_behind_the_denials_and_before_everything_that_ends_the_chain() {
        let rule = |chain: &str, handle: u8, expr: Value| json!({"family": "inet", "table": "own", "chain": chain, "handle": handle, "expr": expr});
        let left = |left: Value| json!({"match": {"left": left}});
        let rules = [
            rule("in", 1, json!([left(json!({"payload": {"field": "saddr"}})), {"drop": null}])),
            rule("in", 2, json!([left(json!({"meta": {"key": "pkttype"}})), {"limit": {}}, {"reject": {}}])),
            rule("in", 3, json!([{"jump": {"target": "logged"}}])),
            rule("in", 4, json!([{"counter": {}}])),
            rule("logged", 5, json!([{"log": null}, {"drop": null}])),
        ];
        let chain = json!({"family": "inet", "table": "own", "name": "in", "hook": "input", "policy": "drop"});
        let nodes = Source { is_ipv6: false, range: None, placeholder: "" };
        let lack = check_chain(&chain, &rules.each_ref(), Needs { ports: &[], has_bridge: true, nodes, pods: &[] });
        assert_eq!(lack.unwrap().fix, "nft insert rule inet own in handle 2 iifname xebec0 accept");
    }
}
