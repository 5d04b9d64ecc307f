//! `bench day`: what a small cluster does under GitOps, on any control plane. Servers take turns, and are compared step by step.

mod objects;
mod report;
mod steps;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use self::report::Run;
use super::Kubeconfig;
use super::masters::Masters;
use super::store::Start;

#[derive(Args)]
pub struct DayArgs {
    /// A folder of CRDs as YAML, with cert-manager's among them.
    #[arg(long, value_name = "DIR")]
    crds: PathBuf,
    /// Kubeconfig of a new cluster, which keeps the objects.
    #[arg(long, value_name = "FILE", required_unless_present = "start")]
    kubeconfig: Option<PathBuf>,
    /// Process ids of that cluster's control plane, for CPU time, memory and disk writes.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pid: Vec<u32>,
    /// A binary of Xebec, or `scripts/upstream-server.sh`. May be repeated.
    #[arg(long, value_name = "NAME=PROGRAM", conflicts_with_all = ["kubeconfig", "pid"])]
    start: Vec<Start>,
    /// Masters to start. More than one only of Xebec.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..=7))]
    masters: u8,
    /// How often each server is started. The tables show medians.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Where the started servers keep their data and logs: a real disk, with fsync as it is.
    #[arg(long, value_name = "DIR", default_value = "bench-api")]
    data_dir: PathBuf,
    /// Release Secrets of 200 KB each.
    #[arg(long, default_value_t = 300)]
    secrets: usize,
    /// Fail, and name the steps, where a later server costs this much more than the first one.
    #[arg(long, value_name = "PERCENT", conflicts_with = "kubeconfig")]
    tolerance: Option<u16>,
}

pub async fn run(args: DayArgs) -> Result<()> {
    ensure!(
        args.tolerance.is_none() || args.start.len() > 1,
        "--tolerance compares servers: give --start twice"
    );
    let crds = objects::crds(&args.crds)?;
    let mut runs: Vec<_> = args
        .start
        .iter()
        .map(|start| Run::new(&start.name))
        .collect();
    if let Some(file) = &args.kubeconfig {
        let config = Kubeconfig::read(file)?;
        let mut run = Run::new(&config.host);
        run.add(steps::run(&crds, args.secrets, &[config], &args.pid).await?);
        runs.push(run);
    }
    for round in 1..=args.rounds {
        for (start, run) in args.start.iter().zip(&mut runs) {
            println!("round {round}: {}", start.name);
            let masters = Masters::start(start, args.masters, &args.data_dir).await?;
            let steps = steps::run(&crds, args.secrets, &masters.configs, &masters.pids).await;
            masters.stop().await?;
            run.add(steps?);
        }
    }
    report::print(&runs);
    if let Some(percent) = args.tolerance {
        let worse = report::regressions(&runs, percent);
        ensure!(worse.is_empty(), "these got worse:\n{}", worse.join("\n"));
    }
    Ok(())
}
