//! Probes every other member once a second. The probes measure round-trip times, and tell this member the health of the other members and
//! how much of the log each has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::integrity::Integrity;
use super::query::{Durable, Query, Report};
use super::state_machine::StateMachine;
use super::types::{LogId, TypeConfig};
use crate::data_dir::COMPACT_FORMAT;
use crate::peer::{Lane, PeerError, Peers, Rejection};
use crate::planted::{Bug, planted};
use crate::repair::policy::Prospect;
use crate::{Error, Health, MemberHealth, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

pub struct Prober {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub integrity: Arc<Integrity>,
    /// Notified at each round of probes while this member's disk finishes no write.
    pub found_disk_stuck: Notify,
    members: Mutex<BTreeMap<u64, Probed>>,
}

#[derive(Default)]
struct Probed {
    responds: bool,
    /// The time since which the member's present process has responded to every probe.
    responds_since: Option<Instant>,
    /// The time at which a probe of this peer last failed.
    failed: Option<Instant>,
    /// The member's last response to a probe, which describes its state.
    report: Report,
    /// The highest log index that the probed member has reported as durably stored on its disk.
    durable: Durable,
    /// An index of the leader's log that the probed member has not applied yet, and the time at which that was first observed.
    lacks: Option<(u64, Instant)>,
    lag_entries: u64,
    /// The end of the leader's log at the time when the peer was last probed, or `None` if the peer did not respond. The next probe checks
    /// whether the peer has applied the log up to this index.
    goal_before: Option<u64>,
    /// Whether the peer has just caught up. That is the case if, at its latest probe, it had applied all entries that the leader had one
    /// probe earlier.
    keeps_up: bool,
    /// Whether the member lacked an entry at the probe before its latest, and has applied nothing since.
    is_stuck: bool,
    /// Whether the last large probe has failed while the others succeeded, as with a wrong MTU.
    loses_large_packets: bool,
}

impl Probed {
    /// Records the member's response to a probe. `goal` is the end of the leader's log from before the probe. It falls if a new leader
    /// drops uncommitted entries.
    fn update(&mut self, report: Report, goal: u64) {
        if !self.responds || report.process != self.report.process {
            (self.responds, self.responds_since) = (true, Some(Instant::now()));
        }
        self.is_stuck = self.lacks.is_some() && report.applied < goal && report.applied == self.report.applied;
        if report.durable.repair_number != self.durable.repair_number || report.durable.index > self.durable.index {
            self.durable = report.durable;
        }
        let before = self.goal_before.replace(goal);
        self.keeps_up = before.is_some_and(|before| report.applied >= before.min(goal));
        self.lag_entries = goal.saturating_sub(report.applied);
        let still = self.lacks.filter(|(index, _)| report.applied < *index);
        self.lacks = (self.lag_entries > 0).then(|| still.unwrap_or((goal, Instant::now())));
        self.report = report;
    }
}

impl Prober {
    pub fn new(raft: Raft, peers: Arc<Peers>, integrity: Arc<Integrity>) -> Self {
        Self { raft, peers, integrity, found_disk_stuck: Notify::new(), members: Mutex::default() }
    }

    /// Probes the other members periodically. Never returns.
    pub async fn run(&self) {
        tokio::join!(self.run_small(), self.run_large());
    }

    async fn run_small(&self) {
        let mut ticks = interval(limits::PROBE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut probes, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            tokio::select! {
                Some(id) = probes.next() => drop(asked.remove(&id)),
                _ = ticks.tick() => {
                    if self.integrity.disk.is_stuck() {
                        self.found_disk_stuck.notify_waiters();
                    }
                    let ids = self.member_ids();
                    self.members.lock().retain(|id, _| ids.contains(id));
                    let due = ids.into_iter().filter(|id| asked.insert(*id));
                    probes.extend(due.map(|id| self.probe(id)));
                }
            }
        }
    }

    /// Tries a follower's links with large packets. Its clients' writes would otherwise be the first, or its entries once it leads.
    async fn run_large(&self) {
        loop {
            let is_suspect = self.members.lock().values().any(|member| member.loses_large_packets);
            sleep(if is_suspect { limits::PROBE_INTERVAL } else { limits::LARGE_PROBE_INTERVAL }).await;
            join_all(self.member_ids().into_iter().map(|id| self.probe_large(id))).await;
        }
    }

    async fn probe_large(&self, id: u64) {
        let (me, began) = (self.peers.me.member, Instant::now());
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        let mut is_lost = false;
        if id != me && leader.is_some_and(|leader| leader != me) {
            let link = self.peers.link(id);
            // A lost packet blocks its connection. The one for entries is idle, unless it carries proposals to the leader.
            let connection = if leader == Some(id) {
                link.separate_connection().await
            } else {
                link.connection(Lane::Entries).await
            };
            let Ok(connection) = connection else {
                return;
            };
            let timeout = link.timers.response_timeout();
            is_lost =
                Query::Report.ask_padded::<Report>(limits::LARGE_PROBE_BYTES, &connection, timeout).await.is_err();
        }
        if let Some(member) = self.members.lock().get_mut(&id) {
            member.loses_large_packets =
                is_lost && member.responds && member.responds_since.is_some_and(|since| since <= began);
        }
    }

    fn member_ids(&self) -> Vec<u64> {
        self.peers.roster().incarnations.into_keys().collect()
    }

    async fn probe(&self, id: u64) -> u64 {
        let own = self.report(id);
        let goal = own.committed.max(self.end_of_leaders_log());
        let response = if id == self.peers.me.member { Ok(own) } else { self.ask(id).await };
        if let Err(PeerError::Failed(Error::MemberRemoved)) = &response {
            self.peers.exclude(Rejection::Removed);
        }
        let mut members = self.members.lock();
        let member = members.entry(id).or_default();
        match response {
            Ok(report) => member.update(report, goal),
            Err(_) => {
                (member.responds, member.failed) = (false, Some(Instant::now()));
                member.goal_before = None;
                (member.keeps_up, member.loses_large_packets) = (false, false);
            }
        }
        id
    }

    /// Returns the index that a member must apply to have caught up, as the leader last reported it. Entries count before they are
    /// committed, because the commit index stands still when no follower receives them.
    fn end_of_leaders_log(&self) -> u64 {
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        let members = self.members.lock();
        match leader.and_then(|leader| members.get(&leader)) {
            Some(leader) if leader.responds && !planted(Bug::MeasureLagByCommit) => {
                leader.report.committed.max(leader.report.proposed)
            }
            Some(leader) => leader.report.committed,
            None => 0,
        }
    }

    async fn ask(&self, id: u64) -> Result<Report, PeerError> {
        let link = self.peers.link(id);
        // The connection for entries is kept open as well, so that a new leader need not wait for it.
        let (connection, _) = tokio::join!(link.connection(Lane::Control), link.connection(Lane::Entries));
        let (connection, sent) = (connection?, Instant::now());
        let report = Query::Report.ask(&connection, link.timers.response_timeout()).await?;
        link.note_probe(sent.elapsed());
        Ok(report)
    }

    /// Builds this member's response to a probe from the member `caller`.
    pub fn report(&self, caller: u64) -> Report {
        let (own, metrics, unreachable) = (&self.integrity, self.raft.metrics(), self.unreachable());
        let metrics = metrics.borrow_watched();
        let stalled_at = *own.stalled_at.borrow();
        let members = &metrics.committed_membership_config;
        let urls = members.membership().get_node(&caller).map(|info| info.peer_urls.clone());
        let has_majority =
            metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < limits::PEER_RESPONSE_TIMEOUT);
        Report {
            process: own.process,
            peer_urls: own.peer_urls.clone(),
            committed: metrics.local_committed.map_or(0, |id| id.index),
            proposed: if has_majority { metrics.last_log_index.unwrap_or(0) } else { 0 },
            applied: stalled_at.unwrap_or(metrics.last_applied.map_or(0, |id| id.index)),
            durable: Durable { repair_number: own.repairs.number(), index: own.log.durable_commit() },
            disk_hung: own.disk.hung(),
            hash_mismatch: own.hash_mismatch.load(Ordering::Relaxed),
            damaged: stalled_at.is_some() || own.damage.lock().is_some(),
            stalled: stalled_at.is_some(),
            missing_bytes: own.disk.missing_bytes(),
            copy_shortage_bytes: own.copy_shortage(),
            format: COMPACT_FORMAT,
            repairs: own.repairs.list(),
            caller_urls: members.log_id().zip(urls),
            unreachable: Some(unreachable),
            decides_on_disks: true,
        }
    }

    /// Returns the other members that have not responded to their last probe of either size, or whose first probe has not ended.
    fn unreachable(&self) -> BTreeSet<u64> {
        let (ids, members) = (self.member_ids(), self.members.lock());
        let responds = |id: &u64| {
            *id == self.peers.me.member
                || members.get(id).is_some_and(|member| member.responds && !member.loses_large_packets)
        };
        ids.into_iter().filter(|id| !responds(id)).collect()
    }

    /// Returns whether entries of the leader's log have waited for a whole probe interval, in which this member has applied none.
    pub fn is_stuck(&self) -> bool {
        self.members.lock().get(&self.peers.me.member).is_some_and(|own| own.is_stuck)
    }

    /// Returns the highest log index that the member `id` has reported as durably stored on its disk.
    pub fn durable(&self, id: u64) -> Durable {
        self.members.lock().get(&id).map(|member| member.durable).unwrap_or_default()
    }

    /// Returns whether this member's data could be repaired from the other voters now, or only later. It needs a healthy majority without
    /// this member.
    pub fn prospect_of_repair(&self) -> Prospect {
        let voters = Vec::from_iter(self.raft.voter_ids());
        let others = self.useful().into_iter().filter(|member| member.id != self.peers.me.member);
        let healthy = others.filter(|member| voters.contains(&member.id) && !member.hash_mismatch);
        Prospect::among(healthy.count(), voters.len())
    }

    /// Returns the members that are [useful](MemberHealth::is_useful), and have just shown it. Decisions need that proof, because a member
    /// that has just returned has no measured lag yet.
    pub fn useful(&self) -> Vec<MemberHealth> {
        let mut useful = self.health().members;
        let members = self.members.lock();
        useful.retain(|member| member.is_useful() && members.get(&member.id).is_some_and(|probed| probed.keeps_up));
        useful
    }

    /// Returns whether this member, or any member that responds, has found that the members' state hashes differ and that no hash has a
    /// majority.
    pub fn hashes_are_disputed(&self) -> bool {
        let members = self.members.lock();
        self.integrity.hash_mismatch.load(Ordering::Relaxed)
            || members.values().any(|member| member.responds && member.report.hash_mismatch)
    }

    /// Returns the ids of the members that have reported that part of their stored state is unreadable.
    pub fn damaged(&self) -> Vec<u64> {
        let members = self.members.lock();
        let damaged = members.iter().filter(|(_, member)| member.report.damaged);
        damaged.map(|(id, _)| *id).collect()
    }

    /// Returns the ids of the members that have reported that they apply no entries.
    pub fn stalled(&self) -> BTreeSet<u64> {
        let members = self.members.lock();
        let stalled = members.iter().filter(|(_, member)| member.report.stalled);
        stalled.map(|(id, _)| *id).collect()
    }

    /// Returns whether every member, in its last report, has said that it reads data directories of this format.
    pub fn all_read(&self, format: u32) -> bool {
        let (ids, me) = (self.member_ids(), self.peers.me.member);
        let members = self.members.lock();
        let reads = |id: &u64| *id == me || members.get(id).is_some_and(|member| member.report.format >= format);
        ids.contains(&me) && ids.iter().all(reads)
    }

    /// Returns whether this member must decide by itself whether its low disk stops writes, because a member of version 0.7 runs and may
    /// lead. It cannot if it has missed a change of the voters, as a member that can write nothing does.
    pub fn must_decide_on_own_disk(&self) -> bool {
        let own = self.raft.server_metrics().borrow_watched().membership_config.log_id().map(|id| id.index);
        let members = self.members.lock();
        let mut reports = members.values().filter(|member| member.responds).map(|member| &member.report);
        reports.clone().any(|report| !report.decides_on_disks)
            && reports.all(|report| report.caller_urls.as_ref().map(|(id, _)| id.index) <= own)
    }

    /// Returns the member id of each voter, and whether it responds to this member's probes.
    pub fn voters(&self) -> Vec<(u64, bool)> {
        let (voters, members) = (Vec::from_iter(self.raft.voter_ids()), self.members.lock());
        let responds = |id| (id, members.get(&id).is_some_and(|member| member.responds));
        voters.into_iter().map(responds).collect()
    }

    /// The highest commit index among the members that respond.
    pub fn highest_commit(&self) -> u64 {
        let members = self.members.lock();
        members.values().filter(|member| member.responds).map(|member| member.report.committed).max().unwrap_or(0)
    }

    /// Returns this member's peer URLs according to the newest membership that it holds or that another member has reported.
    pub fn registered_urls(&self) -> Option<Vec<String>> {
        let own = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let urls = own.membership().get_node(&self.peers.me.member).map(|info| info.peer_urls.clone());
        let own: Option<(LogId, _)> = own.log_id().zip(urls);
        let members = self.members.lock();
        let heard =
            members.values().filter(|member| member.responds).filter_map(|member| member.report.caller_urls.clone());
        let (_, mut urls) = heard.chain(own).max()?;
        urls.sort();
        Some(urls)
    }

    pub fn health(&self) -> Health {
        let me = self.peers.me.member;
        let (own, unknown) = (self.report(me), Probed::default());
        let low = self.integrity.disk.members(|notice| notice.is_low);
        let health = |id| {
            let link = self.peers.link(id);
            let (round_trip, responded, is_incompatible) =
                (link.round_trip(), link.last_response(), link.is_incompatible());
            let members = self.members.lock();
            let member = members.get(&id).unwrap_or(&unknown);
            let lossy = members.iter().filter(|(_, member)| member.loses_large_packets);
            let report = if id == me { &own } else { &member.report };
            MemberHealth {
                id,
                // A member that has just started replicates and serves before the next probe is due.
                responds: id == me || member.responds || responded > member.failed,
                cannot_reach: if id == me {
                    Some(lossy.map(|(id, _)| *id).collect())
                } else {
                    cut_links(report, &members)
                },
                is_incompatible,
                is_disk_low: low.contains(&id),
                round_trip,
                lag_entries: member.lag_entries,
                lag: member.lacks.map_or(Duration::ZERO, |(_, since)| since.elapsed()),
                damaged: report.damaged,
                disk_hung: report.disk_hung,
                hash_mismatch: report.hash_mismatch,
                missing_bytes: report.missing_bytes,
                copy_shortage_bytes: report.copy_shortage_bytes,
                repairs: report.repairs.clone(),
            }
        };
        Health {
            members: self.member_ids().into_iter().map(health).collect(),
            election_timeout: self.peers.election_timeout(),
        }
    }
}

