//! The rules that pods need in a host's firewall: those that Xebec adds, and those that it prints for the owner. It does no I/O.

use cluster_settings::ports::PROBES as PROBE_PORT;
use ipnet::IpNet;

use super::FORWARD;
use crate::family::IpFamily;
use crate::pod_network::BRIDGE;
use crate::pod_network::plan::Subnet;

fn forward(pods: IpNet) -> Vec<String> {
    vec![
        format!("-s {pods} -j ACCEPT"),
        format!("-d {pods} -j ACCEPT"),
        // The mark is that of Services' traffic from outside, whose endpoint may be another node.
        "-m mark --mark 0x4000/0x4000 -j ACCEPT".to_owned(),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
    ]
}

/// Returns the rules of Xebec's chain for `hook`.
pub(super) fn own(subnet: &Subnet, hook: &str) -> Vec<String> {
    let pods = subnet.cluster_cidr;
    if hook == FORWARD {
        return forward(pods);
    }
    // What a pod sends to its own node is not masqueraded, so rules that admit the cluster's machines do not match it.
    let mut input = vec![format!("-s {pods} -i {BRIDGE} -j ACCEPT")];
    input.extend(subnet.cluster_dns.map(|dns| format!("-s {pods} -d {} -j ACCEPT", IpNet::from(dns))));
    // Nodes probe each other between their bridges' addresses.
    input.push(format!("-s {pods} -d {pods} -p udp -m udp --dport {PROBE_PORT} -j ACCEPT"));
    if subnet.family == IpFamily::V6 {
        // Unlike ARP, neighbour solicitations and advertisements pass the firewall.
        let accept = |kind| format!("-i {BRIDGE} -p ipv6-icmp -m icmp6 --icmpv6-type {kind} -j ACCEPT");
        input.extend([135, 136].map(accept));
    }
    input
}

/// Returns the command that keeps the pods in firewalld's zone `trusted` through reloads.
pub fn firewalld_command(cluster_cidrs: &[IpNet]) -> String {
    let sources = String::from_iter(cluster_cidrs.iter().map(|pods| format!(" --add-source={pods}")));
    format!("firewall-cmd --permanent --zone=trusted{sources} && firewall-cmd --reload")
}

/// Returns the advice that names the rules which pods need in `hook`, for each kind of firewall.
pub(crate) fn advice(hook: &str, cluster_cidrs: &[IpNet]) -> String {
    let mut iptables = String::new();
    let mut nftables = Vec::new();
    let mut ufw = Vec::new();
    for &pods in cluster_cidrs {
        let ip = IpFamily::of(pods.addr()).nft();
        let rules = if hook == FORWARD {
            nftables.push(format!("{ip} saddr {pods} accept; {ip} daddr {pods} accept"));
            ufw.push(format!("ufw route allow from {pods} && ufw route allow to {pods}"));
            forward(pods)
        } else {
            nftables.push(format!("{ip} saddr {pods} accept"));
            ufw.push(format!("ufw allow from {pods}"));
            vec![format!("-s {pods} -j ACCEPT"), format!("-i {BRIDGE} -j ACCEPT")]
        };
        let rules = Vec::from_iter(rules.iter().map(|rule| format!("-A {hook} {rule}")));
        iptables += &format!("{ip}tables: `{}`; ", rules.join("; "));
    }
    nftables.push(if hook == FORWARD {
        "ct status dnat accept".to_owned()
    } else {
        format!("iifname {BRIDGE} accept")
    });
    format!(
        "give the host's firewall these rules, behind your denials and before its final drop, and save them. \
         {iptables}nftables, in the hook {}: `{}`; ufw: `{}`; firewalld: `{}`",
        hook.to_lowercase(),
        nftables.join("; "),
        ufw.join(" && "),
        firewalld_command(cluster_cidrs)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of hosts tries the manual's rules.
    #[test]
    fn printed_rules_are_those_of_the_manual() {
        let manual = include_str!("../../../../../docs/nodes.md");
        let printed = super::super::HOOKS.map(|hook| advice(hook, &["10.42.0.0/16".parse().unwrap()])).concat();
        for rule in printed.split('`').skip(1).step_by(2).flat_map(|all| all.split([';', '&'])).map(str::trim) {
            assert!(manual.lines().any(|line| line.trim() == rule), "{rule}");
        }
    }
}
