//! A test's handle on the project's own CSI driver: it starts the driver beside a cluster, injects faults, and reads what the driver has
//! done.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Process, contains, eventually, run};

/// The timeout for each condition that the CSI tests wait for. It is long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
pub const NAME: &str = "disks.example";
/// The text that is written to the test CSI driver's journal of calls when the test kills a plugin process that hangs.
const KILLED: &str = "killed while it hung";
const PROGRAM: &str = env!("CARGO_BIN_EXE_csi-driver");

/// The test CSI driver's plugin process on one node.
struct Plugin {
    node: String,
    /// The data directory of the node's agent.
    agent: PathBuf,
    process: Option<Process>,
}

/// The test's CSI driver: its node plugins, its controller side, and its volumes, which all nodes share.
pub struct Driver {
    data: tempfile::TempDir,
    plugins: Vec<Plugin>,
    _controller: Process,
}

fn socket(agent: &Path) -> PathBuf {
    agent.join(format!("agent/kubelet/plugins/{NAME}/csi.sock"))
}

impl Driver {
    /// Starts the driver for `nodes`, each given by name and data directory, and waits until it has registered with them.
    pub fn start(kubectl: &Kubectl, nodes: &[(&str, &Path)]) -> Result<Self> {
        let definitions = concat!(include_str!("snapshots.yaml"), "---", include_str!("classes.yaml"));
        // The classes of snapshots need their CRD first.
        eventually("the driver's objects are taken", WAIT_TIMEOUT, || {
            kubectl.run_with("apply -f -", definitions).map(drop)
        })?;
        let data = tempfile::Builder::new().prefix("xebec-csi-").tempdir()?;
        let (_, first) = nodes.first().context("a node")?;
        let mut controller = Command::new(PROGRAM);
        controller.args(["controller", NAME]).arg(socket(first));
        controller.arg(kubectl.kubeconfig());
        let mut driver = Self {
            plugins: Vec::new(),
            _controller: Process::start(&mut controller, &data.path().join("controller.log"))?,
            data,
        };
        for (node, agent) in nodes {
            driver.plugins.push(Plugin { node: (*node).into(), agent: (*agent).into(), process: None });
        }
        driver.tend()?;
        for (node, _) in nodes {
            eventually("the node knows the driver", WAIT_TIMEOUT, || {
                let drivers = "jsonpath={.spec.drivers[*].name}";
                contains(&kubectl.run(&format!("get csinode {node} -o {drivers}"))?, NAME)
            })?;
        }
        Ok(driver)
    }

    /// Restarts the plugins that have crashed or hang, as a supervisor would.
    pub fn tend(&mut self) -> Result<()> {
        let journal = self.journal();
        let hangs = journal.matches("told to hang").count() > journal.matches(KILLED).count();
        for plugin in &mut self.plugins {
            if let Some(mut process) = plugin.process.take()
                && process.ended()?.is_none()
                && !hangs
            {
                plugin.process = Some(process);
                continue;
            }
            let registration = format!("agent/kubelet/plugins_registry/{NAME}-reg.sock");
            let mut command = Command::new(PROGRAM);
            command
                .args(["plugin", NAME, &plugin.node])
                .arg(self.data.path())
                .arg(socket(&plugin.agent))
                .arg(plugin.agent.join(registration));
            let log = self.data.path().join(format!("{}.log", plugin.node));
            plugin.process = Some(Process::start(&mut command, &log)?);
        }
        if hangs {
            let path = self.data.path().join("journal");
            let mut file = std::fs::File::options().append(true).open(path)?;
            writeln!(file, "{KILLED}")?;
        }
        Ok(())
    }

    /// Waits until `condition` succeeds. Meanwhile it restarts any plugin process of the test CSI driver that has crashed or hangs.
    pub fn eventually(&mut self, what: &str, mut condition: impl FnMut() -> Result<()>) -> Result<()> {
        let waited = eventually(what, WAIT_TIMEOUT, || {
            self.tend()?;
            condition()
        });
        waited.with_context(|| self.journal())
    }

    /// Injects a fault into the next CSI call named `call`. `word` selects the fault, such as `fail`, `hang` or `crash-late`.
    pub fn fault(&self, call: &str, word: &str) -> Result<()> {
        Ok(std::fs::write(self.data.path().join("faults").join(call), word)?)
    }

    /// Returns the injected faults that no call has triggered yet.
    pub fn faults_left(&self) -> Result<Vec<String>> {
        let entries = std::fs::read_dir(self.data.path().join("faults"))?;
        let name = |entry: std::io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        entries.map(name).collect()
    }

    /// Returns the driver's journal, which lists every call with its outcome.
    pub fn journal(&self) -> String {
        std::fs::read_to_string(self.data.path().join("journal")).unwrap_or_default()
    }

    /// Returns the lines of this machine's mount table that mount a device of the driver's volumes.
    pub fn mounts(&self) -> Result<Vec<String>> {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        let devices = self.devices()?;
        let ours = |line: &&str| devices.iter().any(|device| line.contains(&format!(" {device} ")));
        Ok(mounts.lines().filter(ours).map(str::to_owned).collect())
    }

    fn devices(&self) -> Result<Vec<String>> {
        let mut list = Command::new("losetup");
        let listed = run(list.args(["--noheadings", "--output=NAME,BACK-FILE"]), "")?.ok()?;
        let data = self.data.path().display().to_string();
        let ours = listed.lines().filter(|line| line.contains(&data));
        Ok(ours.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
    }

    /// Checks that nothing is left of any volume, on this machine or in the cluster, and that no call came out of order.
    pub fn is_clean(&self, kubectl: &Kubectl) -> Result<()> {
        let objects = kubectl.run("get pv,volumeattachments -o name")?;
        ensure!(objects.is_empty(), "left: {objects}");
        for kind in ["volumes", "snapshots", "inline"] {
            let left = std::fs::read_dir(self.data.path().join(kind)).map_or(0, Iterator::count);
            ensure!(left == 0, "{left} {kind} are left");
        }
        let devices = self.devices()?;
        ensure!(devices.is_empty(), "left: {devices:?}");
        let nodes = "jsonpath={.items[*].status.volumesAttached}{.items[*].status.volumesInUse}";
        let nodes = kubectl.run(&format!("get nodes -o {nodes}"))?;
        ensure!(nodes.trim().is_empty(), "left: {nodes}");
        for plugin in &self.plugins {
            let left = left_folders(&plugin.agent.join("agent"))?;
            ensure!(left.is_empty(), "left on {}: {left:?}", plugin.node);
        }
        let journal = self.journal();
        ensure!(!journal.contains("violation"), "{journal}");
        Ok(())
    }
}

/// Returns the folders that the agent still keeps for the driver's volumes.
fn left_folders(agent: &Path) -> Result<Vec<String>> {
    let staged = format!("*/kubernetes.io/csi/{NAME}/*");
    let devices = "*/kubernetes.io/csi/volumeDevices/*/*";
    let published = "*/kubernetes.io~csi/*";
    let mut find = Command::new("find");
    find.arg(agent.join("kubelet")).args(["-path", &staged]);
    find.args(["-o", "-path", devices, "-o", "-path", published]);
    let found = run(&mut find, "")?.ok()?;
    Ok(found.lines().map(str::to_owned).collect())
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The journal says what happened, should the test have failed.
        eprintln!("--- journal ---\n{}", self.journal());
        for device in self.devices().unwrap_or_default() {
            let mut unmount = Command::new("umount");
            let _ = run(unmount.args(["--all-targets", "--lazy", &device]), "");
            let _ = run(Command::new("losetup").args(["--detach", &device]), "");
        }
    }
}
