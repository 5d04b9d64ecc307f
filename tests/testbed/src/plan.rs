//! The plan of a cluster: its machines with their names, addresses and flags, and the checks that tell when it is up.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::command::output;
use crate::flags;
use crate::kubectl::{Kubectl, kubectls};

/// The timeout for each step of starting a test cluster. It is long enough for a busy machine.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The masters and agents of a cluster. `master-N` has the address that ends with 10 + N, and `agent-N` that with 20 + N.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct Plan {
    /// The number of masters.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(..=9))]
    pub masters: u8,
    /// The number of agents.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=99))]
    pub agents: u8,
    /// Give each master a node too.
    #[arg(long)]
    pub masters_run_pods: bool,
    /// A further flag for every master. May be repeated.
    #[arg(long = "server-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub server_flags: Vec<String>,
    /// A further flag for every agent. May be repeated.
    #[arg(long = "agent-flag", value_name = "FLAG", allow_hyphen_values = true)]
    pub agent_flags: Vec<String>,
}

/// The description of one machine of a test cluster, as a `Plan` defines it.
pub(crate) struct Planned {
    pub name: String,
    /// The last byte of the machine's IP address.
    pub last: u8,
    pub is_master: bool,
    pub has_node: bool,
}

impl Plan {
    /// Returns a plan with `masters` masters that run no pods, and `agents` agents.
    pub fn new(masters: u8, agents: u8) -> Self {
        Self { masters, agents, ..Self::default() }
    }

    /// The machines in the order of their starts.
    pub(crate) fn machines(&self) -> Vec<Planned> {
        let masters = (1..=self.masters).map(|number| Planned {
            name: format!("master-{number}"),
            last: 10 + number,
            is_master: true,
            has_node: self.masters_run_pods,
        });
        let agents = (1..=self.agents).map(|number| Planned {
            name: format!("agent-{number}"),
            last: 20 + number,
            is_master: false,
            has_node: true,
        });
        masters.chain(agents).collect()
    }

    pub(crate) fn nodes(&self) -> usize {
        self.machines().iter().filter(|one| one.has_node).count()
    }

    /// Returns the command-line arguments of a machine's `xebec` process, except for those that it needs only to join the cluster.
    pub(crate) fn arguments(
        &self,
        machine: &Planned,
        data_dir: &Path,
        address: Ipv4Addr,
        first_master: Ipv4Addr,
    ) -> Vec<String> {
        if !machine.is_master {
            let own = flags::agent(&machine.name, data_dir, address, first_master);
            return [own, self.agent_flags.clone()].concat();
        }
        let mut own = flags::master(&machine.name, data_dir, address);
        own.extend((!machine.has_node).then(|| "--disable-agent".to_owned()));
        [own, self.server_flags.clone()].concat()
    }
}

/// A client that queries one master with its administrator's kubeconfig.
pub(crate) struct Admin<'a> {
    program: &'a Path,
    kubeconfig: PathBuf,
}

impl<'a> Admin<'a> {
    pub fn new(program: &'a Path, data_dir: &Path) -> Self {
        Self { program, kubeconfig: data_dir.join("server/admin.kubeconfig") }
    }

    fn xebec(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.program);
        command.args(arguments).arg("--kubeconfig");
        output(command.arg(&self.kubeconfig))
    }

    /// A new token with which the machine can join.
    pub fn token(&self, machine: &Planned) -> Result<String> {
        let role = if machine.is_master { "server" } else { "agent" };
        let token = self.xebec(&["token", "create", "--role", role])?;
        Ok(token.trim().to_owned())
    }

    /// Fails unless this master's API is ready.
    pub fn check_api(&self) -> Result<()> {
        self.xebec(&["status", "--check=api"]).map(drop)
    }

    /// Fails unless the cluster that `plan` describes is completely up: every master is a voter, and every node is Ready.
    pub fn check_complete(&self, plan: &Plan) -> Result<()> {
        if plan.masters > 1 {
            let members = self.xebec(&["member", "list"])?;
            ensure!(!members.contains("learner"), "{members}");
        }
        if plan.nodes() > 0 {
            let program = kubectls().pop().context("no kubectl: run `make kubectl`")?;
            let kubectl = Kubectl::new(program, &self.kubeconfig);
            let mut get = kubectl.command("get nodes --no-headers");
            let nodes = output(get.env("NO_PROXY", "*"))?;
            let ready = nodes.lines().filter(|line| line.contains(" Ready"));
            ensure!(ready.count() >= plan.nodes(), "the nodes are:\n{nodes}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn testbed_passes_server_flags_only_to_masters_and_agent_flags_only_to_agents() {
        let plan = Plan {
            server_flags: vec!["--for-masters".into()],
            agent_flags: vec!["--for-agents".into()],
            ..Plan::new(1, 1)
        };
        let address = |last| Ipv4Addr::new(10, 0, 0, last);
        let line = |machine: &Planned| {
            let own = address(machine.last);
            let arguments = plan.arguments(machine, Path::new("/d"), own, address(11));
            arguments.join(" ")
        };
        assert_eq!(
            plan.machines().iter().map(line).collect::<Vec<_>>(),
            [
                "server --data-dir=/d --node-name=master-1 --advertise-address=10.0.0.11 --disable-agent --for-masters",
                "agent --data-dir=/d --node-name=agent-1 --node-ip=10.0.0.21 --server=https://10.0.0.11:6443 --for-agents",
            ]
        );
    }
}
