//! The flags that say which control planes `bench day` and `bench fleet` measure.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use super::Kubeconfig;
use super::masters::Masters;
use super::store::Start;

#[derive(Args)]
pub struct Servers {
    /// Kubeconfig of a new cluster without nodes, which keeps the objects. Repeat it to spread the load over several masters.
    #[arg(long, value_name = "FILE", required_unless_present = "start")]
    kubeconfig: Vec<PathBuf>,
    /// Process ids of that cluster's control plane, for CPU time, memory and disk writes.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// A binary of Xebec, or `scripts/upstream-server.sh`, that is started for each run. May be repeated.
    #[arg(long, value_name = "NAME=PROGRAM", conflicts_with_all = ["kubeconfig", "pid"])]
    pub start: Vec<Start>,
    /// Masters to start. More than one only of Xebec.
    #[arg(long, default_value_t = 1, conflicts_with = "kubeconfig", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub masters: u8,
    /// Where the started servers keep their data and logs: a real disk, with fsync as it is.
    #[arg(long, value_name = "DIR", default_value = "bench-api")]
    data_dir: PathBuf,
}

impl Servers {
    /// The masters that run already.
    pub fn running(&self) -> Result<Vec<Kubeconfig>> {
        self.kubeconfig
            .iter()
            .map(|file| Kubeconfig::read(file))
            .collect()
    }

    pub async fn launch(&self, start: &Start) -> Result<Masters> {
        Masters::start(start, self.masters, &self.data_dir).await
    }
}
