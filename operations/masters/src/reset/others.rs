//! Tells the operator what a restore or reset means for the former masters.

use std::collections::BTreeSet;
use std::fmt;

use raft_store::Member;

use super::succession::{Outcome, Past};
use super::survey::Survey;
use crate::keys::Credential;

/// What a restore or reset has found of the former masters, and what it does to them.
pub struct Others {
    survey: Survey,
    effect: Effect,
}

enum Effect {
    Copy,
    Replaces {
        clusters: BTreeSet<u64>,
        addresses: BTreeSet<String>,
    },
    /// The master replaces the cluster of these members if it starts under a name or an address of theirs.
    DependsOnName(Vec<Member>),
}

impl Others {
    pub(super) fn new(outcome: &Outcome, survey: Survey) -> Self {
        let effect = match outcome {
            Outcome::Replaces { clusters, addresses } => {
                Effect::Replaces { clusters: clusters.clone(), addresses: addresses.clone() }
            }
            Outcome::Copy | Outcome::Refused => Effect::Copy,
        };
        Self { survey, effect }
    }

    /// Describes a restore on a machine whose name and address are known only when it starts.
    pub(super) fn before_start(past: &Past, survey: Survey) -> Self {
        if past.store.is_none() && !past.makes_copy(&survey.with_quorum) {
            let members = past.snapshot.iter().flat_map(|snapshot| snapshot.members.clone());
            return Self { survey, effect: Effect::DependsOnName(members.collect()) };
        }
        let facts = super::Facts {
            past,
            own: &Member::default(),
            with_quorum: &survey.with_quorum,
            is_unconfirmed_reset: false,
        };
        Self::new(&super::decide(&facts), survey)
    }

    /// Returns whether the new cluster is known to be a test copy.
    pub fn is_copy(&self) -> bool {
        matches!(self.effect, Effect::Copy)
    }

    fn response(&self, url: &str) -> &'static str {
        match self.survey.clusters.get(url) {
            Some(cluster) if self.survey.with_quorum.contains(cluster) => "responds, and has a quorum",
            Some(_) => "responds, and has no quorum",
            None => "does not respond",
        }
    }
}

const COPY: &str = "runs a copy, which leaves the original's masters, nodes, --api-vip, pool and bucket alone";

impl fmt::Display for Others {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.effect {
            Effect::Copy => {
                for url in self.survey.clusters.keys() {
                    writeln!(f, "The master at {url} {}.", self.response(url))?;
                }
                writeln!(f, "This master {COPY}. If the original is lost, run `xebec cluster promote`.")
            }
            Effect::Replaces { addresses, .. } if self.survey.lacks_ca && !addresses.is_empty() => {
                writeln!(f, "This master has lost {}, so stop the other masters yourself.", Credential::PeerCa)
            }
            Effect::Replaces { clusters, addresses } => {
                for url in BTreeSet::from_iter(addresses.iter().chain(self.survey.clusters.keys())) {
                    let effect = match self.survey.clusters.get(url) {
                        None => "it will be stopped as soon as it does",
                        Some(cluster) if clusters.contains(cluster) && addresses.contains(url) => {
                            "it will be stopped, unless it is a witness"
                        }
                        Some(_) => "it will NOT be stopped, so stop it yourself unless it runs a test copy",
                    };
                    writeln!(f, "The master at {url} {}: {effect}.", self.response(url))?;
                }
                Ok(())
            }
            Effect::DependsOnName(members) => {
                writeln!(
                    f,
                    "This master replaces the original cluster, and stops its masters, if it has one of these names or addresses:"
                )?;
                for (member, url) in members.iter().map(|member| (member, member.peer_urls.join(","))) {
                    writeln!(f, "  {} {url}, which {}", member.name, self.response(&url))?;
                }
                writeln!(f, "Otherwise, or if the original has a quorum by then, it {COPY}.")
            }
        }
    }
}
