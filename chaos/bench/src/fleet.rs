//! `bench fleet`: measures the life cycle of workloads in a whole cluster, on any API server. Simulated kubelets run under the real
//! scheduler and controllers. Deployments, each with a Service, are created, updated and deleted, while another client keeps writing.

mod client;
mod kubelet;
mod life;
mod objects;
mod plot;
mod report;
mod verify;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};

use self::report::Run;
use super::servers::Servers;
pub use client::{Client, Verb};
pub use kubelet::Kubelets;
pub use plot::escape;

/// The number of pods in each Deployment.
const REPLICAS: usize = 20;
const PODS_PER_NODE: usize = 110;

#[derive(Args)]
pub struct FleetArgs {
    #[command(flatten)]
    servers: Servers,
    /// The cluster sizes to benchmark, each as its numbers of nodes and pods.
    #[arg(long, value_name = "NODES:PODS", value_delimiter = ',', default_value = "250:3000")]
    size: Vec<Size>,
    /// Give the workloads anti-affinity, a spread over zones, disruption budgets, NetworkPolicies and a quota, as production charts do.
    #[arg(long)]
    strict: bool,
    /// The length of each idle step, in seconds. Two idle steps follow the creation of the Deployments, and one follows their deletion.
    #[arg(long, default_value_t = 10)]
    rest_seconds: u64,
    /// The timeout of each step. A step that takes longer fails the run.
    #[arg(long, default_value_t = 1800)]
    timeout_seconds: u64,
    /// Add the results to this JSON file. The table and the plot then include the file's earlier results.
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Write an SVG plot of CPU time and memory against the number of pods to this file.
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
struct Size {
    nodes: usize,
    pods: usize,
}

impl FromStr for Size {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (nodes, pods) = text.split_once(':').context("write NODES:PODS, such as 250:3000")?;
        let nodes = nodes.parse::<NonZeroUsize>()?.get();
        let pods = pods.parse::<NonZeroUsize>()?.get();
        ensure!(pods.is_multiple_of(REPLICAS), "the pods must be a multiple of {REPLICAS}");
        ensure!(pods.div_ceil(nodes) <= PODS_PER_NODE, "a node takes {PODS_PER_NODE} pods at most");
        Ok(Self { nodes, pods })
    }
}

pub async fn run(args: FleetArgs) -> Result<()> {
    ensure!(
        !args.strict || args.size.iter().all(|size| size.nodes >= REPLICAS),
        "--strict needs {REPLICAS} nodes, one for each pod of a Deployment"
    );
    let mut runs = report::load(args.results.as_deref())?;
    let mut record = |server: &str, masters, size, steps| {
        runs.push(Run {
            server: format!("{server}{}", if args.strict { ", strict" } else { "" }),
            masters,
            size,
            steps,
        });
        report::save(args.results.as_deref(), &runs)
    };
    if args.servers.start.is_empty() {
        ensure!(args.size.len() == 1, "--kubeconfig takes one --size: each needs a new cluster");
        let configs = args.servers.running().await?;
        let steps = life::run(&args, args.size[0], &configs, &args.servers.pid).await?;
        record(&configs[0].host, configs.len(), args.size[0], steps)?;
    }
    for &size in &args.size {
        for start in &args.servers.start {
            println!("{}: {} nodes, {} pods", start.name, size.nodes, size.pods);
            let masters = args.servers.launch(start, &[]).await?;
            let steps = life::run(&args, size, &masters.configs, &masters.pids).await;
            masters.stop().await?;
            record(&start.name, args.servers.masters.into(), size, steps?)?;
        }
    }
    report::print(&runs);
    if let Some(file) = &args.plot {
        std::fs::write(file, plot::svg(&runs))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fleet_benchmark_rejects_invalid_numbers_of_nodes_and_pods() {
        assert_eq!("2:220".parse().ok(), Some(Size { nodes: 2, pods: 220 }));
        for text in ["3000", "0:20", "1:0", "1:30", "2:240", "a:20"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }
}
