//! Makes a leader that is of no use to clients transfer its leadership. A witness (ADR 0087) or a stalled member (ADR 0095) leads only to
//! replicate entries that no other surviving member has. A leader that commits nothing makes way for the others.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::candidacy::Candidacy;
use super::integrity::Integrity;
use super::membership::{Facts, is_witness};
use super::reconfigure::{Reconfigure, best_successor};
use super::state_machine::StateMachine;
use super::types::{Membership, TypeConfig, Vote};
use crate::{Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Transfers leadership whenever this member leads as a witness or while it is stalled, and tries again after each `retry` interval.
/// Returns when Raft stops.
pub async fn yield_leadership(
    raft: &Raft,
    reconfigure: &Reconfigure,
    candidacy: &Candidacy,
    integrity: &Integrity,
    mut leadership: watch::Receiver<Leadership>,
    retry: Duration,
) -> Option<()> {
    let mut progress = raft.metrics();
    let own = progress.borrow_watched().id;
    let mut predecessor = None;
    let mut leading = (0, Instant::now());
    loop {
        let may_yield = |now: &Leadership| {
            predecessor = now.leader.filter(|id| *id != own).or(predecessor);
            now.is_leader || integrity.is_stalled()
        };
        let term = leadership.wait_for(may_yield).await.ok()?.term;
        if leading.0 != term {
            leading = (term, Instant::now());
        }
        let committed = progress.borrow_and_update().local_committed;
        let successor = match reconfigure.look(raft) {
            Ok((members, mut facts)) if is_witness(&members, facts.leader) || integrity.is_stalled() => {
                if let Some(predecessor) = predecessor {
                    pass_over(predecessor, &members, &mut facts, leading.1.elapsed() < retry);
                }
                let goal = committed.filter(|id| id.leader_id.term == term);
                let has_caught_up = |id: &u64| goal.is_some_and(|goal| facts.matched.get(id) >= Some(&goal.index));
                facts.active.retain(has_caught_up);
                best_successor(&members, &facts).or_else(|| working_witness(&members, &facts))
            }
            Ok(_) => {
                leadership.changed().await.ok()?;
                continue;
            }
            Err(_) => None,
        };
        let Some(successor) = successor else {
            progress.changed().await.ok()?;
            continue;
        };
        tracing::info!(
            to = format_args!("{successor:x}"),
            "another voter has caught up with this member: transferring leadership"
        );
        candidacy.promise(Vote::new(term + 1, successor));
        raft.trigger().transfer_leader(successor).await.ok()?;
        let _ = timeout(retry, leadership.wait_for(|now| now.term > term)).await;
    }
}

/// Keeps leadership from returning to the `predecessor` too soon. It may have left because its entries reach nobody, so the others get a
/// head start while this leader `is_new`. If it is of no use, it stays out while another successor responds, which may need a copy of the
/// state that the predecessor cannot send.
fn pass_over(predecessor: u64, members: &Membership, facts: &mut Facts, is_new: bool) {
    let was_active = facts.active.remove(&predecessor);
    let awaits_other = !facts.useful.contains(&predecessor) && best_successor(members, facts).is_some();
    if was_active && !is_new && !awaits_other {
        facts.active.insert(predecessor);
    }
}

/// Returns the witness if it can succeed a stalled leader. Unlike that leader, it can send its state to a voter that needs a copy.
fn working_witness(members: &Membership, facts: &Facts) -> Option<u64> {
    let works = |id: &u64| *id != facts.leader && facts.active.contains(id) && !facts.stalled.contains(id);
    members.voter_ids().filter(works).find(|id| is_witness(members, *id))
}

/// Transfers leadership when this leader has committed none of its waiting entries for [`limits::COMMIT_WAIT`], although its heartbeats
/// arrive, as on a link that loses only large packets. Returns when Raft stops.
pub async fn yield_without_commits(raft: &Raft, reconfigure: &Reconfigure) -> Option<()> {
    let mut limit = limits::COMMIT_WAIT;
    let mut transferred = Instant::now();
    let mut progress = (None, Instant::now());
    loop {
        sleep(limits::PROBE_INTERVAL).await;
        let now = raft.data_metrics().borrow_watched().clone();
        let committed = now.local_committed.map(|id| id.index);
        let purged = now.purged.map_or(0, |id| id.index);
        let leads = now.replication.is_some();
        if !leads || now.local_committed >= now.last_log || progress.0 != committed {
            progress = (committed, Instant::now());
        }
        if transferred.elapsed() > 2 * limits::LONGEST_COMMIT_WAIT {
            limit = limits::COMMIT_WAIT;
        }
        if progress.1.elapsed() >= limit
            && let Ok((members, facts)) = reconfigure.look(raft)
            && let Some(successor) = replacement(&members, facts, committed, purged)
        {
            tracing::error!(
                to = format_args!("{successor:x}"),
                "no entry has been committed for {} s, although the followers respond: transferring leadership; check the MTU of the links between members",
                limit.as_secs()
            );
            // The successor lacks the waiting entries. But the heartbeats end, so the followers elect one of them.
            raft.trigger().transfer_leader(successor).await.ok()?;
            limit = limits::LONGEST_COMMIT_WAIT.min(2 * limit);
            transferred = Instant::now();
            progress.1 = transferred;
        }
    }
}

/// Returns the successor of a leader that commits nothing, if the other voters can go on without it. Those that respond and need no entry
/// up to `purged` must be a majority, and one of them must have all `committed` entries.
fn replacement(members: &Membership, mut facts: Facts, committed: Option<u64>, purged: u64) -> Option<u64> {
    let matched = |id: &u64| facts.matched.get(id).copied();
    facts.active.retain(|id| *id != facts.leader && matched(id) >= Some(purged));
    let ready = Vec::from_iter(members.voter_ids().filter(|id| facts.active.contains(id)));
    if 2 * ready.len() <= members.voter_ids().count() || ready.iter().all(|id| matched(id) < committed) {
        return None;
    }
    best_successor(members, &facts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::MemberInfo;

    /// self-repair.md: "The witness does not hand back to a damaged master while another master responds".
    #[test]
    fn predecessor_returns_after_a_head_start_if_it_is_useful_or_the_only_choice() {
        let members = Membership::from(BTreeMap::from([1, 2, 3].map(|id| (id, MemberInfo::default()))));
        for (active, useful, is_new, returns) in [
            (&[2, 3][..], 2, true, false),
            (&[2, 3], 2, false, true),
            (&[2, 3], 1, false, false),
            (&[2], 1, false, true),
        ] {
            let mut facts = Facts {
                leader: 1,
                active: active.iter().copied().collect(),
                useful: [useful].into(),
                ..Facts::default()
            };
            pass_over(2, &members, &mut facts, is_new);
            assert_eq!(facts.active.contains(&2), returns, "{active:?} {useful} {is_new}");
        }
    }

    /// self-repair.md: "transfers leadership, if the other voters are a majority".
    /// self-repair.md: "a leader transfers leadership to a healthy voter if there is one".
    #[test]
    fn leader_without_commits_yields_only_to_a_majority_that_has_all_committed_entries() {
        let members = Membership::from(BTreeMap::from([1, 2, 3].map(|id| (id, MemberInfo::default()))));
        for (active, third_matched, useful, expected) in [
            (&[1, 2, 3][..], 9, 3, Some(3)),
            (&[1, 2, 3], 9, 2, Some(2)),
            (&[1, 2], 9, 2, None),
            (&[1, 2, 3], 8, 2, Some(2)),
            (&[1, 2, 3], 4, 2, None),
        ] {
            let facts = Facts {
                leader: 1,
                last_index: 10,
                matched: [(1, 10), (2, 9), (3, third_matched)].into(),
                active: active.iter().copied().collect(),
                useful: [useful].into(),
                ..Facts::default()
            };
            assert_eq!(replacement(&members, facts, Some(9), 5), expected, "{active:?} {third_matched}");
        }
    }
}
