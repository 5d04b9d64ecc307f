//! Makes clients leave a master that is cut off or stalled. Their watches would stay open without events while the other masters go on.
//!
//! Upstream ends all watches, and rejects new ones. A master that is cut off still serves its cache to clients that come back, since
//! there may be no other.

use std::sync::Arc;
use std::time::Duration;

use health::Health;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::storage::readiness::ETCD;

/// How long a master lacks a quorum before it closes its connections. By then, load balancers and the Service `kubernetes` have dropped it.
const CLOSE_AFTER: Duration = Duration::from_secs(30);
/// How long the requests on such a connection get to finish.
pub(super) const DRAIN: Duration = Duration::from_secs(15);

/// Notifies the open `connections` once in each lasting loss of the quorum. Never returns.
pub(super) async fn announce(health: Health, connections: Arc<Notify>) {
    loop {
        until_quorum_is(false, &health).await;
        if timeout(CLOSE_AFTER, until_quorum_is(true, &health)).await.is_err() {
            connections.notify_waiters();
            until_quorum_is(true, &health).await;
        }
    }
}

async fn until_quorum_is(wanted: bool, health: &Health) {
    loop {
        let problems = health.problems();
        if problems.iter().all(|problem| problem.check != ETCD) == wanted {
            return;
        }
        health.changed_from(&problems).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// self-repair.md: "After 30 s it closes its clients' connections".
    #[tokio::test(start_paused = true)]
    async fn connections_are_closed_once_in_each_lasting_outage() {
        let health = Health::default();
        let quorum = crate::quorum_check(&health);
        let connections = Arc::new(Notify::new());
        tokio::spawn(announce(health, connections.clone()));
        for (has_quorum, seconds, closes) in [
            (false, 29, false),
            (true, 99, false),
            (false, 31, true),
            (false, 99, false),
            (true, 1, false),
            (false, 31, true),
        ] {
            quorum.record(&has_quorum.then_some(()).ok_or("no quorum"));
            assert_eq!(timeout(Duration::from_secs(seconds), connections.notified()).await.is_ok(), closes);
        }
    }
}
