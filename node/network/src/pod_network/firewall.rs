//! Lets pod traffic pass an iptables chain whose policy drops, as Docker and ufw set it up, but none of the owner's rules (ADR 0167).
//!
//! A packet that Xebec's own tables accept can still be dropped in another table, so the pods' traffic must be accepted in the host's table
//! too. This module must not depend on Services.

mod jumps;
mod rules;
#[cfg(test)]
mod tests;

pub use jumps::{final_drops, passed_drops};
pub(super) use rules::advice;
pub use rules::firewalld_command;

use super::plan::Subnet;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::{iptables, nft};

const TABLE: &str = "filter";
pub(super) const FORWARD: &str = "FORWARD";
pub(super) const INPUT: &str = "INPUT";
/// The kernel's chains that pods' packets must pass.
const HOOKS: [&str; 2] = [FORWARD, INPUT];

/// Why the host's firewall needs its owner, and the fix.
pub(super) type Problem = (String, String);

/// Adds iptables rules that accept pod traffic. Does nothing if iptables is not installed, since no other program can have added iptables
/// rules then. A failure to change the rules is an error only if the host drops something, and is otherwise logged.
pub(super) async fn reconcile(subnet: &Subnet) -> Result<Vec<Problem>, NetworkError> {
    if !iptables::is_installed(subnet.family) {
        return Ok(Vec::new());
    }
    let Some(text) = list(subnet.family).await else {
        append_once(subnet).await;
        return Ok(Vec::new());
    };
    match apply(subnet.family, &jumps::changes(&text, subnet)).await {
        Ok(()) => {}
        Err(error) if text.contains(" DROP") || text.contains(" REJECT") => return Err(error),
        Err(error) => tracing::warn!(%error, "failed to change the rules for pods in the host's firewall"),
    }
    Ok(jumps::problems(&text, subnet))
}

/// Lists the table, unless iptables cannot. It then fails, or prints only a comment.
async fn list(family: IpFamily) -> Option<String> {
    iptables::save_table(family, TABLE).await.ok().filter(|text| !text.contains("' is incompatible"))
}

/// Applies lines of `iptables-restore` in one transaction, so that no packet of a pod is dropped while a jump moves.
async fn apply(family: IpFamily, lines: &str) -> Result<(), NetworkError> {
    if !lines.is_empty() {
        iptables::restore(family, &format!("*{TABLE}\n{lines}COMMIT\n")).await?;
        tracing::info!("changed the rules for pods in the host's firewall");
    }
    Ok(())
}

/// Appends the jumps that are missing in a table that iptables cannot list, as after `nft` has added a rule to it.
async fn append_once(subnet: &Subnet) {
    let table = format!("{} {TABLE}", subnet.family.nft());
    // Otherwise iptables has failed for another reason, and must not create the table.
    if !nft::has_table(&table).await {
        return;
    }
    for hook in HOOKS {
        let [chain, _] = jumps::own_chains(hook);
        let mut lines = String::new();
        if !nft::has_rules(&table, &chain, "accept").await {
            lines += &jumps::definition(&chain, &rules::own(subnet, hook));
        }
        if !nft::has_rules(&table, hook, &chain).await {
            lines += &format!("-A {hook} {}\n", jumps::own_jump(hook));
        }
        if let Err(error) = apply(subnet.family, &lines).await {
            tracing::warn!(%error, "failed to add pod rules to the host's firewall; it may block pod traffic");
        }
    }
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
    if !iptables::is_installed(family) {
        return Ok(());
    }
    if let Some(text) = list(family).await {
        return apply(family, &jumps::removal(&text)).await;
    }
    // The owner's rules may keep iptables from deleting a jump too. Xebec's chains are then emptied, but stay.
    for hook in HOOKS {
        for jump in [jumps::own_jump(hook), format!("-m comment --comment xebec-pods -j XEBEC-{hook}")] {
            let _ = iptables::remove(family, [TABLE, hook, &jump]).await;
        }
        for chain in jumps::own_chains(hook) {
            let _ = nft::apply(TABLE, &format!("flush chain {} {TABLE} {chain}\n", family.nft())).await;
        }
    }
    Ok(())
}
