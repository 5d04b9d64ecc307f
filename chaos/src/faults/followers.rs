//! Injects a loss of the quorum that the leader outlasts. Nobody can renew a lease in that time, so it must not count against any.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testbed::until;
use tokio::time::sleep;
use xebec_proto::etcdserverpb as pb;

use crate::cluster::{Cluster, Level, ask};
use crate::failover::{LIMIT, written};

const LEASE_SECONDS: i64 = 15;
/// An outage that exceeds the node grace period.
const LONG_OUTAGE: Duration = Duration::from_secs(62);
/// How long the leader is given to act on its timers after the outage.
const REACTION_TIME: Duration = Duration::from_secs(6);

/// Kills both followers, and later starts one that has missed a write, and so cannot be elected. Fails if a lease of the store has expired,
/// or if the readiness of a node has changed.
pub async fn take_down(cluster: &mut Cluster, leader: usize, unique: u64) -> Result<()> {
    ensure!(
        cluster.members.len() == 3 && cluster.level() != Level::Cluster,
        "needs --members 3, and --level store or nodes"
    );
    for number in 0..3 {
        cluster.await_response(number, LIMIT).await?;
    }
    let (behind, last) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.members[behind].kill().await?;
    if cluster.level() == Level::Store {
        let url = cluster.urls().swap_remove(leader);
        let grant = pb::LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let lease: pb::LeaseGrantResponse = until(LIMIT, async || ask(&url, "Lease/LeaseGrant", &grant).await).await?;
        lose_quorum(cluster, last, behind, Duration::from_secs(LEASE_SECONDS.unsigned_abs() + 2)).await?;
        let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: false };
        let left: pb::LeaseTimeToLiveResponse = ask(&url, "Lease/LeaseTimeToLive", &request).await?;
        ensure!(left.ttl > 0, "a lease has expired while nobody could renew it");
    } else {
        written(cluster, &[leader], &format!("missed-{unique}")).await?;
        let before = readiness_changes(cluster, leader).await?;
        lose_quorum(cluster, last, behind, LONG_OUTAGE).await?;
        let after = readiness_changes(cluster, leader).await?;
        ensure!(before == after, "the readiness of healthy nodes has changed: {before:?}, then {after:?}");
    }
    Ok(())
}

async fn lose_quorum(cluster: &mut Cluster, last: usize, returning: usize, outage: Duration) -> Result<()> {
    cluster.members[last].kill().await?;
    sleep(outage).await;
    cluster.start_member(returning)?;
    cluster.await_response(returning, LIMIT).await?;
    sleep(REACTION_TIME).await;
    Ok(())
}

/// Returns when the condition `Ready` of each node last changed.
async fn readiness_changes(cluster: &Cluster, master: usize) -> Result<Vec<Value>> {
    let list: Value = serde_json::from_slice(&cluster.api(master)?.get("/api/v1/nodes", LIMIT).await?)?;
    let nodes = list["items"].as_array().context("no list of nodes")?;
    let conditions = nodes.iter().filter_map(|node| node["status"]["conditions"].as_array()).flatten();
    Ok(conditions.filter(|one| one["type"] == "Ready").map(|one| one["lastTransitionTime"].clone()).collect())
}
