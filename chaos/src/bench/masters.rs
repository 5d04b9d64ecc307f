//! Starts the control plane that a benchmark measures: masters without nodes, each at a loopback address of its own.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::process::{Child, Command};

use super::store::{Start, free_ports};
use super::{Connection, Kubeconfig, STOP_LIMIT, cpu};
use crate::command::run_async;
use crate::stop::stop;
use crate::wait::until;

const START_LIMIT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Masters {
    /// One for each master.
    pub configs: Vec<Kubeconfig>,
    /// Of the masters and their children.
    pub pids: Vec<u32>,
    processes: Vec<Child>,
    folder: PathBuf,
}

impl Masters {
    /// Returns once all are ready and at rest.
    pub async fn start(start: &Start, count: u8, data_dir: &Path) -> Result<Self> {
        std::fs::create_dir_all(data_dir)?;
        let log_path = data_dir.join(format!("{}.log", start.name));
        let log = File::create(&log_path)?;
        let mut masters = Self {
            folder: data_dir.join(format!("{}-{}", start.name, std::process::id())),
            ..Self::default()
        };
        let ports = free_ports(2)?;
        for number in 1..=count {
            let added = masters.add(&start.program, number, &ports, &log).await;
            added.with_context(|| format!("see {}", log_path.display()))?;
        }
        cpu::at_rest(&masters.pids).await?;
        Ok(masters)
    }

    async fn add(&mut self, program: &Path, number: u8, ports: &[u16], log: &File) -> Result<()> {
        let folder = self.folder.join(number.to_string());
        let address = format!("127.0.0.{number}");
        let mut command = Command::new(program);
        command
            .args(["server", "--disable-agent", "--store-client-port=0"])
            .arg(format!("--node-name=master-{number}"))
            .arg(format!("--bind-address={address}"))
            .arg(format!("--advertise-address={address}"))
            // A range for each of many thousand nodes.
            .arg("--cluster-cidr=10.128.0.0/9")
            .arg(format!("--https-port={}", ports[0]))
            .arg(format!("--store-peer-port={}", ports[1]))
            .arg("--data-dir")
            .arg(&folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log.try_clone()?)
            .kill_on_drop(true);
        if number > 1 {
            let mut token = Command::new(program);
            token.args(["token", "create", "--role=server", "--data-dir"]);
            let token = run_async(token.arg(self.folder.join("1"))).await?;
            command.arg(format!("--join=https://127.0.0.1:{}", ports[0]));
            command.env("XEBEC_TOKEN", token.trim());
        }
        let server = command.spawn();
        let server = server.with_context(|| format!("cannot start {}", program.display()))?;
        let ready = until(START_LIMIT, async || {
            let mut config = Kubeconfig::read(&folder.join("server/admin.kubeconfig"))?;
            config.host.clone_from(&address);
            Connection::open(&config).await?.get("/readyz").await?;
            Ok(config)
        });
        self.configs.push(ready.await?);
        let pid = server.id().context("the server has exited")?;
        self.pids.push(pid);
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        for child in children.split_whitespace() {
            self.pids.push(child.parse()?);
        }
        self.processes.push(server);
        Ok(())
    }

    /// Also removes their data.
    pub async fn stop(self) -> Result<()> {
        let stops = self.processes.into_iter().map(|one| stop(one, STOP_LIMIT));
        futures::future::try_join_all(stops).await?;
        Ok(std::fs::remove_dir_all(&self.folder)?)
    }
}
