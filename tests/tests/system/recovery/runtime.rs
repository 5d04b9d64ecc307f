//! Tests that a node recovers when its container runtime is killed or replaced, or when the runtime's disk loses power.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Machine, Network, binary, eventually, ready_nodes, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A test machine that runs a master with a node. A directory with a copy of containerd comes first in the master's `PATH`. At each start,
/// the master gets additional environment variables from the file `env` in that directory.
struct Node {
    machine: Machine,
    kubectl: Kubectl,
    programs: tempfile::TempDir,
    _network: Network,
}

impl Node {
    fn start() -> Result<Node> {
        let (network, programs) = (Network::new()?, tempfile::tempdir()?);
        let (dir, xebec) = (programs.path().display(), programs.path().join("xebec"));
        let real = binary()?;
        let script = format!("#!/bin/sh\n. {dir}/env\nPATH={dir}:$PATH exec {} \"$@\"\n", real.display());
        std::fs::write(&xebec, script)?;
        std::fs::set_permissions(&xebec, std::fs::Permissions::from_mode(0o755))?;
        shell(&format!(": >{dir}/env; cp $(command -v containerd) {dir}"))?;
        let mut machine = Machine::start_program(xebec, network.host(2)?, "server", "one", &[])?;
        let kubectl = machine.kubectl()?;
        ready_nodes(&kubectl, 1)?;
        Ok(Node { machine, kubectl, programs, _network: network })
    }

    fn path(&self, below: &str) -> PathBuf {
        self.machine.data_dir().join("agent").join(below)
    }

    /// Starts pods whose containers exit when `/tmp/end` exists in them.
    fn run_pods(&self, names: &[&str]) -> Result<()> {
        for name in names {
            let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
                "terminationGracePeriodSeconds": 1,
                "containers": [{"name": "c", "image": "xebec-example:1", "imagePullPolicy": "Never",
                    "command": ["sh", "-c", "until [ -e /tmp/end ]; do sleep 0.5; done"]}]}});
            let create = || self.kubectl.run_with("apply -f -", &pod.to_string());
            eventually("the pod is created", WAIT_TIMEOUT, create)?;
        }
        names.iter().try_for_each(|name| self.runs(name, 0))
    }

    /// Waits until the pod's container is running and has restarted `restarts` times.
    fn runs(&self, pod: &str, restarts: u32) -> Result<()> {
        eventually(&format!("{pod} runs"), WAIT_TIMEOUT, || {
            let count = self.status(pod, "restartCount")?;
            ensure!(count == restarts.to_string(), "{count} restarts");
            self.kubectl.run(&format!("exec {pod} -- true")).map(drop)
        })
    }

    fn status(&self, pod: &str, field: &str) -> Result<String> {
        let path = format!("{{.status.containerStatuses[0].{field}}}");
        self.kubectl.run(&format!("get pod {pod} -o jsonpath={path}"))
    }

    fn ctr(&self, arguments: &str) -> Result<String> {
        let socket = self.path("containerd/containerd.sock");
        let socket = socket.display();
        shell(&format!("ctr -a {socket} -n k8s.io {arguments}"))
    }

    /// Returns the process id of this node's containerd or shim whose command line contains `argument`.
    fn process(&self, argument: &str) -> Result<String> {
        let own = self.path("containerd").display().to_string();
        let mut all = std::fs::read_dir("/proc")?.flatten();
        let found = all.find(|entry| {
            let line = std::fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
            line.contains(&own) && line.contains(argument)
        });
        let found = found.with_context(|| format!("no process with {argument}"))?;
        Ok(found.file_name().to_string_lossy().into_owned())
    }

    /// Applies `change`, and waits until a new containerd process has replaced the old one. Returns the new process's environment.
    fn replaces_containerd(&mut self, change: impl FnOnce(&mut Node) -> Result<()>) -> Result<String> {
        let before = self.process("config.toml")?;
        change(self)?;
        eventually("containerd is replaced", WAIT_TIMEOUT, || {
            let now = self.process("config.toml")?;
            ensure!(now != before, "it is still {before}");
            Ok(std::fs::read_to_string(format!("/proc/{now}/environ"))?)
        })
    }

    fn has_leases(&self, count: usize) -> Result<()> {
        eventually("each pod has one address", WAIT_TIMEOUT, || {
            let names = shell(&format!("cd {}; grep -L xebec-probe * || true", self.path("cni/xebec").display()))?;
            let leases = names.lines().filter(|name| name.starts_with("10."));
            ensure!(leases.count() == count, "{names}");
            Ok(())
        })
    }
}

