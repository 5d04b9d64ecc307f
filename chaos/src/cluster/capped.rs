//! A small node that joins the cluster for the duration of one fault. It has a small disk, and limits on memory and processes as in a
//! container.
//!
//! The other nodes share one cgroup tree. They have disk eviction turned off, because some injected faults fill their disks without any pod
//! being the cause.

use std::process::Command;

use anyhow::Result;
use testbed::{flags, output, script};

use super::{Cluster, Member};

const DISK_BYTES: u64 = 512 << 20;
const MEMORY_BYTES: u64 = 1 << 30;
const PROCESSES: u64 = 2000;
/// A script that bind-mounts the directory `$0` on `/var/log/pods` and then runs the agent, so that pod logs are written to the node's own
/// test disk.
const WITH_LOGS: &str = r#"mkdir -p "$0" /var/log/pods && mount --bind "$0" /var/log/pods && exec "$@""#;
const FLAGS: [&str; 8] = [
    "--eviction-hard=memory.available<100Mi,nodefs.available<200Mi,nodefs.inodesFree<20%,pid.available<10%",
    "--eviction-pressure-transition-period=2s",
    // Only eviction stops a hog.
    "--pod-max-pids=-1",
    "--container-log-max-size=10Gi",
    "--image-gc-high-threshold=100",
    "--minimum-image-ttl-duration=0s",
    // It takes no part in the rest of the run.
    "--node-taint=capped:NoSchedule",
    "--node-label=node.kubernetes.io/exclude-from-external-load-balancers=",
];

impl Cluster {
    /// Returns the index of the test host on which the node with capped resources runs. That host follows the agents' hosts and the
    /// clients' host.
    fn capped_host(&self) -> usize {
        self.agent_host(self.agents.len() + 1)
    }

    /// Prepares a small node with resource limits, without starting it.
    pub fn capped_node(&self, name: &str) -> Result<Member> {
        let node = Member::new(name.into(), std::path::absolute(self.folder().join(name))?);
        node.disk().mount_ext4(DISK_BYTES)?;
        Ok(node)
    }

    pub async fn start_capped_node(&self, node: &mut Member) -> Result<()> {
        let imported = node.data().join("agent/images");
        std::fs::create_dir_all(&imported)?;
        std::fs::copy(self.folder().join("images.tar"), imported.join("example.tar"))?;
        let (host, program) = (self.capped_host(), &self.setting.program);
        let (address, master) = (self.address(host), self.address(0));
        node.arguments = flags::agent(&node.name, &node.data(), address, master);
        let token = self.token(0, "agent").await?;
        node.arguments.push(format!("--token={token}"));
        node.arguments.extend(FLAGS.map(str::to_owned));
        let mut command = self.network.command(host, &script("capped.sh"));
        command.arg(&node.name);
        command.args([MEMORY_BYTES, PROCESSES].map(|limit| limit.to_string()));
        command.args(["sh", "-c", WITH_LOGS]);
        command.arg(node.data().with_file_name("logs")).arg(program);
        node.start(command)
    }

    /// Builds an `xebec ctr` command that connects to the node's containerd.
    pub fn ctr(&self, node: &Member) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.setting.program);
        command.args(["ctr", "--data-dir"]).arg(node.data());
        command
    }

    /// Stops the processes of the node with capped resources, and removes all of its files except its log.
    pub async fn remove_capped_node(&self, mut node: Member) -> Result<()> {
        node.kill().await?;
        output(Command::new(script("capped.sh")).args(["--remove", &node.name]))?;
        output(self.halt_command(self.capped_host(), &node).arg("--purge"))?;
        node.disk().unmount()?;
        Ok(std::fs::remove_file(node.folder.join("disk"))?)
    }
}
