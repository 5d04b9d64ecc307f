//! Measures the free disk space every second, since the kernel has no event for a disk that fills up. A member that is low on space
//! notifies the others and transfers its leadership. It blocks writes only if the others have no majority without it. A leader whose disk
//! is hung also transfers its leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::proposals::Proposals;
use crate::command::Command;
use crate::disk::{Disk, DiskNotice};
use crate::peer::{Kind, Peers};
use crate::raft::{
    Applied, ClusterInfo, Facts, Membership, Prober, Reconfigure, StateMachine, TypeConfig, best_successor,
};
use crate::{Alarm, AlarmKind, Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub struct DiskMonitor {
    pub disk: Arc<Disk>,
    pub view: Arc<ArcSwap<Applied>>,
    pub proposals: Arc<Proposals>,
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub prober: Arc<Prober>,
    pub reconfigure: Arc<Reconfigure>,
    pub leadership: watch::Receiver<Leadership>,
    /// How long this member waits for another member to take over, after it has begun to transfer its leadership.
    pub transfer_timeout: Duration,
}

/// The state that the disk monitor keeps while this member's disk is low on space.
#[derive(Default)]
struct LowDisk {
    /// When each other voter last answered this member's report of low disk space. For a voter that has not answered yet, it is the time
    /// when the first report was sent.
    responded: BTreeMap<u64, Instant>,
    /// The log index of the newest membership in the answers to the last report.
    membership_index: Option<u64>,
    /// The members to which a leadership transfer has failed.
    tried: BTreeSet<u64>,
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
        let mut low_disk = None;
        let mut tried = BTreeSet::new();
        loop {
            ticks.tick().await;
            if self.disk.hung().is_some() {
                // Not measured: filling the reserve would hang as well.
                self.hand_over("does not finish its writes", BTreeSet::new(), &mut tried).await;
                continue;
            }
            // A stalled leader hands over without waiting for this monitor.
            if self.prober.integrity.damage.lock().is_some() && !self.prober.integrity.is_stalled() {
                // It could not send its state to a member that needs it.
                let mut unfit = self.disk.members(|notice| notice.is_low);
                unfit.extend(self.prober.damaged());
                self.hand_over("holds damaged data", unfit, &mut tried).await;
            } else {
                tried.clear();
            }
            if self.disk.measure() {
                self.step_back(low_disk.get_or_insert_default()).await;
            } else {
                let notice = self.disk.set_blocks_writes(false);
                if let Some(ended) = &mut low_disk.take() {
                    self.notify_peers(notice, ended).await;
                }
            }
            self.clear_old_alarms().await;
        }
    }

    async fn step_back(&self, low_disk: &mut LowDisk) {
        let own = self.peers.me.member;
        let stored = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let voters: BTreeSet<u64> = stored.voter_ids().collect();
        // Raft has only just started.
        if voters.is_empty() {
            return;
        }
        low_disk.responded.retain(|id, _| voters.contains(id));
        for id in voters.iter().filter(|id| **id != own) {
            low_disk.responded.entry(*id).or_insert_with(Instant::now);
        }
        let low = self.disk.members(|notice| notice.is_low);
        let has_space = |id: u64| {
            let responded = low_disk.responded.get(&id);
            responded.is_some_and(|at| at.elapsed() < limits::DISK_NOTICE_HOLDS) && !low.contains(&id)
        };
        // A member that can write nothing misses changes of the voters, and then cannot tell whether it is needed.
        let is_current = low_disk.membership_index <= stored.log_id().map(|id| id.index);
        let notice = self.disk.set_blocks_writes(is_current && is_needed(own, &voters, has_space));
        self.notify_peers(notice, low_disk).await;
        let mut unfit = low;
        // A leader that can write no more must make way even for the witness, which any transfer lets the others elect.
        if !self.disk.is_waiting()
            && let Ok((membership, facts)) = self.reconfigure.look(&self.raft)
        {
            unfit.extend(lagging(&membership, &facts, self.view.load().log_id.map(|id| id.index)));
        }
        self.hand_over("is nearly full", unfit, &mut low_disk.tried).await;
    }

    /// Sends the state of this member's disk to the other voters. The notice is carried in a `Kind::Members` call, because the peer
    /// protocol has no call for it, and a peer closes the connection on a call that it does not know.
    async fn notify_peers(&self, notice: DiskNotice, low_disk: &mut LowDisk) {
        let body = Bytes::from(serde_json::to_vec(&notice).expect("it is JSON"));
        let calls = low_disk.responded.iter_mut().map(|(id, responded)| {
            let (link, body) = (self.peers.link(*id), body.clone());
            async move {
                let answer = link.call(Kind::Members, body, limits::DISK_LOOK_INTERVAL).await.ok()?;
                *responded = Instant::now();
                serde_json::from_slice::<ClusterInfo>(&answer).ok()?.membership_index
            }
        });
        low_disk.membership_index = join_all(calls).await.into_iter().flatten().max();
    }

    /// Clears the `NOSPACE` alarms that members older than Xebec 0.3 raise when their disk is low on space. Such a member clears its own
    /// alarm, but cannot once it is upgraded, removed or down, so this function does it then. If the member comes back with the old version
    /// and a low disk, it raises the alarm again.
    async fn clear_old_alarms(&self) {
        let alarms = self.view.load().alarms.clone();
        let for_disk = |alarm: &Alarm| alarm.kind == AlarmKind::NoSpace && alarms.is_automatic(*alarm) == Some(true);
        for alarm in alarms.list().into_iter().filter(for_disk) {
            let facts = self.reconfigure.look(&self.raft).map(|(_, facts)| facts);
            let is_gone = facts.is_ok_and(|facts| !facts.active.contains(&alarm.member_id));
            if alarm.member_id == self.peers.me.member || is_gone {
                let command = Command::Alarm { alarm, on: false, automatic: true };
                // If it is still there in the next round, it is proposed again.
                let _ = timeout(limits::DISK_LOOK_INTERVAL, self.proposals.propose(command)).await;
            }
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
        unfit.extend(
            members.filter(|member| member.disk_hung.is_some() || member.is_repairing()).map(|member| member.id),
        );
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

/// Returns whether the cluster needs the member `own` to commit writes. That is the case if it is a voter, and the other voters that have
/// disk space do not form a majority.
fn is_needed(own: u64, voters: &BTreeSet<u64>, has_space: impl Fn(u64) -> bool) -> bool {
    let others = voters.iter().filter(|id| **id != own && has_space(**id));
    voters.contains(&own) && 2 * others.count() <= voters.len()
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
    use super::*;
    use crate::peer::PeerError;

    #[test]
    fn member_with_a_low_disk_blocks_writes_only_if_voters_with_free_space_lack_a_majority() {
        for (voters, with_space, needed) in [
            (&[1][..], &[][..], true),
            (&[1, 2], &[2], true),
            (&[1, 2, 3], &[2, 3], false),
            (&[1, 2, 3], &[3], true),
            (&[1, 2, 3, 4, 5], &[2, 3, 4], false),
            (&[1, 2, 3, 4, 5], &[2, 3], true),
            // A learner.
            (&[2], &[], false),
        ] {
            let set = voters.iter().copied().collect();
            let found = is_needed(1, &set, |id| with_space.contains(&id));
            assert_eq!(found, needed, "{with_space:?} of {voters:?}");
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

    #[tokio::test(flavor = "multi_thread")]
    async fn low_disk_alarms_of_older_versions_are_cleared_and_other_alarms_stay() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::Store::open(crate::Config::new(dir.path())).await.unwrap();
        let (own, removed, over_quota) = (store.status().member_id, 7, 8);
        let kind = AlarmKind::NoSpace;
        for (member_id, automatic) in [(over_quota, false), (own, true), (removed, true)] {
            let (alarm, on) = (Alarm { member_id, kind }, true);
            let raise = Command::Alarm { alarm, on, automatic };
            store.inner.proposals.propose(raise).await.unwrap();
        }
        let cleared = async {
            while store.known_alarms().len() > 1 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), cleared).await.unwrap();
        assert_eq!(store.known_alarms()[0].member_id, over_quota);
        store.shutdown().await;
    }

    #[test]
    fn leadership_is_transferred_to_the_most_up_to_date_responsive_voter_that_is_not_excluded() {
        let voters = [BTreeSet::from([1, 2, 3, 4])];
        let nodes = std::collections::BTreeMap::from_iter((1..=5).map(|id| (id, Default::default())));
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
