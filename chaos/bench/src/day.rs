//! `bench day`: what a small cluster does under GitOps, on any control plane. Servers take turns, and are compared step by step.

mod objects;
mod report;
mod steps;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;

use self::report::Run;
use super::servers::Servers;

#[derive(Args)]
pub struct DayArgs {
    /// A folder of CRDs as YAML, with cert-manager's among them.
    #[arg(long, value_name = "DIR")]
    crds: PathBuf,
    #[command(flatten)]
    servers: Servers,
    /// How often each server is started. The tables show medians.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Release Secrets of 200 KB each.
    #[arg(long, default_value_t = 300)]
    secrets: usize,
    /// Fail, and name the steps, where a later server costs this much more than the first one.
    #[arg(long, value_name = "PERCENT", conflicts_with = "kubeconfig")]
    tolerance: Option<u16>,
}

pub async fn run(args: DayArgs) -> Result<()> {
    ensure!(
        args.tolerance.is_none() || args.servers.start.len() > 1,
        "--tolerance compares servers: give --start twice"
    );
    let crds = objects::crds(&args.crds)?;
    let mut runs: Vec<_> = args
        .servers
        .start
        .iter()
        .map(|start| Run::new(&start.name))
        .collect();
    if args.servers.start.is_empty() {
        let configs = args.servers.running()?;
        let mut run = Run::new(&configs[0].host);
        run.add(steps::run(&crds, args.secrets, &configs, &args.servers.pid).await?);
        runs.push(run);
    }
    for round in 1..=args.rounds {
        for (start, run) in args.servers.start.iter().zip(&mut runs) {
            println!("round {round}: {}", start.name);
            let masters = args.servers.launch(start).await?;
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
