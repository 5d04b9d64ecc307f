//! Injects a fault after which only the witness member has all acknowledged writes.

use anyhow::{Context, Result, ensure};
use testbed::until;

use crate::cluster::{Cluster, leader};
use crate::failover::{CONFIG_MAPS, LIMIT, leading, written};

/// Tests failover in a cluster of two masters and a witness. It makes one master miss a write, and then kills the other, which stays down.
/// Fails unless the lagging master becomes the leader and has the write that it missed.
pub async fn leave_ahead(cluster: &mut Cluster, unique: u64) -> Result<()> {
    for number in 0..cluster.members.len() {
        cluster.await_response(number, LIMIT).await?;
    }
    let ahead = leading(cluster).await?;
    let (behind, missed) = (1 - ahead, format!("missed-{unique}"));
    cluster.members[behind].kill().await?;
    written(cluster, &[ahead], &missed).await?;
    cluster.members[ahead].kill().await?;
    cluster.start_member(behind)?;
    let (mut api, name) = (cluster.api(behind)?, &cluster.members[behind].name);
    let taken_over = until(LIMIT, async || {
        let (_, leads) = leader(&mut api, LIMIT).await?;
        ensure!(leads.as_ref() == Some(name), "{leads:?} leads");
        api.get(&format!("{CONFIG_MAPS}/{missed}"), LIMIT).await
    });
    taken_over.await.map(drop).with_context(|| format!("{name} did not take over from the witness"))
}
