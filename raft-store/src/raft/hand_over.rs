//! Makes a leader that is of no use to clients transfer its leadership. A witness (ADR 0087) or a stalled member (ADR 0095) leads only to
//! replicate entries that no other surviving member has.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use super::candidacy::Candidacy;
use super::integrity::Integrity;
use super::membership::is_witness;
use super::reconfigure::{Reconfigure, best_successor};
use super::state_machine::StateMachine;
use super::types::{TypeConfig, Vote};
use crate::Leadership;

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
    loop {
        let term = leadership.wait_for(|now| now.is_leader || integrity.is_stalled()).await.ok()?.term;
        let committed = progress.borrow_and_update().local_committed;
        let successor = match reconfigure.look(raft) {
            Ok((members, mut facts)) if is_witness(&members, facts.leader) || integrity.is_stalled() => {
                let goal = committed.filter(|id| id.leader_id.term == term);
                let has_caught_up = |id: &u64| goal.is_some_and(|goal| facts.matched.get(id) >= Some(&goal.index));
                facts.active.retain(has_caught_up);
                best_successor(&members, &facts)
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
            "a voter that can serve has caught up with this member: transferring leadership"
        );
        candidacy.promise(Vote::new(term + 1, successor));
        raft.trigger().transfer_leader(successor).await.ok()?;
        let _ = timeout(retry, leadership.wait_for(|now| now.term > term)).await;
    }
}
