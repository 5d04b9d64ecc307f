//! Firewalls of the host that would drop the cluster's packets. In nftables a packet must pass every table, so ours cannot overrule them.

use cluster_settings::ports::PROBES as PROBE_PORT;
use cluster_settings::{ClusterSettings, NetworkBackend};
use node::PreflightFailure;
use serde_json::{Value, json};

use crate::cli::install::Role;
use crate::machine::output;

const BRIDGE: &str = "xebec0";

pub fn check(role: &Role) -> Vec<PreflightFailure> {
    let ruleset = output("nft", &["--json", "list", "ruleset"]).unwrap_or_default();
    let ruleset: Value = serde_json::from_str(&ruleset).unwrap_or_default();
    let needed = |flag| matches!(flag, "https-port" | "store-peer-port" | "kubelet-port");
    let ports = super::ports::of(role)
        .into_iter()
        .filter(|(flag, ..)| needed(flag));
    let mut ports: Vec<_> = ports.map(|(.., port)| (port, "tcp")).collect();
    let settings = known_settings(role);
    let backend = settings
        .as_ref()
        .map_or(NetworkBackend::Auto, |s| s.backend);
    let has_bridge = role.node().is_some() && backend != NetworkBackend::None;
    if has_bridge {
        let udp = backend.tunnel_port().into_iter().chain([PROBE_PORT]);
        ports.extend(udp.map(|port| (port, "udp")));
    }
    let primary = if role.address_search().is_ipv6 {
        "ip6"
    } else {
        "ip"
    };
    let is_dual_stack = settings.is_some_and(|s| s.cluster_cidrs.len() > 1);
    let items = ruleset["nftables"]
        .as_array()
        .map_or(&[][..], Vec::as_slice);
    let rules: Vec<_> = items.iter().filter_map(|item| item.get("rule")).collect();
    let chains = items.iter().filter_map(|item| item.get("chain"));
    let check = |chain: &Value| {
        let ports = match chain["family"].as_str()? {
            family if family == primary || family == "inet" => &ports[..],
            // Machines reach each other in the primary family.
            "ip" | "ip6" if is_dual_stack => &[],
            _ => return None,
        };
        check_chain(chain, &rules, ports, has_bridge)
    };
    let mut found: Vec<_> = chains.filter_map(check).collect();
    let hidden =
        check_iptables(primary, &ports).filter(|new| found.iter().all(|old| old.what != new.what));
    found.extend(hidden);
    found
}

/// A node knows none before it has joined.
pub(super) fn known_settings(role: &Role) -> Option<ClusterSettings> {
    match role {
        Role::Server(args) => args.expected_settings().ok(),
        Role::Agent(args) => node::saved_settings(&args.data_dir.join("agent")),
        Role::Witness(_) => None,
    }
}

/// What `nft` does not show: legacy iptables, and the target REJECT of either kind.
fn check_iptables(family: &str, ports: &[(u16, &str)]) -> Option<PreflightFailure> {
    let saved = output(&format!("{family}tables-save"), &["-t", "filter"]).unwrap_or_default();
    let policy = node_network::iptables_drops_input(&saved).then_some("drop");
    let chain = json!({"family": family, "table": "filter", "name": "INPUT", "hook": "input", "policy": policy});
    let rules = json!({"family": family, "table": "filter", "chain": "INPUT", "expr": saved.replace('\n', " ")});
    check_chain(&chain, &[&rules], ports, false)
}

