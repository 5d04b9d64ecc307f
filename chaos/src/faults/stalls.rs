//! Faults that make a node wait, and through which it must keep working: a hung mount, and a link with seconds of delay.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use testbed::{hang_empty_dirs, until};
use tokio::time::Instant;

use super::Kind;
use crate::check::recovery::RECOVERY_LIMIT;
use crate::cluster::Cluster;
use crate::history::Recovery;
use crate::recovery;

/// A new connection takes two round trips, which is longer than the agent waits before its second attempt.
const ROUND_TRIP: Duration = Duration::from_secs(3);
const CALL_LIMIT: Duration = Duration::from_secs(30);

impl Kind {
    pub(super) fn is_stall(self) -> bool {
        matches!(self, Self::HungMount | Self::SlowLink)
    }
}

/// Hangs a pod's volume. The node must still serve its statistics, and start pods that reach all others.
pub async fn hang_mount(cluster: &mut Cluster, node: usize, start: Instant) -> Result<Recovery> {
    let at = start.elapsed();
    let _mounts = hang_empty_dirs(&cluster.agents[node].data())?;
    if let Err(error) = read_statistics(cluster, node).await {
        return Ok(Recovery { at, took: start.elapsed() - at, failure: Some(format!("{error:#}")) });
    }
    recovery::wait(cluster, start, at).await
}

/// Reads them once more than the agent has worker threads, each of which a read might block.
async fn read_statistics(cluster: &Cluster, node: usize) -> Result<()> {
    let path = format!("/api/v1/nodes/{}/proxy/stats/summary", cluster.agents[node].name);
    for _ in 0..=std::thread::available_parallelism()?.get() {
        let read = until(RECOVERY_LIMIT, async || cluster.api(0)?.get(&path, CALL_LIMIT).await);
        read.await.context("the statistics of a node with a hung mount")?;
    }
    Ok(())
}

/// Delays a node's packets, and restarts its agent. That must connect to a master, and renew its Lease.
pub async fn slow_link(cluster: &mut Cluster, node: usize, start: Instant) -> Result<Recovery> {
    cluster.agents[node].kill().await?;
    cluster.set_round_trips(&[cluster.agent_host(node)], ROUND_TRIP)?;
    let before = until(RECOVERY_LIMIT, async || renew_time(cluster, node).await).await?;
    let at = start.elapsed();
    cluster.start_agent(node)?;
    let renewed = until(RECOVERY_LIMIT, async || {
        ensure!(renew_time(cluster, node).await? != before, "the node does not renew its Lease over a slow link");
        Ok(())
    });
    let failure = renewed.await.err().map(|error| format!("{error:#}"));
    Ok(Recovery { at, took: start.elapsed() - at, failure })
}

async fn renew_time(cluster: &Cluster, node: usize) -> Result<Json> {
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}", cluster.agents[node].name);
    let mut lease: Json = serde_json::from_slice(&cluster.api(0)?.get(&path, CALL_LIMIT).await?)?;
    Ok(lease["spec"]["renewTime"].take())
}
