//! The control plane that a benchmark measures: masters without nodes, each at a loopback address of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use testbed::{Loopback, LoopbackMember, until};

use super::store::Start;
use super::{Connection, Kubeconfig, cpu};

const START_LIMIT: Duration = Duration::from_secs(120);

pub struct Masters {
    /// The kubeconfig of each master.
    pub configs: Vec<Kubeconfig>,
    /// The process IDs of the masters and their children.
    pub pids: Vec<u32>,
    cluster: Loopback,
    folder: PathBuf,
}

impl Masters {
    /// Starts `count` masters, and waits until all of them are ready and idle.
    pub async fn start(start: &Start, count: u8, data_dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(data_dir)?;
        let log = data_dir.join(format!("{}.log", start.name));
        let folder = data_dir.join(format!("{}-{}", start.name, std::process::id()));
        let (mut configs, mut pids) = (Vec::new(), Vec::new());
        let wait = async |master: &LoopbackMember| {
            configs.push(wait_until_ready(master).await?);
            pids.extend(with_children(master.process.pid())?);
            Ok(())
        };
        let cluster = Loopback::masters(&start.program, &folder, &log, count, wait).await;
        let cluster = cluster.with_context(|| format!("see {}", log.display()))?;
        cpu::at_rest(&pids).await?;
        Ok(Self { configs, pids, cluster, folder })
    }

    /// Stops the masters and removes their data.
    pub async fn stop(self) -> Result<()> {
        self.cluster.stop().await?;
        Ok(std::fs::remove_dir_all(&self.folder)?)
    }
}

async fn wait_until_ready(master: &LoopbackMember) -> Result<Kubeconfig> {
    until(START_LIMIT, async || {
        let mut config = Kubeconfig::read(&master.data_dir.join("server/admin.kubeconfig"))?;
        config.host.clone_from(&master.address);
        Connection::open(&config).await?.get("/readyz").await?;
        Ok(config)
    })
    .await
}

fn with_children(pid: u32) -> Result<Vec<u32>> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    let children = children.split_whitespace().map(str::parse);
    Ok([Ok(pid)].into_iter().chain(children).collect::<Result<_, _>>()?)
}
