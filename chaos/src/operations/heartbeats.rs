//! Removes the masters' heartbeat keys in each way that etcd's API offers. Their masters must create them again without a restart.

use anyhow::{Result, ensure};
use testbed::until;
use xebec_proto::etcdserverpb as pb;

use super::{SETTLE_LIMIT, etcd};
use crate::cluster::Cluster;

pub async fn remove(cluster: &Cluster, master: usize) -> Result<()> {
    for heartbeat in await_all(cluster, master).await?.kvs {
        let request = pb::LeaseRevokeRequest { id: heartbeat.lease };
        let _: pb::LeaseRevokeResponse = etcd::call(cluster, master, "Lease/LeaseRevoke", &request).await?;
    }
    for heartbeat in await_all(cluster, master).await?.kvs {
        let request = pb::DeleteRangeRequest { key: heartbeat.key, ..Default::default() };
        let _: pb::DeleteRangeResponse = etcd::call(cluster, master, "KV/DeleteRange", &request).await?;
    }
    await_all(cluster, master).await.map(drop)
}

/// Waits until there is a heartbeat for each master, and returns them.
pub async fn await_all(cluster: &Cluster, master: usize) -> Result<pb::RangeResponse> {
    let request =
        pb::RangeRequest { key: "/xebec/masters/".into(), range_end: "/xebec/masters0".into(), ..Default::default() };
    until(SETTLE_LIMIT, async || {
        let found: pb::RangeResponse = etcd::call(cluster, master, "KV/Range", &request).await?;
        let (count, masters) = (found.kvs.len(), cluster.serving().len());
        ensure!(count == masters, "{masters} masters have {count} heartbeats");
        Ok(found)
    })
    .await
}