/// Returns the members that respond to this one, but not to the sender of `report`. Returns `None` if the report does not say, or may be older
/// than the return of such a member.
fn cut_links(report: &Report, members: &BTreeMap<u64, Probed>) -> Option<BTreeSet<u64>> {
    let named = report.unreachable.as_ref()?.iter();
    let responding =
        named.filter_map(|id| Some((*id, members.get(id).filter(|member| member.responds)?.responds_since?)));
    responding.map(|(id, since)| (since.elapsed() > limits::VIEWS_SETTLE).then_some(id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn link_counts_as_cut_only_once_its_target_has_responded_for_a_while() {
        let mut members = BTreeMap::from([(2, Probed::default()), (3, Probed::default())]);
        members.get_mut(&2).unwrap().update(Report::default(), 0);
        let naming = |id| Report { unreachable: Some([id].into()), ..Report::default() };
        assert_eq!(cut_links(&Report::default(), &members), None, "the last release names nobody");
        assert_eq!(cut_links(&naming(3), &members), Some([].into()), "3 is down");
        assert_eq!(cut_links(&naming(2), &members), None);
        tokio::time::advance(2 * limits::VIEWS_SETTLE).await;
        assert_eq!(cut_links(&naming(2), &members), Some([2].into()));
        members.get_mut(&2).unwrap().update(Report { process: 1, ..Report::default() }, 0);
        assert_eq!(cut_links(&naming(2), &members), None, "2 has restarted");
    }

    #[test]
    fn member_is_stuck_only_while_entries_wait_and_it_applies_none() {
        let mut member = Probed::default();
        for (goal, applied, expected) in
            [(5, 5, false), (5, 5, false), (9, 5, false), (9, 5, true), (20, 6, false), (6, 6, false)]
        {
            member.update(Report { applied, ..Report::default() }, goal);
            assert_eq!(member.is_stuck, expected, "{applied} of {goal}");
        }
    }

    /// self-repair.md: "a voter must also have applied what the leader had about two seconds earlier".
    #[test]
    fn member_keeps_up_if_it_has_applied_what_the_leader_had_one_probe_earlier() {
        let mut member = Probed { responds: true, ..Probed::default() };
        for (goal, applied, expected) in
            [(10, 10, false), (20, 15, true), (30, 15, false), (40, 30, true), (35, 35, true)]
        {
            let report = Report { applied, ..Report::default() };
            member.update(report, goal);
            assert_eq!(member.keeps_up, expected, "{applied} of {goal}");
        }
    }
}
