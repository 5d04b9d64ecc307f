//! Makes a witness hand over leadership. A witness leads only to replicate entries that no other surviving member has, and then transfers
//! leadership (ADR 0087).

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::timeout;

use super::candidacy::Candidacy;
use super::membership::is_witness;
use super::reconfigure::{Reconfigure, best_successor};
use super::state_machine::StateMachine;
use super::types::{TypeConfig, Vote};
use crate::Leadership;

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Transfers leadership whenever this member leads as a witness, and tries again after each `retry` interval. Returns when Raft stops.
pub async fn yield_leadership(
    raft: &Raft,
    reconfigure: &Reconfigure,
    candidacy: &Candidacy,
    mut leadership: watch::Receiver<Leadership>,
    retry: Duration,
) -> Option<()> {
    let mut progress = raft.metrics();
    loop {
        let term = leadership.wait_for(|now| now.is_leader).await.ok()?.term;
        let committed = progress.borrow_and_update().local_committed;
        let successor = match reconfigure.look(raft) {
            Ok((members, facts)) if is_witness(&members, facts.leader) => {
                let goal = committed.filter(|id| id.leader_id.term == term);
                let has_caught_up = |id: &u64| goal.is_some_and(|goal| facts.matched.get(id) >= Some(&goal.index));
                best_successor(&members, &facts).filter(has_caught_up)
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
            "a voter has caught up with this witness: transferring leadership"
        );
        candidacy.promise(Vote::new(term + 1, successor));
        raft.trigger().transfer_leader(successor).await.ok()?;
        let _ = timeout(retry, leadership.wait_for(|now| now.term > term)).await;
    }
}
