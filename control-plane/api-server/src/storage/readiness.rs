//! The readiness probe behind `/readyz`. It takes the same steps as a read request, so it fails whenever reads would fail.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/storagebackend/factory`.

use std::time::Duration;

use health::{Check, Health};
use tokio::time::{sleep, timeout};

use crate::storage::cache::Caches;
use crate::storage::store::{Revision, Store, StoreError};

pub(crate) const ETCD: &str = "etcd";
pub(crate) const INFORMER_SYNC: &str = "informer-sync";
/// The health check with which the server's owner keeps `/readyz` failing until it has finished its own start.
pub const POST_START_CHECK: &str = "post-start";

const PERIOD: Duration = Duration::from_secs(1);
/// The timeout of the quorum probe. It is long enough for two consecutive leader elections, each of which takes at most 2 s.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);

/// Returns the health check that fails while this master has no quorum.
pub fn quorum_check(health: &Health) -> Check {
    health.check(
        ETCD,
        "start the other masters, or fix the network to them; if no master serves, see docs/disaster-recovery.md",
    )
}

/// Runs the readiness probe until the future is dropped.
pub(crate) async fn probe(store: &dyn Store, caches: &Caches, health: &Health) {
    let etcd = quorum_check(health);
    let synced = health.check(INFORMER_SYNC, "check for CPU starvation or a slow disk on this master");
    loop {
        let revision = quorum_read(|| store.unhurried_read_index()).await;
        etcd.record(&revision);
        if let Ok(revision) = revision {
            synced.record(&caches.wait_for(revision).await);
        }
        health::tick(PERIOD).await;
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no quorum: a majority of the masters has not confirmed a read for {QUORUM_TIMEOUT:?}")]
struct NoQuorum;

/// Confirms with a ReadIndex request that the store has a quorum, and returns the revision from the response. Failed requests are retried
/// until the timeout, because they can fail temporarily during an election.
async fn quorum_read<F>(read_index: impl Fn() -> F) -> Result<Revision, NoQuorum>
where
    F: Future<Output = Result<Revision, StoreError>>,
{
    let attempts = async move {
        loop {
            let attempt = read_index();
            match attempt.await {
                Ok(revision) => return revision,
                Err(error) => tracing::debug!(%error, "quorum probe failed; retrying"),
            }
            sleep(RETRY).await;
        }
    };
    let confirmed = timeout(QUORUM_TIMEOUT, attempts).await;
    confirmed.map_err(|_| NoQuorum)
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn quorum_probe_survives_an_election_and_times_out_on_lost_quorum() {
        for (outage_seconds, hangs, passes) in
            [(0, false, true), (4, false, true), (4, true, true), (600, false, false), (600, true, false)]
        {
            let began = Instant::now();
            let back = began + Duration::from_secs(outage_seconds);
            let read = || async move {
                if hangs {
                    tokio::time::sleep_until(back).await;
                }
                let no_leader = StoreError::Unavailable("no leader".into());
                (Instant::now() >= back).then_some(1).ok_or(no_leader)
            };
            assert_eq!(quorum_read(read).await.is_ok(), passes);
            assert!(began.elapsed() + PERIOD < Duration::from_secs(10));
        }
    }
}
