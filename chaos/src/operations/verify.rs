//! Verifies the invariants that must hold after every operating procedure, such as a restore or an upgrade.

use anyhow::{Context, Result, ensure};
use testbed::until;

use super::inventory::Inventory;
use super::{Operator, Procedure, SETTLE_LIMIT, application, hashes, heartbeats, writer};

impl Operator {
    pub(super) async fn verify(&mut self, procedure: Procedure) -> Result<()> {
        self.cluster.await_voters().await?;
        self.await_writes(2).await?;
        let cluster = &self.cluster;
        hashes::check(cluster).await?;
        heartbeats::await_all(cluster, 0).await?;
        application::run_job(cluster).await?;
        for master in cluster.serving() {
            let (name, mut api) = (&cluster.members[master].name, cluster.api(master)?);
            let set_aside = cluster.members[master].data().join("server/store/lost+found");
            ensure!(!set_aside.exists(), "{name} had to repair its data");
            let expected = self.writer.ledger().clone();
            let stored = until(SETTLE_LIMIT, async || writer::stored(&mut api).await).await?;
            expected.check(&stored).with_context(|| format!("at {name}"))?;
            let unchanged = until(SETTLE_LIMIT, async || {
                let after = Inventory::read(cluster, master).await?;
                self.inventory.check(&after, procedure).map(|()| after)
            });
            self.inventory = unchanged.await.with_context(|| format!("at {name}"))?;
        }
        application::install(cluster).await?;
        until(SETTLE_LIMIT, async || cluster.xebec(0, &["status"]).await).await.map(drop)
    }

    /// Waits until `count` more writes have been acknowledged through the masters' virtual IP address.
    pub(super) async fn await_writes(&self, count: u64) -> Result<()> {
        let wanted = self.writer.acknowledged() + count;
        until(SETTLE_LIMIT, async || {
            ensure!(self.writer.acknowledged() >= wanted, "no write succeeds at the address of --api-vip");
            Ok(())
        })
        .await
    }
}
