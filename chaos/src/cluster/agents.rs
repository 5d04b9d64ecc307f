//! Starts and manages the nodes that run real containers. Each is an agent on its own host, separate from the masters. They need root and
//! containerd.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use testbed::{ProcessId, flags, output, output_async, processes, script, until};
use tokio::time::{Instant, sleep};

use super::{Cluster, Level, Member, POLL_INTERVAL, START_LIMIT, tail};

const NODES: &str = "/api/v1/nodes";
/// The size of a node's disk, which also holds the volumes of its databases.
const DISK_BYTES: u64 = 2 << 30;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Returns the host number of an agent. The host after the last agent's is for clients.
    pub fn agent_host(&self, number: usize) -> usize {
        self.members.len() + number
    }

    pub(super) async fn bootstrap_agents(&mut self) -> Result<()> {
        if self.setting.agents == 0 {
            return Ok(());
        }
        ensure!(self.network.has_links(), "nodes with containers need root and network namespaces");
        let images = self.setting.folder.join("images.tar");
        output(Command::new(script("build-example-image.sh")).arg(&images))?;
        let token = self.token(0, "agent").await?;
        for number in 0..self.setting.agents {
            let name = format!("a{number}");
            let folder = std::path::absolute(self.setting.folder.join(&name))?;
            let mut member = Member::new(name, folder);
            if self.level() == Level::Nodes {
                self.equip_for_faults(&mut member)?;
            }
            let imported = member.data().join("agent/images");
            std::fs::create_dir_all(&imported)?;
            std::fs::copy(&images, imported.join("example.tar"))?;
            let (host, master) = (self.agent_host(number), self.address(0));
            let address = self.address(host);
            member.arguments = flags::agent(&member.name, &member.data(), address, master);
            let further = [format!("--token={token}"), flags::NO_DISK_EVICTION.to_owned()];
            member.arguments.extend(further);
            self.agents.push(member);
            self.start_agent(number)?;
        }
        self.await_nodes().await
    }

    /// Gives the node its own disk, clock and containerd binary, so that faults can target them.
    fn equip_for_faults(&self, agent: &mut Member) -> Result<()> {
        agent.disk().mount_ext4(DISK_BYTES)?;
        let clock = self.setting.clock_offset.as_deref();
        agent.environment = agent.preload().environment(None, clock)?;
        let programs = install_containerd(agent)?;
        let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
        agent.environment.push(("PATH".to_owned(), path));
        Ok(())
    }

    /// Replaces the node's containerd binary with another file, as a package manager does.
    pub fn replace_containerd(&self, number: usize) -> Result<()> {
        install_containerd(&self.agents[number]).map(drop)
    }

    /// The node's processes outside of containers.
    pub fn node_processes(&self, number: usize) -> Vec<ProcessId> {
        let namespace = self.network.hosts[self.agent_host(number)].namespace();
        namespace.map_or_else(Vec::new, |path| processes::in_namespace(&path))
    }

    /// Simulates a power loss of the node: every process ends, and what was not synced to its disk is lost.
    pub async fn cut_power(&mut self, number: usize) -> Result<()> {
        // First, so that it cannot tell the masters of a disk that fails.
        self.agents[number].kill().await?;
        self.agents[number].disk().cut_power()?;
        until(REQUEST_TIMEOUT, async || {
            let mut all = self.node_processes(number);
            all.extend(processes::children(&all));
            all.iter().for_each(|one| one.signal(Signal::SIGKILL));
            sleep(POLL_INTERVAL).await;
            ensure!(all.iter().all(|one| one.has_ended()), "{all:?} still run");
            Ok(())
        })
        .await?;
        self.agents[number].disk().restore_power()?;
        // The kernel forgets, too: devices, rules and mounts.
        self.halt_node(number).await?;
        crate::baseline::record(self)
    }

    pub fn start_agent(&mut self, number: usize) -> Result<()> {
        let host = self.agent_host(number);
        let program = self.program(&self.agents[number]).to_owned();
        let command = self.network.command(host, &program);
        self.agents[number].start(command)
    }

    /// Stops the whole node as a power loss would, except that its unsynced writes are not lost.
    pub async fn halt_node(&mut self, number: usize) -> Result<()> {
        self.agents[number].kill().await?;
        let command = self.halt_command(self.agent_host(number), &self.agents[number]);
        output_async(&mut command.into()).await.map(drop)
    }

    /// Waits until every agent's Node is Ready.
    pub async fn await_nodes(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_LIMIT;
        loop {
            let nodes = self.api(0)?.get(NODES, REQUEST_TIMEOUT).await?;
            let nodes: serde_json::Value = serde_json::from_slice(&nodes)?;
            let nodes = nodes["items"].as_array().context("items")?;
            if nodes.iter().filter(|node| is_ready(node)).count() == self.agents.len() {
                return Ok(());
            }
            for agent in &mut self.agents {
                let (runs, log) = (agent.runs()?, tail(&agent.log()));
                let in_time = Instant::now() < deadline;
                ensure!(runs && in_time, "{} is not Ready:\n{log}", agent.name);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the agents and their containers.
    pub(super) fn remove_agents(&mut self) {
        for (number, agent) in self.agents.iter().enumerate() {
            let removed = agent
                .signal(Signal::SIGKILL)
                .and_then(|()| output(self.halt_command(self.agent_host(number), agent).arg("--purge")));
            if let Err(error) = removed {
                eprintln!("clearing away {}: {error:#}", agent.name);
            }
        }
    }

    /// Builds the `xebec halt` command for this node's data directory. The command runs in the node's network namespace, so that it does
    /// not remove the firewall rules of the machine that runs the test.
    pub(super) fn halt_command(&self, host: usize, agent: &Member) -> Command {
        // The newer program also knows what a node of the older one leaves behind.
        let newer = self.setting.upgrade_to.as_ref();
        let mut command = self.network.hosts[host].command(newer.unwrap_or(&self.setting.program));
        command.args(["halt", "--data-dir"]).arg(agent.data());
        command
    }
}

/// Copies the machine's containerd into a folder of the agent, and returns that folder.
fn install_containerd(agent: &Member) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").context("no PATH")?;
    let mut found = std::env::split_paths(&path).map(|folder| folder.join("containerd"));
    let original = found.find(|file| file.is_file()).context("no containerd")?;
    let folder = agent.folder.join("bin");
    std::fs::create_dir_all(&folder)?;
    std::fs::copy(original, folder.join("new"))?;
    std::fs::rename(folder.join("new"), folder.join("containerd"))?;
    Ok(folder)
}

pub fn is_ready(node: &serde_json::Value) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    conditions.into_iter().flatten().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
