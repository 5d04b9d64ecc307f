//! The shared code of the benchmarks that consist of steps. It runs the same steps against each server in turn, and compares the servers
//! step by step.

mod client;
pub mod crds;
mod daily;
mod informer;
mod instructions;
pub mod kinds;
pub mod objects;
mod report;
mod session;

use anyhow::{Result, ensure};
use clap::Args;

pub use self::client::Program;
pub use self::informer::{Format, Informer};
pub use self::report::Role;
use self::report::{Cost, Run, Tolerance};
pub use self::session::{NAMESPACE, Session};
use crate::servers::Servers;

/// The flags that say which servers a benchmark runs against, and how their results are compared.
#[derive(Args)]
pub struct Comparison {
    #[command(flatten)]
    pub servers: Servers,
    /// The number of times that each server is started and measured. The result tables show the medians.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Run Xebec under valgrind, and count its instructions instead of measuring CPU time, disk writes and memory.
    #[arg(long, conflicts_with_all = ["kubeconfig", "masters", "sync_ms", "compare"])]
    pub instructions: bool,
    /// Fail if a server uses this many percent more resources in a benchmark step than the first server does, and name such steps.
    #[arg(long, value_name = "PERCENT", conflicts_with = "kubeconfig")]
    tolerance: Option<u16>,
    /// The kinds of resource usage that --tolerance checks for regressions.
    #[arg(
        long,
        value_name = "COST",
        value_delimiter = ',',
        default_value = "cpu,written,memory",
        requires = "tolerance"
    )]
    compare: Vec<Cost>,
    /// An increase in a benchmark step's disk writes of up to this many MB never counts as a regression, because a flush to disk may happen
    /// in either of two steps.
    #[arg(long, value_name = "MB", default_value_t = 32.0, requires = "tolerance")]
    noise_mb: f64,
}

/// The flags that scale a benchmark's number of objects and its rate of requests.
#[derive(Args, Clone, Copy)]
pub struct Size {
    /// Multiply the numbers of objects and requests by this factor.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    scale: f64,
    /// Multiply the rate of requests by this factor.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pace: f64,
}

impl Size {
    pub const FULL: Self = Self { scale: 1.0, pace: 1.0 };

    /// Scales a number of objects or requests. The result is at least one.
    pub fn of(self, count: usize) -> usize {
        ((count as f64 * self.scale).round() as usize).max(1)
    }
}

fn factor(text: &str) -> Result<f64> {
    let factor = text.parse()?;
    ensure!((0.001..=1000.0).contains(&factor), "give a number from 0.001 to 1000");
    Ok(factor)
}

impl Comparison {
    /// Runs the benchmark's `load` on each server, and prints the results. Fails if a server's resource usage exceeds that of the first
    /// server by more than `--tolerance`.
    pub async fn run(&self, size: Size, load: impl AsyncFn(&Session) -> Result<()>) -> Result<()> {
        let servers = &self.servers;
        ensure!(
            self.tolerance.is_none() || servers.start.len() > 1,
            "--tolerance compares servers: give --start twice"
        );
        let measure = async |configs, pids| {
            let session = Session::open(configs, pids, size, self.instructions).await?;
            load(&session).await?;
            anyhow::Ok(session.into_steps())
        };
        let mut runs: Vec<_> = servers.start.iter().map(|start| Run::new(&start.name)).collect();
        if servers.start.is_empty() {
            let configs = servers.running().await?;
            let mut run = Run::new(&configs[0].host);
            run.add(measure(configs, servers.pid.clone()).await?);
            runs.push(run);
        }
        let wrapper = if self.instructions { instructions::valgrind(&servers.data_dir)? } else { Vec::new() };
        for round in 1..=self.rounds {
            for (start, run) in servers.start.iter().zip(&mut runs) {
                println!("round {round}: {}", start.name);
                let masters = servers.launch(start, &wrapper).await?;
                let steps = measure(masters.configs.clone(), masters.pids.clone()).await;
                masters.stop().await?;
                run.add(steps?);
            }
        }
        self.report(&runs)
    }

    fn report(&self, runs: &[Run]) -> Result<()> {
        let compared = if self.instructions {
            report::print(runs, &[Cost::Instructions]);
            &[Cost::Instructions][..]
        } else {
            report::print(runs, &[Cost::Cpu, Cost::Written, Cost::Memory]);
            daily::print(runs);
            &self.compare[..]
        };
        if let Some(percent) = self.tolerance {
            let tolerance = Tolerance { percent, noise_mb: self.noise_mb };
            let worse = report::regressions(runs, compared, tolerance);
            ensure!(worse.is_empty(), "these got worse:\n{}", worse.join("\n"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn benchmark_scale_factor_must_be_a_positive_finite_number() {
        assert_eq!(factor("0.5").ok(), Some(0.5));
        for text in ["0", "-1", "inf", "NaN", "half"] {
            assert!(factor(text).is_err(), "{text}");
        }
    }
}
