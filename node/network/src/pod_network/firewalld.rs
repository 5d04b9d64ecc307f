//! Lets pod traffic pass firewalld: the cluster CIDRs become sources of its zone `trusted`.
//!
//! firewalld may own its table, so it is configured with `firewall-cmd`. Only its runtime configuration is changed, again after each
//! reload; a CIDR that the administrator has put into a zone stays there.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Output, Stdio};

use file_util::atomic_file;
use ipnet::IpNet;
use node_io::find_program;
use tokio::process::Command;

use super::firewall::firewalld_command;
use super::plan::Plan;
use crate::error::NetworkError;
use crate::kernel::nft;
use crate::kernel::program::{complaint, feed};

pub(super) const TABLE: &str = "firewalld";
/// The file in the agent's directory that lists the firewalld sources that the agent has added, one per line.
const ADDED: &str = "firewalld-sources";
const ZONE: &str = "--zone=trusted";

/// Returns whether firewalld filters this network namespace.
async fn is_active() -> bool {
    find_program("firewall-cmd").is_some() && nft::has_rules("inet firewalld", "filter_FORWARD", "hook forward").await
}

/// Returns whether firewalld's nftables rules have `cidr` as a source. This avoids running `firewall-cmd`, which takes seconds on a small
/// machine.
async fn has_rule_for(cidr: IpNet) -> bool {
    let source = format!("saddr {cidr} goto ");
    nft::has_rules("inet firewalld", "filter_FORWARD_ZONES", &source).await
}

async fn firewall_cmd(arguments: &[&str]) -> Result<Output, NetworkError> {
    let mut command = Command::new(find_program("firewall-cmd").unwrap_or_default());
    let fed = feed(command.args(arguments).stdout(Stdio::null()), "").await;
    let reason = |error: std::io::Error| NetworkError::Firewalld(error.to_string());
    Ok(fed.map_err(reason)?.1)
}

async fn change(argument: &str) -> Result<(), NetworkError> {
    let output = firewall_cmd(&[ZONE, argument]).await?;
    if output.status.success() { Ok(()) } else { Err(NetworkError::Firewalld(complaint(&output))) }
}

fn added(agent_dir: &Path) -> BTreeSet<String> {
    let text = std::fs::read_to_string(agent_dir.join(ADDED)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

pub(super) async fn reconcile(plan: &Plan, agent_dir: &Path) -> Result<(), NetworkError> {
    if !is_active().await {
        return Ok(());
    }
    for cidr in plan.subnets.iter().map(|subnet| subnet.cluster_cidr) {
        if has_rule_for(cidr).await {
            continue;
        }
        let zone = firewall_cmd(&[&format!("--get-zone-of-source={cidr}")]).await?;
        if zone.status.success() {
            continue;
        }
        change(&format!("--add-source={cidr}")).await?;
        let fix = firewalld_command(&[cidr]);
        tracing::info!(%cidr, fix, "added the pods to firewalld's zone trusted, which each reload undoes for a moment");
        let mut sources = added(agent_dir);
        sources.insert(cidr.to_string());
        let text = Vec::from_iter(sources).join("\n");
        if let Err(error) = atomic_file::write(&agent_dir.join(ADDED), text, 0o600) {
            tracing::warn!(%error, "failed to save what was added to firewalld");
        }
    }
    Ok(())
}

pub(super) async fn remove(agent_dir: &Path) -> Result<(), NetworkError> {
    let sources = added(agent_dir);
    if !sources.is_empty() && is_active().await {
        for cidr in sources {
            // The administrator may have made it permanent since.
            if !firewall_cmd(&["--permanent", ZONE, &format!("--query-source={cidr}")]).await?.status.success() {
                change(&format!("--remove-source={cidr}")).await?;
            }
        }
    }
    let _ = std::fs::remove_file(agent_dir.join(ADDED));
    Ok(())
}
