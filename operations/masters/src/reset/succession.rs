//! Decides whom a restore or reset ends (docs/adr/0063). This module does no I/O.
//!
//! That a cluster has a quorum can make the decision refuse or end less, and never end more.

use std::collections::BTreeSet;

use raft_store::Member;

use super::record::Record;

/// A cluster that existed before a restore or reset.
#[derive(Clone, Debug, Default)]
pub struct Former {
    pub cluster: u64,
    pub members: Vec<Member>,
    /// The record of the restore or reset that created this cluster.
    pub record: Option<Record>,
}

/// What a machine knows of the clusters before its restore or reset.
#[derive(Clone, Debug, Default)]
pub struct Past {
    /// The cluster of the machine's store. That of a test copy or of a removed master does not count, nor one with other keys than the
    /// snapshot.
    pub store: Option<Former>,
    /// The cluster of the snapshot. A reset and an import have none.
    pub snapshot: Option<Former>,
    /// The ids of the clusters that the machine was a member of.
    pub memberships: BTreeSet<u64>,
    /// The peer URLs of the other members when the machine last ran.
    pub peers: Vec<String>,
    /// Whether the new cluster is a test copy whoever responds.
    pub is_copy: bool,
}

pub struct Facts<'a> {
    pub past: &'a Past,
    /// The only member of the new cluster.
    pub own: &'a Member,
    /// The ids of the clusters that have a quorum at one of [`Past::addresses`].
    pub with_quorum: &'a BTreeSet<u64>,
    /// Whether this is a reset of a master that may lack writes, and the operator has not accepted that.
    pub is_unconfirmed_reset: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reset would replace a working cluster's data with an older copy.
    Refused,
    /// The new cluster is a test copy, and ends nothing.
    Copy,
    /// The new cluster ends these clusters, and shows its notice at these peer URLs.
    Replaces { clusters: BTreeSet<u64>, addresses: BTreeSet<String> },
}

impl Former {
    pub fn peer_urls(&self) -> impl Iterator<Item = String> {
        self.members.iter().flat_map(|member| member.peer_urls.clone())
    }

    /// Returns whether this cluster had a member with the name or a peer URL of `own`.
    fn had(&self, own: &Member) -> bool {
        let at_own_url = |member: &Member| member.peer_urls.iter().any(|url| own.peer_urls.contains(url));
        self.members.iter().any(|member| member.name == own.name || at_own_url(member))
    }

    fn addresses(&self) -> impl Iterator<Item = String> {
        self.peer_urls().chain(self.record.iter().flat_map(|record| record.unaware.clone()))
    }

    fn clusters(&self) -> impl Iterator<Item = u64> {
        self.record.iter().flat_map(|record| record.replaces.iter().copied()).chain([self.cluster])
    }
}

impl Past {
    /// Returns every peer URL at which a former master may run.
    pub fn addresses(&self) -> BTreeSet<String> {
        self.store.iter().chain(&self.snapshot).flat_map(Former::addresses).chain(self.peers.clone()).collect()
    }

    /// Returns whether a new machine becomes a test copy whatever its name and address are.
    pub fn makes_copy(&self, with_quorum: &BTreeSet<u64>) -> bool {
        self.is_copy || (self.store.is_none() && self.snapshot.is_some() && !with_quorum.is_empty())
    }
}

pub fn decide(facts: &Facts<'_>) -> Outcome {
    let Facts { past, own, with_quorum, is_unconfirmed_reset } = *facts;
    if is_unconfirmed_reset && past.store.as_ref().is_some_and(|store| with_quorum.contains(&store.cluster)) {
        return Outcome::Refused;
    }
    let is_stranger = past.snapshot.as_ref().is_some_and(|snapshot| !snapshot.had(own));
    if past.makes_copy(with_quorum) || (past.store.is_none() && is_stranger) {
        return Outcome::Copy;
    }
    let mut clusters = past.memberships.clone();
    clusters.extend(past.store.iter().flat_map(Former::clusters));
    let mut addresses = BTreeSet::from_iter(past.store.iter().flat_map(Former::addresses).chain(past.peers.clone()));
    if let Some(snapshot) = &past.snapshot
        && (clusters.contains(&snapshot.cluster) || !(is_stranger || with_quorum.contains(&snapshot.cluster)))
    {
        clusters.extend(snapshot.clusters());
        addresses.extend(snapshot.addresses());
    }
    addresses.retain(|url| !own.peer_urls.contains(url));
    Outcome::Replaces { clusters, addresses }
}

#[cfg(test)]
mod tests;
