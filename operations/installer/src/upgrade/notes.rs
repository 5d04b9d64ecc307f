//! The notes of docs/upgrade-notes.md that objects or machines can decide. Each note lists what it affects.

mod containerd;
mod load_balancers;
pub mod manifests;
mod objects;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use kube::Client;
use masters::version::Version;

use super::remote::Remote;

const V0_8: Version = Version::new(0, 8, 0);

/// A change of behaviour that can harm a cluster which is not prepared for it.
struct Note {
    /// The first version with the new behaviour.
    since: Version,
    /// Whether what it affects would surely break. Such a note stops an upgrade, and the others are only shown.
    stops: bool,
    text: &'static str,
    affects: Affects,
}

enum Affects {
    /// The objects that the function finds.
    Found(fn(&Client) -> BoxFuture<'_, Result<Vec<String>>>),
    /// What the function finds in the output of this step of `steps.sh` on a machine.
    Output(&'static str, fn(&str) -> Vec<String>),
}

static NOTES: &[Note] = &[
    Note {
        since: V0_8,
        stops: true,
        text: "VXLAN stays on --network-interface and uses no ExternalIP with it, so repair that network, or replace the flag with --node-ip, on",
        affects: Affects::Output("tunnels", tunnels::outside_the_named_interface),
    },
    Note {
        since: V0_8,
        stops: false,
        text: "an outside client that is routed through one node to another node's pod has the first node's address there, so check the ipBlocks of",
        affects: Affects::Found(|client| Box::pin(tunnels::policies_with_ip_blocks(client))),
    },
    Note {
        since: V0_8,
        stops: false,
        text: "a machine without a flag for its address waits for the interface that it used last, so check that these are right",
        affects: Affects::Output("interface", |text| vec![text.to_owned()]),
    },
    Note {
        since: V0_8,
        stops: true,
        text: "a machine waits for the interface that it had at its last start, so first restart the service of",
        affects: Affects::Output("interface", |text| {
            text.lines().filter(|line| line.ends_with("has no address")).map(str::to_owned).collect()
        }),
    },
    Note {
        since: V0_8,
        stops: true,
        text: "k3s' label lbpool counts without enablelb, and as lbpool.svccontroller.k3s.cattle.io/POOL, so correct the labels of",
        affects: Affects::Found(|client| Box::pin(load_balancers::that_change_nodes(client))),
    },
    Note {
        since: V0_8,
        stops: true,
        text: "a firewall's final drop or rejection holds for pods too, from its next reload or reboot on; \
               add the rules that they need, and then --force",
        affects: Affects::Output("filter-tables", |text| tables(text).flat_map(node_network::passed_drops).collect()),
    },
];

/// Splits the output of the step `filter-tables` by IP family.
fn tables(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive("\nCOMMIT")
}

/// Returns the machine's final drops that 0.7 would let pods pass. They stop nothing, because a rollback may be urgent.
async fn opened_by_rollback(remote: Remote<'_>) -> Vec<Finding> {
    let text = remote.lines(&["filter-tables"]).await.unwrap_or_default().join("\n");
    let finding = |chain| Finding {
        stops: false,
        note: "Xebec 0.7 lets a node's pods pass the final drop of these chains".to_owned(),
        subject: format!("{}: {chain}", remote.machine.name),
    };
    let chains = BTreeSet::from_iter(tables(&text).flat_map(node_network::final_drops));
    chains.into_iter().map(finding).collect()
}

/// One object, or one fact about a machine, that a note affects.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    pub stops: bool,
    pub note: String,
    pub subject: String,
}

impl Note {
    fn finding(&self, subject: String) -> Finding {
        Finding { stops: self.stops, note: format!("From Xebec {} on, {}", self.since, self.text), subject }
    }
}

/// Returns the notes of the versions after `from`, up to `to`.
fn between(from: &Version, to: &Version) -> impl Iterator<Item = &'static Note> {
    NOTES.iter().filter(move |note| *from < note.since && note.since <= *to)
}

pub fn returns_to_0_7(from: &Version, to: &Version) -> bool {
    *to < V0_8 && V0_8 <= *from
}

pub async fn of_objects(client: &Client, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    if returns_to_0_7(from, to) {
        return Ok(manifests::undone_by_rollback(client).await);
    }
    let mut findings = Vec::new();
    for note in between(from, to) {
        if let Affects::Found(find) = note.affects {
            let subjects = find(client).await.context("cannot check the upgrade notes")?;
            findings.extend(subjects.into_iter().map(|subject| note.finding(subject)));
        }
    }
    Ok(findings)
}

pub async fn of_machine(remote: Remote<'_>, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut outputs = BTreeMap::new();
    for note in between(from, to) {
        let Affects::Output(step, find) = note.affects else { continue };
        if !outputs.contains_key(step) {
            outputs.insert(step, remote.lines(&[step]).await?.join("\n"));
        }
        let lines = find(&outputs[step]);
        findings.extend(lines.iter().map(|line| note.finding(format!("{}: {line}", remote.machine.name))));
    }
    if returns_to_0_7(from, to) {
        findings.extend(opened_by_rollback(remote).await);
        findings.extend(containerd::imported_after_rollback(remote).await);
    }
    Ok(findings)
}
