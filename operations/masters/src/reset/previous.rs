//! Describes a cluster that existed before a restore or reset.

use anyhow::Result;
use raft_store::{Member, StoppedMember};

use super::record::{self, Record};

#[derive(Clone, Debug, Default)]
pub struct PreviousCluster {
    pub id: u64,
    pub members: Vec<Member>,
    /// The member whose store was read.
    pub own: Member,
    /// The record of the restore or reset that created this cluster.
    pub record: Option<Record>,
}

impl PreviousCluster {
    /// Returns the cluster of a stopped member.
    pub fn of(store: &StoppedMember) -> Result<Self> {
        Self::read(store, store.cluster_id(), store.members())
    }

    /// Returns the cluster that a restored store was taken from.
    pub fn before(restored: &StoppedMember) -> Result<Self> {
        match restored.predecessor()? {
            Some(before) => Self::read(restored, before.cluster_id, before.members),
            // The directory of a sole master is used as it is.
            None => Self::of(restored),
        }
    }

    fn read(store: &StoppedMember, id: u64, members: Vec<Member>) -> Result<Self> {
        let record = store.get(record::KEY)?.and_then(|json| serde_json::from_slice::<Record>(&json).ok());
        Ok(Self { id, members, own: store.own(), record: record.filter(|record| record.cluster == id) })
    }

    /// Returns this cluster's id, and those of the clusters that it has replaced.
    pub fn ids(&self) -> impl Iterator<Item = u64> {
        self.record.iter().flat_map(|record| record.replaces.iter().copied()).chain([self.id])
    }

    /// Returns the ids of the clusters that this one is, or was, a copy of.
    pub fn spared(&self) -> impl Iterator<Item = u64> {
        self.record.iter().flat_map(|record| record.spared.iter().copied())
    }

    /// Returns the peer URLs of its members, and of the earlier ones that it has yet to stop.
    pub fn known_peer_urls(&self) -> impl Iterator<Item = String> {
        let of_members = self.members.iter().flat_map(|member| member.peer_urls.clone());
        of_members.chain(self.record.iter().flat_map(|record| record.unaware.clone()))
    }
}
