//! Makes the leader remove a member that was added but never started, because such a member can keep all other masters from joining.
//!
//! k3s does the same with a learner that makes no progress. `xebec store` does not remove such members, because etcd does not.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_store::Store;
use tokio::time::Instant;

/// How long a member that has never started may be unresponsive before it is removed.
pub const EXPIRY: Duration = Duration::from_secs(300);
const PERIOD: Duration = Duration::from_secs(2);

/// For each member that was added but never started, keyed by id, the time since which it has been unresponsive. Every master tracks this,
/// so that a change of leader does not restart the timeout for removing such a member.
#[derive(Default)]
struct Silence(BTreeMap<u64, Instant>);

impl Silence {
    /// Records that the members in `silent` are unresponsive at the time `now`. Returns the ids of those that have been unresponsive for at
    /// least `EXPIRY`.
    fn expired(&mut self, silent: &[u64], now: Instant) -> Vec<u64> {
        self.0.retain(|id, _| silent.contains(id));
        let mut expired = silent.to_vec();
        expired.retain(|id| now - *self.0.entry(*id).or_insert(now) >= EXPIRY);
        expired
    }
}

/// Periodically removes the store members that were added to the cluster but have not started in time. This function never returns.
pub async fn keep_removing(store: &Store) {
    let mut silence = Silence::default();
    loop {
        health::tick(PERIOD).await;
        for id in silence.expired(&silent_members(store).await, Instant::now()) {
            if !store.leader().is_leader {
                break;
            }
            let member = format!("{id:x}");
            match store.member_remove(id).await {
                Ok(_) => tracing::warn!(
                    member,
                    "removed a member that has not started within {} minutes of its join",
                    EXPIRY.as_secs() / 60
                ),
                Err(error) => {
                    tracing::warn!(member, %error, "failed to remove a member that never started; retrying")
                }
            }
        }
    }
}

/// Returns the ids of the members that were added to become voters, have never started and do not respond. Members that respond are left
/// out, because they are still receiving the store's data. Members that were added as learners are left out, because an operator added
/// them.
async fn silent_members(store: &Store) -> Vec<u64> {
    let (members, health) = (store.members(false).await.unwrap_or_default(), store.health());
    let responds = |id| health.members.iter().any(|member| member.id == id && member.responds);
    let unstarted = members.iter().filter(|member| member.name.is_empty() && !member.is_learner);
    unstarted.map(|member| member.id).filter(|id| !store.has_vote(*id) && !responds(*id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_never_started_times_out_only_if_it_is_unresponsive_without_interruption() {
        let (mut silence, start) = (Silence::default(), Instant::now());
        for (seconds, silent, expired) in
            [(0, &[1, 2][..], &[][..]), (200, &[1], &[]), (299, &[1, 2], &[]), (300, &[1, 2], &[1]), (599, &[2], &[2])]
        {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(silence.expired(silent, now), expired, "after {seconds} s");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn added_voter_that_never_responds_is_silent_although_others_respond() {
        let url = || format!("http://127.0.0.1:{}", testbed_core::free_port().unwrap());
        let (dir, own) = (tempfile::tempdir().unwrap(), vec![url()]);
        let config =
            raft_store::Config { peer_urls: own.clone(), listen_peer_urls: own, ..raft_store::Config::new(dir.path()) };
        let store = Store::open(config).await.unwrap();
        let (added, _) = store.member_add(vec![url()], false).await.unwrap();
        let is_silent = async {
            while silent_members(&store).await != [added.id] {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(15), is_silent).await.expect("only the added member is silent");
        store.shutdown().await;
    }
}
