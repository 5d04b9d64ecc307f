//! The shared code of the benchmarks that consist of steps: servers take turns under one load, and are compared step by step.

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

/// The flags that say which servers run a load, and how their results are compared.
#[derive(Args)]
pub struct Comparison {
    #[command(flatten)]
    pub servers: Servers,
    /// How often each server is started. The tables show medians.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Run Xebec under valgrind, and count its instructions instead of the other costs.
    #[arg(long, conflicts_with_all = ["kubeconfig", "masters", "sync_ms", "compare"])]
    pub instructions: bool,
    /// Fail if a step costs a server this many percent more than it costs the first server, and name such steps.
    #[arg(long, value_name = "PERCENT", conflicts_with = "kubeconfig")]
    tolerance: Option<u16>,
    /// The costs that --tolerance applies to.
    #[arg(
        long,
        value_name = "COST",
        value_delimiter = ',',
        default_value = "cpu,written,memory",
        requires = "tolerance"
    )]
    compare: Vec<Cost>,
    /// The additional disk writes of a step, in MB, that never count as a regression. A flush may fall into either of two steps.
    #[arg(
        long,
        value_name = "MB",
        default_value_t = 32.0,
        requires = "tolerance"
    )]
    noise_mb: f64,
}

/// The flags that make a load smaller or faster.
#[derive(Args, Clone, Copy)]
pub struct Size {
    /// A factor for the numbers of objects and requests.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    scale: f64,
    /// A factor for the rate of requests.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = factor)]
    pace: f64,
}

impl Size {
    pub const FULL: Self = Self {
        scale: 1.0,
        pace: 1.0,
    };

    /// Scales a number of objects or requests. The result is at least one.
    pub fn of(self, count: usize) -> usize {
        ((count as f64 * self.scale).round() as usize).max(1)
    }
}

fn factor(text: &str) -> Result<f64> {
    let factor = text.parse()?;
    ensure!(
        (0.001..=1000.0).contains(&factor),
        "give a number from 0.001 to 1000"
    );
    Ok(factor)
}

impl Comparison {
    /// Runs the load on each server, and prints the results. Fails if a cost exceeds the tolerance.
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
        let mut runs: Vec<_> = servers
            .start
            .iter()
            .map(|start| Run::new(&start.name))
            .collect();
        if servers.start.is_empty() {
            let configs = servers.running().await?;
            let mut run = Run::new(&configs[0].host);
            run.add(measure(configs, servers.pid.clone()).await?);
            runs.push(run);
        }
        let wrapper = if self.instructions {
            instructions::valgrind(&servers.data_dir)?
        } else {
            Vec::new()
        };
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
            let tolerance = Tolerance {
                percent,
                noise_mb: self.noise_mb,
            };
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
