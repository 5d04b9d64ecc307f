//! The notes of docs/upgrade-notes.md that objects or machines can decide. Each note lists what it affects.

mod dns;
mod load_balancers;
mod objects;

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use kube::Client;
use masters::version::Version;
use serde_json::Value;

use super::remote::Remote;

const V0_7: Version = Version::new(0, 7, 0);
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
    /// The objects at these paths for which the function holds.
    Objects(&'static [&'static str], fn(&Value) -> bool),
    /// The objects that the function finds.
    Found(fn(&Client) -> BoxFuture<'_, Result<Vec<String>>>),
    /// The lines that this step of `steps.sh` prints on a machine.
    Machines(&'static str),
    /// What the function finds in the output of this step.
    Output(&'static str, fn(&str) -> Vec<String>),
}

static NOTES: &[Note] = &[
    Note {
        since: V0_7,
        stops: false,
        text: "validating admission sees a Service's cluster IPs, IP families and node ports, so check",
        affects: Affects::Objects(
            &[
                "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
                "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            ],
            objects::validates_services,
        ),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "a custom resource has the fields and defaults of the version that it is stored in, which may be older for",
        affects: Affects::Objects(
            &["/apis/apiextensions.k8s.io/v1/customresourcedefinitions"],
            objects::has_older_objects_and_no_webhook,
        ),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "the mirrors of registries.yaml also apply to a registry that has only certificates in",
        affects: Affects::Machines("docker-certificates"),
    },
    Note {
        since: V0_7,
        stops: true,
        text: "k3s' labels enablelb and lbpool choose the nodes of a load balancer, so correct or remove them for",
        affects: Affects::Found(|client| Box::pin(load_balancers::that_lose_nodes(client))),
    },
    Note {
        since: V0_7,
        stops: true,
        text: "the cluster DNS fails the names whose acl or encryption it cannot apply, so run CoreDNS or change",
        affects: Affects::Found(|client| Box::pin(dns::rejections(client))),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "`forward tls://` takes effect, so check that every node reaches (by default on port 853) and trusts the resolvers of",
        affects: Affects::Found(|client| Box::pin(dns::forwards_over_tls(client))),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "a node with --self-fence needs the kernel's softdog, and resets if its pods cannot be stopped; check",
        affects: Affects::Machines("self-fence"),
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

pub async fn of_objects(client: &Client, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    const FAILED: &str = "cannot check the upgrade notes";
    let mut findings = Vec::new();
    for note in between(from, to) {
        let mut subjects = Vec::new();
        match note.affects {
            Affects::Objects(paths, is_affected) => {
                for path in paths {
                    subjects.extend(objects::matching(client, path, is_affected).await.context(FAILED)?);
                }
            }
            Affects::Found(find) => subjects = find(client).await.context(FAILED)?,
            Affects::Machines(_) | Affects::Output(..) => {}
        }
        findings.extend(subjects.into_iter().map(|subject| note.finding(subject)));
    }
    Ok(findings)
}

pub async fn of_machine(remote: Remote<'_>, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for note in between(from, to) {
        let lines = match note.affects {
            Affects::Machines(step) => remote.lines(&[step]).await?,
            Affects::Output(step, find) => find(&remote.lines(&[step]).await?.join("\n")),
            Affects::Objects(..) | Affects::Found(_) => continue,
        };
        findings.extend(lines.iter().map(|line| note.finding(format!("{}: {line}", remote.machine.name))));
    }
    if *to < V0_8 && V0_8 <= *from {
        findings.extend(opened_by_rollback(remote).await);
    }
    Ok(findings)
}