fn shell(line: &str) -> Result<String> {
    run(Command::new("sh").args(["-ec", line]), "")?.ok()
}

#[test]
fn pod_does_not_run_twice_when_containerd_loses_its_database() -> Result<()> {
    let mut node = Node::start()?;
    node.run_pods(&["db"])?;
    let (container, shim) = (node.status("db", "containerID")?, node.process("containerd-shim")?);
    node.replaces_containerd(|node| {
        std::fs::remove_file(node.path("containerd/root/io.containerd.metadata.v1.bolt/meta.db"))?;
        shell(&format!("kill -9 {}", node.process("config.toml")?)).map(drop)
    })?;
    eventually("the pod has a new container", WAIT_TIMEOUT, || {
        ensure!(![&*container, ""].contains(&&*node.status("db", "containerID")?));
        Ok(())
    })?;
    let command_line = std::fs::read(format!("/proc/{shim}/cmdline")).unwrap_or_default();
    ensure!(command_line.is_empty(), "the former copy still runs");
    Ok(())
}

#[test]
fn no_container_exit_is_missed_while_containerd_is_replaced() -> Result<()> {
    let mut node = Node::start()?;
    node.run_pods(&["stays", "exits", "removed", "shimless"])?;
    let programs = node.programs.path().display().to_string();

    let environment = node.replaces_containerd(|node| {
        shell(&format!("echo export NO_PROXY=.example >{programs}/env"))?;
        node.machine.kill()?;
        node.machine.spawn()
    })?;
    ensure!(environment.contains("NO_PROXY=.example"));
    node.replaces_containerd(|_| {
        let upgrade = "cp containerd new; mv new containerd";
        shell(&format!("cd {programs}; {upgrade}")).map(drop)
    })?;
    node.runs("exits", 0)?;
    // The container may be gone before the command's status has come back.
    node.kubectl.try_run("exec exits -- touch /tmp/end", "")?;
    node.runs("exits", 1)?;

    let id = node.status("removed", "containerID")?;
    let id = id.trim_start_matches("containerd://");
    // CRI may delete the task first.
    node.ctr(&format!("tasks delete --force {id} || true"))?;
    node.ctr(&format!("containers delete {id}"))?;
    let sandbox = node.ctr(
        r#"containers list -q 'labels."io.kubernetes.pod.name"==shimless,labels."io.cri-containerd.kind"==sandbox'"#,
    )?;
    shell(&format!("kill -9 {}", node.process(sandbox.trim())?))?;
    node.runs("removed", 1)?;
    node.runs("shimless", 1)?;
    node.runs("stays", 0)?;
    node.has_leases(4)?;
    an_interrupted_exec_fails(&node)
}

fn an_interrupted_exec_fails(node: &Node) -> Result<()> {
    let kubectl = &node.kubectl;
    std::thread::scope(|scope| {
        let exec = scope.spawn(|| kubectl.fail("exec stays -- sh -c 'touch /tmp/began; sleep 200'", ""));
        eventually("the command runs", WAIT_TIMEOUT, || kubectl.run("exec stays -- ls /tmp/began"))?;
        shell(&format!("kill -9 {}", node.process("config.toml")?))?;
        let error = exec.join().expect("no panic")?;
        tests::contains(&error, "the container runtime closed the connection")
    })
}

/// Checks that a power cut leaves no damaged image and no leaked IP address lease. The test truncates files to simulate a power cut that
/// comes before the agent has synced them to disk.
#[test]
fn power_cut_leaves_no_damaged_image_and_no_leaked_pod_address() -> Result<()> {
    let mut node = Node::start()?;
    node.run_pods(&["first"])?;
    node.machine.kill()?;
    let mut halt = node.machine.host.command(binary()?);
    let halt = halt.args(["halt", "--data-dir"]).arg(node.machine.data_dir());
    run(halt, "")?.ok()?;
    shell(&format!(
        "cd {}
         echo [] >containerd/root/xebec-synced-layers.json
         truncate -c -s 0 cni/xebec/10.* cni/xebec/last* kubelet/pods/*/resources.json containerd/config.toml
         find containerd/root/io.containerd.snapshotter.*/snapshots -type f -exec truncate -s 0 {{}} +",
        node.path("").display()
    ))?;
    node.machine.spawn()?;
    node.runs("first", 1)?;
    node.run_pods(&["second"])?;
    node.has_leases(2)
}
