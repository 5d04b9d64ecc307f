//! The handshake that opens a peer connection. It identifies the calling member, the called member, the cluster and the protocol version.
//! This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The version of the peer protocol's frames and messages. A member speaks only one version, and rejects callers with another.
pub const PROTOCOL: u32 = 1;

/// The identity of the local member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalMember {
    pub cluster: u64,
    pub member: u64,
    /// A number that was chosen when this member's data directory was created. A directory that was wiped and created again has a different
    /// one.
    pub incarnation: u64,
}

/// The first message that a caller sends on a connection. An id of 0 means "not known".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub protocol: u32,
    pub cluster: u64,
    pub from: u64,
    pub from_incarnation: u64,
    pub to: u64,
    pub to_incarnation: u64,
}

impl Hello {
    /// Creates the handshake's opening message for a connection from the local member `me` to the member with the known id `to`.
    pub fn to_member(me: LocalMember, to: u64, to_incarnation: u64) -> Self {
        Self {
            protocol: PROTOCOL,
            cluster: me.cluster,
            from: me.member,
            from_incarnation: me.incarnation,
            to,
            to_incarnation,
        }
    }

    /// Creates the handshake message of a caller that is not a cluster member yet. The message is not addressed to a particular member.
    pub fn stranger() -> Self {
        Self { protocol: PROTOCOL, ..Self::default() }
    }

    /// Returns whether the caller is outside of the cluster. Such a caller may only ask who the members are.
    pub fn is_stranger(&self) -> bool {
        self.from == 0
    }
}

/// The reason why a member rejects the handshake of a peer that connects to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the member speaks peer protocol {theirs}, the caller {yours}")]
    Protocol { theirs: u32, yours: u32 },
    #[error("the member belongs to cluster {theirs:x}, the caller to {yours:x}")]
    Cluster { theirs: u64, yours: u64 },
    #[error("member {theirs:x} was reached where {wanted:x} was expected")]
    Member { theirs: u64, wanted: u64 },
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("the member's data was lost and recreated under its old id; remove the member and add it again")]
    CallerWiped,
    #[error("the called member's data was lost and recreated under its old id; remove the member and add it again")]
    CalledWiped,
    #[error("the member is not running yet")]
    NotReady,
}

impl Rejection {
    /// Returns whether the rejection of a peer connection is permanent. That is the case if the connecting member was removed from the
    /// cluster or has lost its data, so that it can never be a member again.
    pub fn is_final(&self) -> bool {
        matches!(self, Rejection::Removed | Rejection::CallerWiped)
    }
}

/// The cluster's current and removed members, as the local member knows them.
#[derive(Clone, Debug, Default)]
pub struct KnownMembers {
    /// The incarnation of each member's data directory, keyed by member id, or 0 while it is unknown. An incarnation is a number that tells
    /// a data directory apart from any other that the same member has had.
    pub incarnations: BTreeMap<u64, u64>,
    /// The ids of removed members, which can never be members again.
    pub removed: BTreeSet<u64>,
}

/// Decides whether this member accepts an incoming peer connection, based on `hello`, the first message that the caller sends on it.
pub fn check(me: LocalMember, roster: &KnownMembers, hello: &Hello) -> Result<(), Rejection> {
    if hello.protocol != PROTOCOL {
        return Err(Rejection::Protocol { theirs: PROTOCOL, yours: hello.protocol });
    }
    if hello.is_stranger() {
        return Ok(());
    }
    if hello.cluster != me.cluster {
        return Err(Rejection::Cluster { theirs: me.cluster, yours: hello.cluster });
    }
    if hello.to != me.member {
        return Err(Rejection::Member { theirs: me.member, wanted: hello.to });
    }
    if roster.removed.contains(&hello.from) {
        return Err(Rejection::Removed);
    }
    let differ = |known: u64, told: u64| known != 0 && told != 0 && known != told;
    let known = roster.incarnations.get(&hello.from).copied().unwrap_or(0);
    if differ(known, hello.from_incarnation) {
        return Err(Rejection::CallerWiped);
    }
    if differ(hello.to_incarnation, me.incarnation) {
        return Err(Rejection::CalledWiped);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_accepts_only_callers_that_belong_to_the_cluster() {
        let me = LocalMember { cluster: 1, member: 2, incarnation: 20 };
        let roster =
            KnownMembers { incarnations: BTreeMap::from([(2, 20), (3, 30), (4, 0)]), removed: BTreeSet::from([9]) };
        let check = |change: &dyn Fn(&mut Hello), expect: &str| {
            let caller = LocalMember { cluster: 1, member: 3, incarnation: 30 };
            let mut hello = Hello::to_member(caller, 2, 20);
            change(&mut hello);
            let found = super::check(me, &roster, &hello);
            let found = found.map_or_else(|rejection| rejection.to_string(), |()| "let in".to_owned());
            assert!(found.contains(expect), "{hello:?}: {found}");
        };
        check(&|_| {}, "let in");
        check(&|hello| hello.protocol = 9, "speaks peer protocol 1");
        check(&|hello| hello.cluster = 7, "belongs to cluster 1");
        check(&|hello| hello.to = 8, "member 2 was reached");
        check(&|hello| hello.from = 9, "permanently removed");
        check(&|hello| hello.from_incarnation = 31, "the member's data was lost");
        check(&|hello| hello.to_incarnation = 21, "the called member's data");
        check(&|hello| hello.from = 4, "let in");
        check(&|hello| *hello = Hello::stranger(), "let in");
    }
}
