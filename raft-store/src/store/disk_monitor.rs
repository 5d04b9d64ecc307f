//! Measures the free disk space every second, since the kernel has no event for a disk that fills up. A member that is low on space
//! notifies the others and transfers its leadership. The leader decides whether writes stop (docs/adr/0062). A leader whose disk is hung
//! also transfers its leadership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::disk::{Disk, DiskNotice};
use crate::peer::{Kind, Peers};
use crate::raft::{Applied, Facts, Membership, Prober, Reconfigure, StateMachine, TypeConfig, best_successor};
use crate::{Leadership, MemberHealth, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub struct DiskMonitor {
    pub disk: Arc<Disk>,
    pub view: Arc<ArcSwap<Applied>>,
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub prober: Arc<Prober>,
    pub reconfigure: Arc<Reconfigure>,
    pub leadership: watch::Receiver<Leadership>,
    /// How long this member waits for another member to take over, after it has begun to transfer its leadership.
    pub transfer_timeout: Duration,
}

impl DiskMonitor {
    /// Monitors the disk until the store stops.
    pub async fn run(self) {
        let mut leadership = self.leadership.clone();
        let stopped = async { while leadership.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = stopped => {}
            () = self.monitor() => {}
        }
    }

    async fn monitor(&self) {
        let mut ticks = interval(limits::DISK_LOOK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut sent = DiskNotice::default();
        // The members to which a transfer of leadership has failed.
        let mut tried = BTreeSet::new();
        loop {
            ticks.tick().await;
            if self.disk.hung().is_some() {
                // Not measured: filling the reserve would hang as well.
                self.hand_over("does not finish its writes", BTreeSet::new(), &mut tried).await;
                continue;
            }
            let is_low = self.disk.measure();
            if let Some(stops) = self.stops_writes(is_low) {
                let notice = self.disk.set_blocks_writes(stops);
                // A notice is repeated for as long as it holds, and withdrawn once.
                if notice != DiskNotice::default() || sent != notice {
                    self.notify_peers(notice).await;
                }
                sent = notice;
            }
            let mut unfit = self.disk.members(|notice| notice.is_low);
            // A stalled leader hands over without waiting for this monitor.
            let is_damaged = self.prober.integrity.damage.lock().is_some() && !self.prober.integrity.is_stalled();
            if is_low {
                unfit.extend(self.lagging());
                self.hand_over("is nearly full", unfit, &mut tried).await;
            } else if is_damaged {
                // It could not send its state to a member that needs it.
                unfit.extend(self.prober.damaged());
                self.hand_over("holds damaged data", unfit, &mut tried).await;
            } else {
                tried.clear();
            }
        }
    }

    /// Returns whether this member must tell all members to stop writes, or `None` if Raft has only just started.
    fn stops_writes(&self, is_low: bool) -> Option<bool> {
        let voters = BTreeSet::from_iter(self.raft.voter_ids());
        if voters.is_empty() {
            return None;
        }
        let low = self.disk.members(|notice| notice.is_low);
        let leads = self.leadership.borrow().is_leader || voters == BTreeSet::from([self.peers.me.member]);
        let is_low_voter = is_low && voters.contains(&self.peers.me.member);
        let decides = leads || (is_low_voter && self.prober.must_decide_on_own_disk());
        if !decides || low.is_empty() {
            return Some(false);
        }
        let responding = self.prober.health().members.into_iter().filter(|member| member.responds && can_write(member));
        Some(lacks_space(&voters, &responding.map(|member| member.id).collect(), &low))
    }

    /// Sends `notice` to the other members. It is carried in a `Kind::Members` call, because the peer protocol has no call for it, and a peer
    /// closes the connection on a call that it does not know.
    async fn notify_peers(&self, notice: DiskNotice) {
        let body = Bytes::from(serde_json::to_vec(&notice).expect("it is JSON"));
        let others = self.peers.roster().incarnations.into_keys().filter(|id| *id != self.peers.me.member);
        let links = Vec::from_iter(others.map(|id| self.peers.link(id)));
        // A notice that is lost is repeated, or the one before it expires.
        join_all(links.iter().map(|link| link.call(Kind::Members, body.clone(), limits::DISK_LOOK_INTERVAL))).await;
    }

    /// Returns the voters to which a leader with a low disk should not hand over yet.
    fn lagging(&self) -> Vec<u64> {
        match self.reconfigure.look(&self.raft) {
            // A leader that can write no more must make way even for the witness, which any transfer lets the others elect.
            Ok((membership, facts)) if !self.disk.is_waiting() => {
                lagging(&membership, &facts, self.view.load().log_id.map(|id| id.index))
            }
            _ => Vec::new(),
        }
    }

    /// On the leader, transfers leadership to the best other member that has disk space and to which no transfer has failed yet.
    async fn hand_over(&self, why: &str, mut unfit: BTreeSet<u64>, tried: &mut BTreeSet<u64>) {
        let Ok((membership, facts)) = self.reconfigure.look(&self.raft) else {
            return tried.clear();
        };
        let alarms = self.view.load().alarms.list();
        unfit.extend(alarms.iter().map(|alarm| alarm.member_id));
        unfit.extend(tried.iter());
        let members = self.prober.health().members.into_iter();
        unfit.extend(members.filter(|member| !can_write(member)).map(|member| member.id));
        let Some(other) = successor(&membership, facts, &unfit) else {
            // Whoever did not take it may do so later.
            return tried.clear();
        };
        let to = format!("{other:x}");
        tracing::warn!(to, "the disk {why}: transferring leadership");
        if self.raft.trigger().transfer_leader(other).await.is_err() {
            return;
        }
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| now.leader.is_some() && !now.is_leader);
        if timeout(self.transfer_timeout, moved).await.is_err() {
            tracing::warn!(to, "leadership transfer timed out");
            tried.insert(other);
        }
    }
}

/// Returns whether writes must stop: a voter's disk is `low`, and the `responding` voters with space are no majority. Without a low disk,
/// that is a lost quorum, which has other remedies.
fn lacks_space(voters: &BTreeSet<u64>, responding: &BTreeSet<u64>, low: &BTreeSet<u64>) -> bool {
    let with_space = voters.intersection(responding).filter(|id| !low.contains(id));
    !voters.is_disjoint(low) && 2 * with_space.count() <= voters.len()
}

fn can_write(member: &MemberHealth) -> bool {
    member.disk_hung.is_none() && !member.is_repairing()
}

/// Returns the voters that neither keep up nor have the leader's `applied` entries. They cannot win an election, and each change of the
/// leader would restart the copy of the state that they may be receiving.
fn lagging(membership: &Membership, facts: &Facts, applied: Option<u64>) -> Vec<u64> {
    let lags = |id: &u64| !facts.useful.contains(id) && facts.matched.get(id).copied() < applied;
    membership.voter_ids().filter(lags).collect()
}

/// Chooses the next leader: the best successor among the voters that were heard from recently and are not in `unfit`.
fn successor(membership: &Membership, mut facts: Facts, unfit: &BTreeSet<u64>) -> Option<u64> {
    facts.active.retain(|id| !unfit.contains(id));
    best_successor(membership, &facts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::async_runtime::WatchReceiver;

    use super::*;
    use crate::peer::PeerError;

    #[test]
    fn writes_stop_only_if_a_voter_is_low_and_the_responding_voters_with_space_lack_a_majority() {
        let set = |ids: &[u64]| ids.iter().copied().collect();
        for (voters, responding, low, expected) in [
            (&[1][..], &[1][..], &[1][..], true),
            (&[1, 2], &[1, 2], &[2], true),
            (&[1, 2, 3], &[1, 2, 3], &[3], false),
            (&[1, 2, 3], &[1, 2], &[3], false),
            (&[1, 2, 3], &[1, 3], &[3], true),
            (&[1, 2, 3], &[1, 2, 3], &[2, 3], true),
            (&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], &[4, 5], false),
            (&[1, 2, 3, 4, 5], &[1, 2, 4, 5], &[4, 5], true),
            // A lost quorum, also beside a learner with a low disk.
            (&[1, 2, 3], &[1], &[], false),
            (&[1, 2, 3], &[1, 4], &[4], false),
        ] {
            let found = lacks_space(&set(voters), &set(responding), &set(low));
            assert_eq!(found, expected, "of {voters:?}, {responding:?} respond and {low:?} are low");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn snapshot_transfer_neither_begins_nor_ends_without_space_for_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = crate::Config::new(dir.path());
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        config.peer_urls = vec![format!("http://{address}")];
        config.listen_peer_urls.clone_from(&config.peer_urls);
        let store = crate::Store::open(config).await.unwrap();
        store.ready().await.unwrap();
        let (link, id, size) = (store.inner.node.peers.link(store.status().member_id), 5_u64, 1_u64 << 60);
        let vote = store.raft().metrics().borrow_watched().vote;
        let begin = [id, size, size].map(u64::to_le_bytes).concat();
        let end = serde_json::json!({"id": id, "vote": vote}).to_string().into_bytes();
        for (kind, body) in [(Kind::SnapshotBegin, begin), (Kind::SnapshotEnd, end)] {
            let reply = link.call(kind, body.into(), Duration::from_secs(30)).await;
            assert!(matches!(reply, Err(PeerError::Failed(crate::Error::NoSpace))), "{kind:?}: {reply:?}");
        }
        store.shutdown().await;
    }

    #[test]
    fn leadership_is_transferred_to_the_most_up_to_date_responsive_voter_that_is_not_excluded() {
        let voters = [BTreeSet::from([1, 2, 3, 4])];
        let nodes = BTreeMap::from_iter((1..=5).map(|id| (id, Default::default())));
        let membership = Membership::new(voters.to_vec(), nodes).unwrap();
        let check = |active: &[u64], unfit: &[u64], expect| {
            let facts = Facts {
                leader: 1,
                last_index: 90,
                matched: [(2, 90), (3, 80), (4, 70)].into(),
                active: active.iter().copied().collect(),
                ..Facts::default()
            };
            let unfit = unfit.iter().copied().collect();
            assert_eq!(successor(&membership, facts, &unfit), expect);
        };
        check(&[2, 3, 4, 5], &[], Some(2));
        // The first is down, the second has no space either, the third was tried.
        check(&[3, 4], &[], Some(3));
        check(&[3, 4], &[3], Some(4));
        check(&[3, 4], &[3, 4], None);
        check(&[], &[], None);
        check(&[5], &[], None);
    }

    /// self-repair.md: "A leader whose disk is nearly full keeps leading until another master has caught up".
    #[test]
    fn voter_lags_unless_it_keeps_up_or_has_the_applied_entries() {
        let members = Membership::from(BTreeMap::from([1, 2, 3, 4].map(|id| (id, crate::raft::MemberInfo::default()))));
        let facts = Facts { matched: [(1, 90), (2, 89), (3, 89)].into(), useful: [2].into(), ..Facts::default() };
        assert_eq!(lagging(&members, &facts, Some(90)), [3, 4]);
    }
}
