//! Decides when this master runs the scheduler and the controllers.
//!
//! A Raft leader keeps its term while it has no quorum, although another member may lead by then. So its controllers stop, as upstream's do
//! after losing their Lease. Like those, they also start again after any long time in which nobody could write. A tainted node that has
//! recovered meanwhile then gets the time to say so, before its pods are evicted.

use std::time::Duration;

use bytes::Bytes;
use raft_store::{Leadership, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::CrashLoopBackoff;
use crate::embedded_store::fence_of_term;

/// How long the store may commit nothing before the controllers must start again. It is upstream's `--leader-elect-renew-deadline`.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const PERIOD: Duration = Duration::from_secs(1);

/// Converts the store's Raft leadership to the control plane's. Its value is the write fence of the current term while this member leads
/// and `backoff` has elapsed, and `None` otherwise.
pub fn watch_leadership(store: Store, backoff: CrashLoopBackoff) -> control_plane::Leadership {
    let (sender, leadership) = watch::channel(None);
    tokio::spawn(async move {
        let mut source = store.leadership();
        let stopped = async move { while source.changed().await.is_ok() {} };
        tokio::select! {
            () = backoff.elapsed() => {}
            () = stopped => return,
        }
        follow(store.leadership(), move || store.commits(), sender).await;
    });
    leadership
}

async fn follow(
    mut source: watch::Receiver<Leadership>,
    commits: impl Fn() -> bool,
    sender: watch::Sender<Option<Bytes>>,
) {
    let mut blocked_since: Option<Instant> = None;
    loop {
        let now = *source.borrow_and_update();
        let is_blocked = now.is_leader && !commits();
        let is_overdue = blocked_since.is_some_and(|since| since.elapsed() >= RENEW_DEADLINE);
        blocked_since = is_blocked.then(|| blocked_since.unwrap_or_else(Instant::now));
        // With a quorum they keep running, because their deletions free space.
        let fence = (now.is_leader && (now.leader.is_some() || !is_overdue)).then(|| fence_of_term(now.term));
        if (is_overdue && !is_blocked) || *sender.borrow() != fence {
            sender.send_replace(fence);
        }
        tokio::select! {
            changed = source.changed() => if changed.is_err() { return },
            () = health::tick(PERIOD), if now.is_leader => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn controllers_stop_without_a_quorum_and_start_again_after_a_long_time_without_writes() {
        let (raft, source) = watch::channel(Leadership::default());
        let (store, commits) = watch::channel(true);
        let (sender, mut fence) = watch::channel(None);
        tokio::spawn(follow(source, move || *commits.borrow(), sender));
        // The known leader, whether the store commits, and for how many seconds; then whether the controllers are told, and run.
        for step @ (leader, commits, seconds, expected) in [
            (Some(1), true, 2, (true, true)),
            (None, false, 5, (false, true)),
            (Some(1), true, 20, (false, true)),
            (None, false, 13, (true, false)),
            (Some(1), true, 2, (true, true)),
            (Some(1), false, 12, (false, true)),
            (Some(1), true, 2, (true, true)),
            (Some(1), true, 20, (false, true)),
        ] {
            store.send_replace(commits);
            raft.send_replace(Leadership { term: 1, leader, is_leader: true });
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let seen = (fence.has_changed().unwrap(), fence.borrow_and_update().is_some());
            assert_eq!(seen, expected, "{step:?}");
        }
    }
}
