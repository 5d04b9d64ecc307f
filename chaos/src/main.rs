//! The `chaos` command: benchmarks, faults and checkers against real processes through public APIs.
//!
//! `run` starts members as processes on the testbed's hosts (`cluster`), lets clients work (`load` at etcd's API, `kube` at that of
//! Kubernetes, `volumes` as databases on real nodes), injects faults by a seeded schedule (`faults`), and records every call and
//! event (`history`). The checkers (`check`) are pure, and each has tests with histories that it must reject. `power_loss` records
//! what a member asks of its disk, builds the disks that a power loss may leave by POSIX's rules, and starts a member on each.
//! `file_sweep` removes, truncates, reverts and damages each file of a data directory in turn.
//! `failover` and `rollout` measure what a killed leader costs; `upgrade` upgrades and rolls back under load; `operations` follows
//! the manual's procedures. The benchmarks are the crate `bench`.

mod addresses;
mod baseline;
mod check;
mod cluster;
mod failover;
mod faults;
mod file_sweep;
mod history;
mod kube;
mod load;
mod observe;
mod operations;
mod planted;
mod power_loss;
mod recovery;
mod report;
mod rollout;
mod run;
mod slow_disk;
mod upgrade;
mod volumes;

use clap::{Parser, Subcommand};
use testbed::sandbox;

/// Workloads, benchmarks and proofs for Xebec and whatever it is compared with.
#[derive(Parser)]
#[command(name = "chaos", version, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure a running server; prints rates, latencies and the server's CPU time per operation.
    #[command(subcommand)]
    Bench(bench::Bench),
    /// Inject faults into a cluster on a seeded schedule, and check everything that its clients saw.
    Run(run::RunArgs),
    /// Prove that the checkers find bugs: each of a server's planted bugs must be caught.
    Planted(planted::PlantedArgs),
    /// Kill the leading one of three masters again and again, and measure how long writes and pods wait.
    Failover(failover::FailoverArgs),
    /// Kill the leading master in the middle of a rolling update on real nodes, under requests that must all be answered.
    Rollout(rollout::RolloutArgs),
    /// Record a store's disk, and start stores on what losses of power may leave of it; fails if anything is missing.
    PowerLoss(power_loss::PowerLossArgs),
    /// Remove, truncate, revert and damage each file of a member in turn; fails if a start then serves wrong data, or erases any.
    FileSweep(file_sweep::FileSweepArgs),
    /// Slow every member's fsync down under load; fails if the store does not bear it.
    SlowDisk(slow_disk::SlowDiskArgs),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // The only provider there is: a second installation is impossible here.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let command = Cli::parse().command;
    match &command {
        Command::Rollout(_) => sandbox::enter()?,
        Command::Run(args) if args.agents() > 0 => sandbox::enter()?,
        _ => {}
    }
    if !matches!(command, Command::Bench(_)) {
        sandbox::fail_on_panic()?;
    }
    match command {
        Command::Bench(bench) => bench::run(bench).await,
        Command::Run(args) => tokio::task::spawn_blocking(move || run::run(&args)).await?,
        Command::Planted(args) => tokio::task::spawn_blocking(move || planted::run(&args)).await?,
        Command::Failover(args) => {
            tokio::task::spawn_blocking(move || failover::run(&args)).await?
        }
        Command::Rollout(args) => tokio::task::spawn_blocking(move || rollout::run(&args)).await?,
        Command::PowerLoss(args) => {
            tokio::task::spawn_blocking(move || power_loss::run(&args)).await?
        }
        Command::FileSweep(args) => {
            tokio::task::spawn_blocking(move || file_sweep::run(&args)).await?
        }
        Command::SlowDisk(args) => tokio::task::spawn_blocking(|| slow_disk::run(args)).await?,
    }
}
