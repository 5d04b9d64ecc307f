//! Lets pod traffic pass a host firewall that drops packets by default, as Docker and ufw set it up.
//!
//! A packet that Xebec's own tables accept can still be dropped in another table, so the pods' traffic must be accepted in the host's table
//! too. Xebec's rules are placed after the administrator's rules, so that those take precedence, but before a final rule that rejects
//! everything. This module must not depend on Services.

use cluster_settings::ports::PROBES as PROBE_PORT;
use ipnet::IpNet;

use super::BRIDGE;
use super::plan::Subnet;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::iptables::{self, Saved};

/// The jump rules from the host's chains to ours, each as table, chain and rule.
const JUMPS: [[&str; 3]; 2] = [
    ["filter", "FORWARD", "-m comment --comment xebec-pods -j XEBEC-FORWARD"],
    ["filter", "INPUT", "-m comment --comment xebec-pods -j XEBEC-INPUT"],
];

/// Returns the name and the rules of each chain that Xebec adds to the iptables table `filter`.
fn chains(subnet: &Subnet) -> [(&'static str, Vec<String>); 2] {
    let pods = subnet.cluster_cidr;
    let forward = vec![
        format!("-s {pods} -j ACCEPT"),
        format!("-d {pods} -j ACCEPT"),
        // The mark is that of Services' traffic from outside, whose endpoint may be another node.
        "-m mark --mark 0x4000/0x4000 -j ACCEPT".to_owned(),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
    ];
    let dns = subnet.cluster_dns.map(|dns| format!("-s {pods} -d {} -j ACCEPT", IpNet::from(dns)));
    // What a pod sends to its own node is not masqueraded, so rules that admit the cluster's machines do not match it.
    let mut input = vec![format!("-s {pods} -i {BRIDGE} -j ACCEPT")];
    input.extend(dns);
    // Nodes probe each other between their bridges' addresses.
    input.push(format!("-s {pods} -d {pods} -p udp -m udp --dport {PROBE_PORT} -j ACCEPT"));
    if subnet.family == IpFamily::V6 {
        // Unlike ARP, neighbour solicitations and advertisements pass the firewall.
        let accept = |kind| format!("-i {BRIDGE} -p ipv6-icmp -m icmp6 --icmpv6-type {kind} -j ACCEPT");
        input.extend([135, 136].map(accept));
    }
    [("XEBEC-FORWARD", forward), ("XEBEC-INPUT", input)]
}

/// Adds iptables rules that accept pod traffic. Does nothing if iptables is not installed, since no other program can have added iptables
/// rules then. A failure to add the rules is an error only if the host has `DROP` or `REJECT` rules, and is otherwise logged.
pub(super) async fn reconcile(subnet: &Subnet) -> Result<(), NetworkError> {
    if !iptables::is_installed(subnet.family) {
        return Ok(());
    }
    let text = iptables::save_table(subnet.family, "filter").await.unwrap_or_default();
    let saved = Saved::parse(&text);
    // The first rule of each chain has the addresses, as iptables shows them.
    let is_whole = |(chain, rules): &(&str, Vec<String>)| {
        saved.matches("filter", chain, rules) && rules.first().is_none_or(|rule| saved.has(["filter", chain, rule]))
    };
    if chains(subnet).iter().all(is_whole) && JUMPS.iter().all(|jump| saved.is_behind_owner(*jump)) {
        return Ok(());
    }
    match apply(subnet, &saved).await {
        Ok(()) => tracing::info!("added the rules for pods to the host's firewall"),
        Err(error) if text.contains(" DROP") || text.contains(" REJECT") => return Err(error),
        Err(error) => {
            tracing::warn!(%error, "failed to add pod rules to the host's firewall; it may block pod traffic")
        }
    }
    Ok(())
}

/// Writes Xebec's chains, and moves the jumps in the same transaction, so that no packet of a pod is dropped meanwhile.
async fn apply(subnet: &Subnet, saved: &Saved<'_>) -> Result<(), NetworkError> {
    let mut text = String::from("*filter\n:XEBEC-FORWARD - [0:0]\n:XEBEC-INPUT - [0:0]\n");
    for (chain, rules) in chains(subnet) {
        text.extend(rules.iter().map(|rule| format!("-A {chain} {rule}\n")));
    }
    text.extend(JUMPS.map(|jump| saved.move_behind_owner(jump)));
    iptables::restore(subnet.family, &(text + "COMMIT\n")).await
}

/// Creates the empty chain `KUBE-IPTABLES-HINT`, from which kube-proxy and CNI providers detect which iptables backend the host uses. Like
/// the chain that the kubelet creates, it stays until a reboot.
pub(crate) async fn add_iptables_hint(families: &[IpFamily]) {
    for family in families.iter().filter(|family| iptables::is_installed(**family)) {
        if let Err(error) = iptables::restore(*family, "*mangle\n:KUBE-IPTABLES-HINT - [0:0]\nCOMMIT\n").await {
            tracing::warn!(%error, "failed to create the iptables chain KUBE-IPTABLES-HINT");
        }
    }
}

pub(super) async fn remove(family: IpFamily) -> Result<(), NetworkError> {
    if !iptables::save(family).await.is_ok_and(|saved| saved.contains(":XEBEC-FORWARD ")) {
        return Ok(());
    }
    for jump in JUMPS {
        iptables::remove(family, jump).await?;
    }
    let chains = ":XEBEC-FORWARD - [0:0]\n:XEBEC-INPUT - [0:0]\n-X XEBEC-FORWARD\n-X XEBEC-INPUT";
    iptables::restore(family, &format!("*filter\n{chains}\nCOMMIT\n")).await
}
