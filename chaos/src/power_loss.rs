//! `chaos power-loss`: records a store's disk operations while clients write and the store is killed and restarted. Then, for many points
//! in that recording, it builds a disk as a power loss at that point may leave it, and starts a store on the disk.
//!
//! The test fails if a store does not start, lacks a write that was acknowledged before that point, or has data that nobody wrote.

mod alone;
mod clients;
mod disk;
mod points;
mod record;
mod trace;
mod transfer;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bench::Client;
use clap::Args;
use testbed::beside;

use crate::cluster::{Cluster, Setting, tail};
use crate::run::in_one_thread;

/// The timeout for a store to start on its disk after a simulated power loss.
const START_LIMIT: Duration = Duration::from_secs(30);

#[derive(Args, Clone)]
pub struct PowerLossArgs {
    /// The number of simulated power losses of a single-member store.
    #[arg(long, default_value_t = 200)]
    points: usize,
    /// The number of simulated power losses of a member that receives a snapshot from the others.
    #[arg(long, default_value_t = 50)]
    transfer_points: usize,
    /// The MiB that clients write before each kill, stop or start of a member.
    #[arg(long, default_value_t = 40)]
    megabytes: u64,
    /// The seed that decides which data is written and which unsynced changes are lost.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The datastore to test, which must accept etcd's flags [default: `xebec` beside this program].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The library that records disk operations, from the package disk-trace [default: beside this program].
    #[arg(long, value_name = "FILE")]
    shim: Option<PathBuf>,
    /// The folder for the members' data and logs. Its former content is removed.
    #[arg(long, value_name = "DIR", default_value = "power-loss")]
    data_dir: PathBuf,
}

pub fn run(args: &PowerLossArgs) -> Result<()> {
    in_one_thread(async {
        if args.points > 0 {
            alone::prove(args).await?;
        }
        if args.transfer_points > 0 {
            transfer::prove(args).await?;
        }
        Ok(())
    })
}

impl PowerLossArgs {
    fn shim(&self) -> Result<PathBuf> {
        built(self.shim.as_ref(), "libdisk_trace.so")
    }
}

fn built(given: Option<&PathBuf>, name: &str) -> Result<PathBuf> {
    let file = given.map_or_else(|| beside(name), |given| Ok(given.clone()))?;
    let found = file.canonicalize();
    found.with_context(|| format!("{}: build it first", file.display()))
}

/// Waits until the member that was just started responds. Fails if its process has exited.
async fn await_start(cluster: &mut Cluster, number: usize) -> Result<()> {
    let ready = Client::wait_ready(&cluster.urls()[number], START_LIMIT).await;
    let member = &mut cluster.members[number];
    let runs = member.runs()?;
    ensure!(runs, "{} has ended:\n{}", member.name, tail(&member.log()));
    ready
}

fn setting(args: &PowerLossArgs, members: usize, folder: &str) -> Result<Setting> {
    std::fs::create_dir_all(&args.data_dir)?;
    let program = built(args.program.as_ref(), "xebec")?;
    Setting::store_on_loopback(program, members, &args.data_dir.join(folder))
}
