//! Lets pods pass a firewall of the host that drops what it does not know, as Docker and ufw set it up.
//!
//! What our own tables accept can still be dropped in another's: there the pods' traffic must be accepted too. Our rules come last, so
//! that those of the host's owner keep the first say. It must not know Services.

use super::bridge::Plan;
use crate::error::NetworkError;
use crate::kernel::iptables::{self, RulePosition, Saved};

/// From the host's chains to ours: table, chain, rule.
const JUMPS: [[&str; 3]; 2] = [
    [
        "filter",
        "FORWARD",
        "-m comment --comment xebec-pods -j XEBEC-FORWARD",
    ],
    [
        "filter",
        "INPUT",
        "-m comment --comment xebec-pods -j XEBEC-INPUT",
    ],
];

/// Our chains of the table `filter`.
fn chains(plan: &Plan) -> [(&'static str, Vec<String>); 2] {
    let (pods, dns) = (plan.cluster_cidr, plan.cluster_dns);
    let forward = vec![
        format!("-s {pods} -j ACCEPT"),
        format!("-d {pods} -j ACCEPT"),
        // The mark is that of Services' traffic from outside, whose endpoint may be another node.
        "-m mark --mark 0x4000/0x4000 -j ACCEPT".to_owned(),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
    ];
    let input = vec![format!("-s {pods} -d {dns} -j ACCEPT")];
    [("XEBEC-FORWARD", forward), ("XEBEC-INPUT", input)]
}

/// Accepts pod traffic where the host has iptables; without it nobody else's rules are there. A failure counts only where the host
/// drops packets.
pub(super) async fn reconcile(plan: &Plan) -> Result<(), NetworkError> {
    if !iptables::is_installed() {
        return Ok(());
    }
    let text = iptables::save_table("filter").await.unwrap_or_default();
    let saved = Saved::parse(&text);
    let is_whole = |(chain, rules): &(&str, Vec<String>)| saved.matches("filter", chain, rules);
    let input = format!(
        "-s {} -d {}/32 -j ACCEPT",
        plan.cluster_cidr, plan.cluster_dns
    );
    let is_ours = saved.has(["filter", "XEBEC-INPUT", &input]);
    if is_ours && chains(plan).iter().all(is_whole) && JUMPS.iter().all(|jump| saved.has(*jump)) {
        return Ok(());
    }
    match apply(plan).await {
        Ok(()) => tracing::info!("added the rules for pods to the host's firewall"),
        Err(error) if text.contains(" DROP") || text.contains(" REJECT") => return Err(error),
        Err(error) => {
            tracing::warn!(%error, "failed to add pod rules to the host's firewall; it may block pod traffic")
        }
    }
    Ok(())
}

async fn apply(plan: &Plan) -> Result<(), NetworkError> {
    let mut text = String::from("*filter\n:XEBEC-FORWARD - [0:0]\n:XEBEC-INPUT - [0:0]\n");
    for (chain, rules) in chains(plan) {
        text.extend(rules.iter().map(|rule| format!("-A {chain} {rule}\n")));
    }
    iptables::restore(&(text + "COMMIT\n")).await?;
    for jump in JUMPS {
        iptables::ensure(jump, RulePosition::Last).await?;
    }
    Ok(())
}

pub(super) async fn remove() -> Result<(), NetworkError> {
    if !iptables::save()
        .await
        .is_ok_and(|saved| saved.contains(":XEBEC-"))
    {
        return Ok(());
    }
    for jump in JUMPS {
        iptables::remove(jump).await?;
    }
    let chains = ":XEBEC-FORWARD - [0:0]\n:XEBEC-INPUT - [0:0]\n-X XEBEC-FORWARD\n-X XEBEC-INPUT";
    iptables::restore(&format!("*filter\n{chains}\nCOMMIT\n")).await
}
