//! Corruption detection: the members' hashes are compared, and a member that differs is named by the CORRUPT alarm. After that, nothing is
//! served until an operator has investigated.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/corrupt.go`.

use std::time::Duration;

use crate::peer::Kind;
use crate::*;

/// Another member's id and its hash response.
type PeerHash = (u64, HashKvResponse);

/// Returns the id of the first member in `others` whose data certainly differs from the leader's. `mine` is the leader's hash. `now` holds
/// the revisions that the leader has reached since it computed that hash.
fn differing(mine: HashKvResponse, now: HashKvResponse, others: &[PeerHash]) -> Option<u64> {
    let differs = |(_, other): &&PeerHash| {
        let same_floor = other.compact_revision == mine.compact_revision;
        let ahead = other.revision > now.revision || other.compact_revision > now.compact_revision;
        ahead || (same_floor && other.hash_revision == mine.hash_revision && other.hash != mine.hash)
    };
    others.iter().find(differs).map(|(member, _)| *member)
}

impl Store {
    /// Compares the hash of this member's history with those of the other members, before this member serves clients. Members that do not
    /// respond, or cannot compute the hash, are skipped.
    ///
    /// # Errors
    ///
    /// Fails if another member has a different hash at the same revision, which means that one of the two is damaged.
    pub async fn check_against_others(&self) -> Result<(), Error> {
        let mine = self.hash_kv(0).await?;
        for (member, other) in self.others_hashes(mine.hash_revision).await {
            if other.compact_revision == mine.compact_revision && other.hash != mine.hash {
                tracing::error!(
                    member = format_args!("{member:x}"),
                    revision = mine.hash_revision,
                    "a peer's hash differs from this member's: one of them is corrupt"
                );
                return Err(Error::Corrupt);
            }
        }
        Ok(())
    }

    /// Compares the hashes of the members' data every `interval` while this member is the leader, in order to detect corruption. Returns
    /// when the store stops.
    pub async fn watch_for_corruption(self, interval: Duration) {
        let mut leadership = self.leadership();
        let mut looks = tokio::time::interval(interval);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        looks.reset();
        loop {
            tokio::select! {
                _ = looks.tick() => {}
                changed = leadership.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
            if !leadership.borrow().is_leader {
                continue;
            }
            match self.compare_members().await {
                Ok(None) => tracing::debug!("corruption check passed"),
                Ok(Some(member)) => tracing::error!(
                    member = format_args!("{member:x}"),
                    "the members' hashes differ: raising the CORRUPT alarm; no requests are served"
                ),
                Err(Error::Stopped) => return,
                Err(error) => tracing::warn!(%error, "corruption check could not be completed"),
            }
        }
    }

    /// Compares the hashes of the other members' data with the hash of this member, which is the leader. If a member's data differs, it
    /// raises the CORRUPT alarm for that member and returns the member's id.
    ///
    /// # Errors
    ///
    /// This member cannot compute its own hash, or has lost its quorum.
    pub async fn compare_members(&self) -> Result<Option<u64>, Error> {
        let mine = self.hash_kv(0).await?;
        let others = self.others_hashes(mine.hash_revision).await;
        // Whatever the others had applied, this member has applied now.
        self.read_index().await?;
        let now = HashKvResponse { revision: self.revision(), compact_revision: self.compacted_revision(), ..mine };
        let found = differing(mine, now, &others);
        if let Some(member) = found {
            self.alarm_activate(member, AlarmKind::Corrupt).await?;
        }
        Ok(found)
    }

    /// Asks the other members for the hash of their data at `revision`. Members that do not respond or cannot compute it are left out.
    async fn others_hashes(&self, revision: i64) -> Vec<PeerHash> {
        let peers = &self.inner.node.peers;
        let body = bytes::Bytes::copy_from_slice(&revision.to_le_bytes());
        let timeout = self.inner.config.request_timeout();
        let Ok(members) = self.members(false).await else {
            return Vec::new();
        };
        let others = members.iter().filter(|member| member.id != peers.me.member);
        let asked = others.map(|member| {
            let (link, body) = (peers.link(member.id), body.clone());
            async move {
                let response = link.call(Kind::HashKv, body, timeout).await;
                let told = response.ok().and_then(|raw| serde_json::from_slice(&raw).ok());
                told.map(|told| (link.id, told))
            }
        });
        let responses = futures::future::join_all(asked).await;
        responses.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_corrupt_if_its_hash_of_the_same_revisions_differs_or_its_revision_is_ahead() {
        let hash = |revision, compact_revision, hash_revision, hash| HashKvResponse {
            revision,
            hash,
            compact_revision,
            hash_revision,
        };
        let (mine, now) = (hash(10, 3, 10, 7), hash(12, 5, 10, 7));
        let check = |other: HashKvResponse, differs: bool| {
            let found = differing(mine, now, &[(1, mine), (2, other)]);
            assert_eq!(found, differs.then_some(2), "{other:?}");
        };
        check(hash(11, 3, 10, 7), false);
        check(hash(11, 3, 10, 8), true);
        check(hash(11, 2, 10, 8), false);
        check(hash(13, 3, 10, 7), true);
        check(hash(12, 6, 10, 9), true);
    }
}
