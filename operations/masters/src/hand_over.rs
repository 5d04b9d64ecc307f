//! Passes leadership from a master that cannot do a part of the leader's work to one that can.
//!
//! Each such master keeps a key under a lease, so that two with the same failing check do not pass leadership back and forth.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use control_plane::LivingMasters;
use raft_store::{Error, KeyRange, LeaseGrantRequest, PutRequest, RangeRequest, Store};
use tokio::time::{Instant, sleep};

const TTL_SECONDS: i64 = 5;
const PERIOD: Duration = Duration::from_secs(1);
/// How long a master is passed over after a transfer to it. It may have failed, or given leadership back because its disk is nearly full.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The time of the last transfer of leadership to each member.
#[derive(Default)]
struct Transfers(BTreeMap<u64, Instant>);

impl Transfers {
    /// Chooses the first of `candidates` that has not been chosen lately.
    fn choose(&mut self, candidates: &[u64], now: Instant) -> Option<u64> {
        self.0.retain(|_, at| now < *at + RETRY_AFTER);
        let chosen = *candidates.iter().find(|id| !self.0.contains_key(id))?;
        self.0.insert(chosen, now);
        Some(chosen)
    }
}

fn prefix(check: &str) -> String {
    format!("/xebec/{check}/")
}

fn key(check: &str, member: u64) -> Bytes {
    format!("{}{member:x}", prefix(check)).into()
}

/// Marks this master as failing the health check named `check`, and transfers leadership whenever it has it. Never returns.
pub(crate) async fn run(store: &Store, living: &LivingMasters, check: &str) {
    let store = store.with_reserve();
    let mut transfers = Transfers::default();
    loop {
        if let Err(error) = under_one_lease(&store, living, check, &mut transfers).await {
            tracing::debug!(%error, "failed to hand leadership to another master; retrying");
        }
        sleep(PERIOD).await;
    }
}

async fn under_one_lease(
    store: &Store,
    living: &LivingMasters,
    check: &str,
    transfers: &mut Transfers,
) -> Result<(), Error> {
    let lease = store.lease_grant(LeaseGrantRequest { id: 0, ttl: TTL_SECONDS }).await?.id;
    store.put(PutRequest { key: key(check, store.status().member_id), lease, ..PutRequest::default() }).await?;
    while store.lease_keep_alive(lease).await?.ttl > 0 {
        if store.leader().is_leader
            && let Some(successor) = transfers.choose(&candidates(store, living, check).await?, Instant::now())
        {
            tracing::info!(
                to = format_args!("{successor:x}"),
                "this master fails the check {check}: transferring leadership"
            );
            store.move_leader(successor).await?;
        }
        sleep(PERIOD).await;
    }
    Ok(())
}

/// Returns the voters that serve the API, keep up with the leader, and do not fail `check`.
async fn candidates(store: &Store, living: &LivingMasters, check: &str) -> Result<Vec<u64>, Error> {
    let marks =
        store.range(RangeRequest { range: KeyRange::prefix(prefix(check)), ..RangeRequest::default() }).await?.kvs;
    let health = store.health().members;
    let found = store.status().members.into_iter().filter(|member| {
        !member.is_learner
            && living.borrow().contains_key(&member.name)
            && health.iter().any(|one| one.id == member.id && one.is_useful())
            && marks.iter().all(|mark| mark.key != key(check, member.id))
    });
    Ok(found.map(|member| member.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn master_that_gives_leadership_back_is_passed_over_for_a_minute() {
        let mut transfers = Transfers::default();
        let start = Instant::now();
        let chosen = [0, 1, 2, 60].map(|seconds| transfers.choose(&[7, 8], start + Duration::from_secs(seconds)));
        assert_eq!(chosen, [Some(7), Some(8), None, Some(7)]);
    }
}
