//! The `chaos` command, which runs benchmarks, fault injection and checkers against real processes, through their public APIs.
//!
//! `run` starts members as processes on the testbed's hosts (`cluster`), and runs a workload: `load` on etcd's API, `kube` on the
//! Kubernetes API, or `volumes` with databases on real nodes. It injects faults on a seeded schedule (`faults`), and records every call and
//! event (`history`). The checkers (`check`) are pure, and each has tests with histories that it must reject.
//!
//! `power_loss` records a member's disk operations, builds the disk states that POSIX allows after a power loss, and starts a member on
//! each. `file_sweep` removes, truncates, reverts and damages each file of a data directory in turn. `failover` and `rollout` measure the
//! disruption when the leader is killed. `upgrade` upgrades and rolls back under load, and `operations` follows the manual's procedures.
//! `operator` runs the commands in wrong orders and on damaged machines. The benchmarks are in the crate `bench`.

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
mod operator;
mod planted;
mod power_loss;
mod probe;
mod recovery;
mod report;
mod rollout;
mod run;
mod slow_disk;
mod upgrade;
mod volumes;

use clap::{Parser, Subcommand};
use testbed::sandbox;

/// Benchmarks and fault injection tests for Xebec and for the servers that it is compared with.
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
    /// Repeatedly kill the leader of three masters, and measure how long writes and the scheduling of pods are delayed.
    Failover(failover::FailoverArgs),
    /// Kill the leading master in the middle of a rolling update on real nodes, under requests that must all be answered.
    Rollout(rollout::RolloutArgs),
    /// Run Xebec's commands as a careless operator does; fails if one reports a false success, or causes a loss that it does not name.
    Operator(operator::OperatorArgs),
    /// Record a store's disk writes, simulate power losses, and start a store on each resulting disk; fails if acknowledged data is
    /// missing.
    PowerLoss(power_loss::PowerLossArgs),
    /// Remove, truncate, revert and damage each file of a member in turn; fails if a start then serves wrong data, or erases any.
    FileSweep(file_sweep::FileSweepArgs),
    /// Delay every member's fsync under load; fails if the store loses writes or stops serving.
    SlowDisk(slow_disk::SlowDiskArgs),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // The only provider there is: a second installation is impossible here.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let command = Cli::parse().command;
    match &command {
        Command::Rollout(_) | Command::Operator(_) => sandbox::enter()?,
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
        Command::Failover(args) => tokio::task::spawn_blocking(move || failover::run(&args)).await?,
        Command::Rollout(args) => tokio::task::spawn_blocking(move || rollout::run(&args)).await?,
        Command::Operator(args) => tokio::task::spawn_blocking(move || operator::run(&args)).await?,
        Command::PowerLoss(args) => tokio::task::spawn_blocking(move || power_loss::run(&args)).await?,
        Command::FileSweep(args) => tokio::task::spawn_blocking(move || file_sweep::run(&args)).await?,
        Command::SlowDisk(args) => tokio::task::spawn_blocking(|| slow_disk::run(args)).await?,
    }
}
