//! `chaos run --level operations`: runs the procedures of Xebec's manual in random order, on a cluster that is in use.
//!
//! The module `plan` picks the next procedure at random, and `perform` runs its commands. After each procedure, `verify` checks three
//! things: the masters' stores have equal hashes, the acknowledged writes that `ledger` has recorded exist, and the `inventory` of
//! settings, objects and volume data has changed only where the procedure says so. The first violation ends the run, so that it can still
//! be seen in the data directories.

mod application;
mod etcd;
mod hashes;
mod heartbeats;
mod inventory;
mod ledger;
mod perform;
mod plan;
mod undo;
mod verify;
mod writer;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value as Json;
use testbed::Random;
use tokio::time::Instant;

use crate::cluster::{Api, Cluster, Setting};
use inventory::Inventory;
use ledger::Checkpoint;
use plan::Plan;
pub use plan::Procedure;
use writer::Writer;

const CALL_LIMIT: Duration = Duration::from_secs(10);
/// The time after a procedure within which the cluster must be healthy. Nodes may take a minute to reconnect after a restore.
const SETTLE_LIMIT: Duration = Duration::from_secs(120);

/// A simulated cluster administrator, with the cluster, its inventory of objects and its backup.
struct Operator {
    cluster: Cluster,
    writer: Writer,
    inventory: Inventory,
    backup: Option<Backup>,
    random: Random,
}

#[derive(Clone)]
struct Backup {
    file: PathBuf,
    writes: Checkpoint,
}

/// Performs the `given` procedures in their order, or random ones for `length` if none is given.
pub async fn run(setting: &Setting, given: &[Procedure], length: Duration, seed: u64) -> Result<()> {
    let cluster = Cluster::start(setting).await?;
    application::install(&cluster).await?;
    let inventory = testbed::until(SETTLE_LIMIT, async || Inventory::read(&cluster, 0).await);
    let mut operator = Operator {
        inventory: inventory.await?,
        writer: Writer::start(&cluster)?,
        cluster,
        backup: None,
        random: Random::new(seed).fork(1),
    };
    let mut plan = Plan::new(seed, given, setting.upgrade_to.is_some());
    let (start, mut steps) = (Instant::now(), 0);
    while let Some(procedure) = plan.next(start.elapsed() < length)? {
        steps += 1;
        println!("{:5} s {procedure}", start.elapsed().as_secs());
        let performed = operator.perform(procedure).await;
        performed.with_context(|| format!("step {steps}, {procedure}, failed"))?;
        let verified = operator.verify(procedure).await;
        verified.with_context(|| format!("the cluster is wrong after step {steps}, {procedure}"))?;
    }
    let (writes, things) = (operator.writer.acknowledged(), operator.inventory.len());
    operator.cluster.stop().await?;
    println!(
        "{steps} procedures kept the hashes equal, and {things} objects, the volume and {writes} writes as expected"
    );
    Ok(())
}

async fn get(api: &mut Api, path: &str) -> Result<Json> {
    Ok(serde_json::from_slice(&api.get(path, CALL_LIMIT).await?)?)
}

async fn list(api: &mut Api, path: &str) -> Result<Vec<Json>> {
    Ok(serde_json::from_value(get(api, path).await?["items"].take())?)
}
