//! Passes leadership from a master whose controllers are delayed to one that can run them.
//!
//! Each delayed master keeps a key under a lease, so that two of them do not pass leadership back and forth.

use std::time::Duration;

use bytes::Bytes;
use control_plane::LivingMasters;
use raft_store::{Error, KeyRange, LeaseGrantRequest, PutRequest, RangeRequest, Store};
use tokio::time::sleep;

const PREFIX: &str = "/xebec/controller-backoff/";
const TTL_SECONDS: i64 = 5;
const PERIOD: Duration = Duration::from_secs(1);

fn key(member: u64) -> Bytes {
    format!("{PREFIX}{member:x}").into()
}

/// Marks this master as delayed, and transfers leadership whenever it has it. Never returns.
pub(super) async fn run(store: &Store, living: &LivingMasters) {
    let store = store.with_reserve();
    loop {
        if let Err(error) = under_one_lease(&store, living).await {
            tracing::debug!(%error, "failed to hand the controllers to another master; retrying");
        }
        sleep(PERIOD).await;
    }
}

async fn under_one_lease(store: &Store, living: &LivingMasters) -> Result<(), Error> {
    let lease = store.lease_grant(LeaseGrantRequest { id: 0, ttl: TTL_SECONDS }).await?.id;
    store.put(PutRequest { key: key(store.status().member_id), lease, ..PutRequest::default() }).await?;
    while store.lease_keep_alive(lease).await?.ttl > 0 {
        if store.leader().is_leader
            && let Some(successor) = successor(store, living).await?
        {
            tracing::info!(
                to = format_args!("{successor:x}"),
                "this master's controllers are delayed: transferring leadership"
            );
            store.move_leader(successor).await?;
        }
        sleep(PERIOD).await;
    }
    Ok(())
}

/// Returns a voter that serves the API, keeps up with the leader, and is not delayed.
async fn successor(store: &Store, living: &LivingMasters) -> Result<Option<u64>, Error> {
    let delayed = store.range(RangeRequest { range: KeyRange::prefix(PREFIX), ..RangeRequest::default() }).await?.kvs;
    let health = store.health().members;
    let found = store.status().members.into_iter().find(|member| {
        !member.is_learner
            && living.borrow().contains_key(&member.name)
            && health.iter().any(|one| one.id == member.id && one.is_useful())
            && delayed.iter().all(|mark| mark.key != key(member.id))
    });
    Ok(found.map(|member| member.id))
}
