//! Lets pods pass a firewall of the host that drops what it does not know, as Docker and ufw set it up.
//!
//! What our own tables accept can still be dropped in another's: there the pods' traffic must be accepted too. Our rules come last, so
//! that those of the host's owner keep the first say. It must not know Services.

use super::NetworkError;
use super::bridge::Plan;
use super::iptables::{self, Place};

/// From the host's chains to ours: table, chain, rule.
pub(super) const JUMPS: [[&str; 3]; 2] = [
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

fn render(plan: &Plan) -> String {
    let Plan {
        cluster_cidr,
        cluster_dns,
        ..
    } = plan;
    // The mark is that of Services' traffic from outside, whose endpoint may be another node.
    format!(
        "*filter\n\
         :XEBEC-FORWARD - [0:0]\n\
         :XEBEC-INPUT - [0:0]\n\
         -A XEBEC-FORWARD -s {cluster_cidr} -j ACCEPT\n\
         -A XEBEC-FORWARD -d {cluster_cidr} -j ACCEPT\n\
         -A XEBEC-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT\n\
         -A XEBEC-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
         -A XEBEC-INPUT -s {cluster_cidr} -d {cluster_dns} -j ACCEPT\n\
         COMMIT\n"
    )
}

/// Makes room for pods where the host has iptables; without it nobody else's rules are there.
pub(super) async fn admit(plan: &Plan) {
    if !iptables::is_installed() {
        return;
    }
    if let Err(error) = apply(plan).await {
        tracing::warn!(%error, "the host's firewall may keep pods from each other");
    }
}

async fn apply(plan: &Plan) -> Result<(), NetworkError> {
    iptables::restore(&render(plan)).await?;
    for jump in JUMPS {
        iptables::ensure(jump, Place::Last).await?;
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