/// A chain that drops by default must have rules that name our bridge and ports. Rules by address or range are not understood, so
/// only a chain without any rule is an error.
fn check_chain(
    chain: &Value,
    rules: &[&Value],
    ports: &[(u16, &str)],
    has_bridge: bool,
) -> Option<PreflightFailure> {
    let [family, table, name, hook] =
        ["family", "table", "name", "hook"].map(|key| chain[key].as_str().unwrap_or_default());
    let rules: Vec<_> = rules
        .iter()
        .filter(|rule| rule["family"] == family && rule["table"] == table)
        .collect();
    let last = rules.iter().rfind(|rule| rule["chain"] == name);
    let drops = chain["policy"] == "drop" || last.is_some_and(|rule| drops_all(rule));
    if !drops {
        return None;
    }
    let text: String = rules.iter().map(|rule| rule["expr"].to_string()).collect();
    let names = |word: &str| {
        text.split(|c: char| !c.is_alphanumeric())
            .any(|found| found == word)
    };
    let chain_name = format!("{family} {table} {name}");
    let insert = |condition: String| format!("nft insert rule {chain_name} {condition} accept");
    let mut fixes = Vec::new();
    // The agent adds its own rules to the chains of iptables, which Docker and ufw use, and to firewalld.
    let is_iptables = family != "inet" && table == "filter" && name == hook.to_uppercase();
    if has_bridge && !is_iptables && table != "firewalld" && !names(BRIDGE) {
        match (hook, table) {
            ("forward", _) => fixes.extend(
                [
                    format!("iifname {BRIDGE}"),
                    format!("oifname {BRIDGE}"),
                    "ct status dnat".to_owned(),
                ]
                .map(insert),
            ),
            ("input", _) => fixes.push(insert(format!("iifname {BRIDGE}"))),
            _ => {}
        }
    }
    for (port, protocol) in ports
        .iter()
        .filter(|(port, _)| hook == "input" && !names(&port.to_string()))
        .filter(|(port, _)| !is_iptables || *port != PROBE_PORT)
    {
        fixes.push(match table {
            "firewalld" => format!("firewall-cmd --add-port={port}/{protocol}"),
            _ if names("ufw") => format!("ufw allow {port}/{protocol}"),
            _ if is_iptables => {
                format!("{family}tables -I INPUT -p {protocol} --dport {port} -j ACCEPT")
            }
            _ => insert(format!("{protocol} dport {port}")),
        });
    }
    let packets = if hook == "forward" {
        "forwarded"
    } else {
        "incoming"
    };
    (!fixes.is_empty()).then(|| PreflightFailure {
        is_fatal: last.is_none(),
        what: format!("the chain `{chain_name}` drops {packets} packets; fix it, and save the firewall's rules for the next boot"),
        fix: fixes.join(" && "),
    })
}

fn drops_all(rule: &Value) -> bool {
    let has = |kind| {
        rule["expr"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|part| part.get(kind).is_some())
    };
    (has("drop") || has("reject")) && !has("match") && !has("xt") && !has("limit")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_firewall_gets_its_own_fix() {
        let (reject, ufw) = (
            json!({"reject": {}}),
            json!({"jump": {"target": "ufw-before-input"}}),
        );
        let open = json!({"match": {"right": 6443}});
        #[rustfmt::skip]
        let cases = [
            ("ip filter FORWARD forward drop", &ufw, ""),
            ("ip filter INPUT input drop", &ufw, "ufw allow 6443/tcp"),
            ("ip filter INPUT input drop", &open, ""),
            ("ip filter INPUT input accept", &reject, "iptables -I INPUT -p tcp --dport 6443 -j ACCEPT"),
            ("ip6 filter FORWARD forward drop", &ufw, ""),
            ("ip6 filter INPUT input accept", &reject, "ip6tables -I INPUT -p tcp --dport 6443 -j ACCEPT"),
            ("inet firewalld filter_INPUT input accept", &reject, "firewall-cmd --add-port=6443/tcp"),
            ("inet firewalld filter_FORWARD forward accept", &reject, ""),
            ("inet own in input drop", &open, "nft insert rule inet own in iifname xebec0 accept"),
            ("inet own on forward accept", &open, ""),
        ];
        for (text, last, expect) in cases {
            let words: Vec<_> = text.split(' ').collect();
            let chain = json!({"family": words[0], "table": words[1], "name": words[2], "hook": words[3], "policy": words[4]});
            let rule =
                json!({"family": words[0], "table": words[1], "chain": words[2], "expr": [last]});
            let lack = check_chain(&chain, &[&rule], &[(6443, "tcp")], true);
            assert_eq!(
                lack.map(|lack| lack.fix).unwrap_or_default(),
                expect,
                "{text}"
            );
        }
    }
}
