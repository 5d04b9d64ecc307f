//! Nodes that run real containers: agents beside the masters, each on a host of its own. Need root and containerd.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::masters::API_PORT;
use super::{Cluster, LOOK_EVERY, Member, START_LIMIT, tail};

const NODES: &str = "/api/v1/nodes";
const ASK_LIMIT: Duration = Duration::from_secs(5);

impl Cluster {
    /// The host of an agent; the one after the last agent's is for clients.
    pub fn agent_host(&self, number: usize) -> usize {
        self.members.len() + number
    }

    pub(super) async fn found_agents(&mut self) -> Result<()> {
        if self.setting.agents == 0 {
            return Ok(());
        }
        ensure!(
            self.network.has_links(),
            "nodes with containers need root and network namespaces"
        );
        let images = self.setting.folder.join("images.tar");
        run(Command::new(script("build-example-image.sh")).arg(&images))?;
        let token = self.token(0, "agent").await?;
        for number in 0..self.setting.agents {
            let name = format!("a{number}");
            let folder = std::path::absolute(self.setting.folder.join(&name))?;
            let mut member = Member::new(name, folder);
            let imported = member.data().join("agent/images");
            std::fs::create_dir_all(&imported)?;
            std::fs::copy(&images, imported.join("example.tar"))?;
            let (host, master) = (self.agent_host(number), self.address(0));
            member.arguments = vec![
                "agent".to_owned(),
                format!("--data-dir={}", member.data().display()),
                format!("--node-name={}", member.name),
                format!("--node-ip={}", self.address(host)),
                format!("--server=https://{master}:{API_PORT}"),
                format!("--token={token}"),
                // What is judged is not how full the machine's disk is.
                "--eviction-hard=memory.available<100Mi".to_owned(),
            ];
            self.agents.push(member);
            self.start_agent(number)?;
        }
        self.await_nodes().await
    }

    pub fn start_agent(&mut self, number: usize) -> Result<()> {
        let host = self.agent_host(number);
        let program = self.program(&self.agents[number]).to_owned();
        let command = self.network.command(host, &program);
        self.agents[number].start(command, &program)
    }

    /// The whole node ends as if it had lost power, but for what it has not written to its disk yet.
    pub async fn halt_node(&mut self, number: usize) -> Result<()> {
        self.agents[number].kill().await?;
        let command = self.halt_command(number)?;
        let output = tokio::process::Command::from(command).output().await?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "halting node {number}: {said}");
        Ok(())
    }

    /// Waits until every agent's Node is Ready.
    pub async fn await_nodes(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_LIMIT;
        loop {
            let nodes = self.api(0)?.get(NODES, ASK_LIMIT).await?;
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
            sleep(LOOK_EVERY).await;
        }
    }

    /// Ends the agents and their containers.
    pub(super) fn remove_agents(&mut self) {
        for (number, agent) in self.agents.iter().enumerate() {
            let removed = agent
                .signal(Signal::SIGKILL)
                .and_then(|()| run(self.halt_command(number)?.arg("--purge")));
            if let Err(error) = removed {
                eprintln!("clearing away {}: {error:#}", agent.name);
            }
        }
    }

    /// `xebec halt` for this node's data, in its namespace, so that the machine's own rules stay.
    fn halt_command(&self, number: usize) -> Result<Command> {
        let namespace = self.network.namespace(self.agent_host(number));
        let namespace = namespace.context("a namespace")?;
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", namespace.display()));
        // The first release has no such command.
        command.arg("--").arg(
            self.setting
                .upgrade_to
                .as_ref()
                .unwrap_or(&self.setting.program),
        );
        command
            .args(["halt", "--data-dir"])
            .arg(self.agents[number].data());
        Ok(command)
    }
}

fn is_ready(node: &serde_json::Value) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// One of the scripts of this clone.
fn script(name: &str) -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR");
    let manifest = manifest.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&manifest).join("../scripts").join(name)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {said}");
    Ok(())
}
