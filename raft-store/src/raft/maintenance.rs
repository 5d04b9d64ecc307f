//! A member's background duties: publishing its attributes, promoting learners that have caught up, and purging its log.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftDataMetrics;
use tokio::sync::{Notify, watch};

use super::membership::{Change, Step, next_promotion};
use super::observe::Role;
use super::prober::Prober;
use super::reconfigure::{Reconfigure, ask_leader};
use super::state_machine::StateMachine;
use super::types::TypeConfig;
use crate::config::Config;
use crate::peer::Peers;
use crate::{Error, Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Flushes the state machine to disk and purges the Raft log whenever `due` signals that the log has grown enough. An entry is purged only
/// if the flushed state includes it and its index is at most the one that `kept` returns. A stalled member purges nothing.
pub async fn checkpoint(prober: &Prober, due: &Notify, kept: &(dyn Fn() -> Option<u64> + Send + Sync)) {
    let raft = &prober.raft;
    let mut metrics = raft.data_metrics();
    let mut lags = Lags::default();
    loop {
        due.notified().await;
        let needed = lags.update(&metrics.borrow_watched());
        let before = metrics.borrow_and_update().snapshot;
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        // One at a time. It may find that nothing is to be done: then the next one that is due goes on.
        let built = async {
            while metrics.borrow_and_update().snapshot == before {
                if metrics.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        let durable = tokio::select! {
            built = built => {
                if !built {
                    return;
                }
                raft.data_metrics().borrow_watched().snapshot
            }
            () = due.notified() => {
                due.notify_one();
                raft.data_metrics().borrow_watched().snapshot
            }
        };
        if prober.integrity.is_stalled() {
            continue;
        }
        let (Some(durable), Some(upto)) = (durable, kept()) else {
            continue;
        };
        let upto = match needed {
            Some(needed) if prober.integrity.disk.has_space_for(limits::LOG_HELD_ABOVE_BYTES) => upto.min(needed),
            _ => upto,
        };
        if raft.trigger().purge_log(upto.min(durable.index)).await.is_err() {
            return;
        }
    }
}

/// The number of entries that each follower lacked at the leader's last checkpoint.
#[derive(Default)]
struct Lags(BTreeMap<u64, u64>);

impl Lags {
    /// Records the lags at a checkpoint, and returns the index after which a follower that gains on the leader still needs the log. Without
    /// that log, it would need another snapshot after a slow one.
    fn update(&mut self, metrics: &RaftDataMetrics<TypeConfig>) -> Option<u64> {
        let progress = metrics.replication.iter().flatten();
        let matched = progress.map(|(id, matched)| (*id, matched.map_or(0, |id| id.index)));
        self.note(metrics.last_log.map_or(0, |id| id.index), matched)
    }

    fn note(&mut self, last: u64, matched: impl Iterator<Item = (u64, u64)>) -> Option<u64> {
        let now = matched.map(|(id, matched)| (id, last.saturating_sub(matched))).collect();
        let before = std::mem::replace(&mut self.0, now);
        let gaining = self.0.iter().filter(|(id, lag)| before.get(id).is_some_and(|before| *lag < before));
        gaining.map(|(_, lag)| last - lag).min()
    }
}

/// Returns the membership change that publishes this member's name, its URLs and its incarnation. The incarnation is a random number that
/// was chosen when the member's data directory was created.
pub fn attributes(peers: &Peers, config: &Config) -> Change {
    Change::Publish {
        id: peers.me.member,
        name: config.name.clone(),
        client_urls: config.client_urls.clone(),
        incarnation: peers.me.incarnation,
        peer_urls: own_urls(config),
    }
}

/// Returns the peer URLs that this member publishes, or `None` if only an operator may change them.
fn own_urls(config: &Config) -> Option<Vec<String>> {
    let mut urls = config.peer_urls.clone();
    urls.sort();
    config.peer_urls_may_change.then_some(urls)
}

/// Publishes this member's name, its client URLs and its incarnation to the cluster. The incarnation distinguishes this member's data
/// directory from any other that was used under the same member id.
pub async fn publish(
    raft: &Raft,
    peers: &Arc<Peers>,
    reconfigure: &Reconfigure,
    config: &Config,
    mut leadership: watch::Receiver<Leadership>,
    published: watch::Sender<bool>,
) {
    let (moved_to, change) = (own_urls(config), attributes(peers, config));
    let mut metrics = raft.server_metrics();
    loop {
        let known = {
            let metrics = metrics.borrow_and_update();
            let members = metrics.committed_membership_config.membership();
            members.get_node(&peers.me.member).cloned()
        };
        if let Some(info) = known {
            let moved = moved_to.as_ref().is_some_and(|urls| *urls != info.peer_urls);
            let told = info.name == config.name
                && !moved
                && info.client_urls == config.client_urls
                && info.incarnation == peers.me.incarnation;
            if told {
                published.send_replace(true);
                return pending().await;
            }
            let now = *leadership.borrow_and_update();
            if info.incarnation != 0 && info.incarnation != peers.me.incarnation {
                peers.exclude(crate::peer::Rejection::CallerWiped);
            }
            if now.leader.is_some() {
                let timeout = config.request_timeout();
                match ask_leader(raft, peers, reconfigure, now, &change, timeout).await {
                    Ok(_) => {}
                    Err(Error::Stopped) => return,
                    Err(error) => {
                        tracing::debug!(%error, "failed to publish this member's attributes; retrying")
                    }
                }
                tokio::select! {
                    () = tokio::time::sleep(config.heartbeat) => {}
                    changed = leadership.changed() => if changed.is_err() { return },
                }
                continue;
            }
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs on the leader, where it completes a membership change that a former leader left half done. It also promotes the learners that are
/// meant to become voters, once they have caught up.
pub async fn take_care(raft: &Raft, mut members: Role, reconfigure: &Reconfigure, pace: Duration) {
    loop {
        let due = {
            let now = members.borrow_and_update();
            let membership = now.membership_config.membership();
            let joint = membership.get_joint_config().len() > 1;
            let waits = membership
                .non_write_voter_ids()
                .any(|id| membership.get_node(&id).is_some_and(|info| info.becomes_voter));
            now.state == ServerState::Leader && (joint || waits)
        };
        if !due {
            if members.changed().await.is_err() {
                return;
            }
            continue;
        }
        if let Err(error) = attend(raft, reconfigure).await {
            tracing::debug!(%error, "membership change failed; retrying");
        }
        // A follower's progress is reported with every batch: polling is enough.
        tokio::time::sleep(pace).await;
    }
}

async fn attend(raft: &Raft, reconfigure: &Reconfigure) -> Result<(), Error> {
    let _turn = reconfigure.turn().await;
    reconfigure.end_joint(raft).await?;
    let (membership, facts) = reconfigure.look(raft)?;
    if let Some(id) = next_promotion(&membership, &facts) {
        tracing::info!(member = format_args!("{id:x}"), "promoting a learner that has caught up");
        reconfigure.step(raft, Step::AddVoterIds([id].into())).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// self-repair.md: "The leader keeps its log … while the member gains on it".
    #[test]
    fn log_is_kept_for_a_follower_only_while_it_gains_on_the_leader() {
        let mut lags = Lags::default();
        for (last, matched, needed) in
            [(100, 0, None), (200, 0, None), (300, 150, Some(150)), (400, 300, Some(300)), (500, 350, None)]
        {
            assert_eq!(lags.note(last, [(1, last), (2, matched)].into_iter()), needed, "{matched} of {last}");
        }
    }
}
