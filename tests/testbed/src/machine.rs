//! Hosts with a server or an agent that runs real containers, and helpers that query a cluster of them. Needs root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::command::run;
use crate::faults::{CLOCK_OFFSET, Disk, Preload, SLOW_FSYNC};
use crate::files::{binary, built, provide_images};
use crate::flags::NO_DISK_EVICTION;
use crate::host::Host;
use crate::kubectl::{Kubectl, kubectls};
use crate::plan::Planned;
use crate::process::Process;
use crate::wait::eventually;

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The size of the data disk of a master that runs no pods. That disk is in memory.
const MASTER_DISK_BYTES: u64 = 1 << 30;
/// The size of a node's disk, in bytes. The disk is ext4, because containerd needs overlay mounts. Every disk that can simulate a power
/// loss is ext4 too.
const NODE_DISK_BYTES: u64 = 2 << 30;

/// A host with a Xebec process and its data. Its containers are removed when it is dropped.
pub struct Machine {
    pub process: Option<Process>,
    /// The path of the `xebec` binary that this machine runs. A test may set it to another version.
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// Additional environment variables of the Xebec process.
    pub environment: Vec<(String, String)>,
    /// Xebec's data directory on this test machine. It is the machine's temporary directory itself or, if a test disk is mounted there, a
    /// folder on that disk.
    data_dir: PathBuf,
    directory: tempfile::TempDir,
    pub host: Host,
}

impl Machine {
    /// Starts `xebec server` or `xebec agent`, with a node of this name.
    pub fn start(host: Host, role: &str, name: &str, flags: &[String]) -> Result<Self> {
        Self::start_program(binary()?, host, role, name, flags)
    }

    /// Starts a machine like [`Machine::start`], with the binary `program`.
    pub fn start_program(program: PathBuf, host: Host, role: &str, name: &str, flags: &[String]) -> Result<Self> {
        let mut machine = Self::prepare(program, host, role, name, flags)?;
        machine.spawn()?;
        Ok(machine)
    }

    /// Prepares a machine like [`Machine::start_program`], but runs nothing until [`Machine::spawn`] is called.
    pub fn prepare(program: PathBuf, host: Host, role: &str, name: &str, flags: &[String]) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        provide_images(directory.path())?;
        let mut arguments = vec![
            role.to_owned(),
            format!("--data-dir={}", directory.path().display()),
            format!("--node-name={name}"),
            format!("--node-ip={}", host.address),
            NO_DISK_EVICTION.to_owned(),
        ];
        arguments.extend(flags.iter().cloned());
        Ok(Self {
            process: None,
            program,
            arguments,
            environment: Vec::new(),
            data_dir: directory.path().to_owned(),
            directory,
            host,
        })
    }

    /// Prepares a machine for fault injection, with a disk that can be full or slow and a clock that can jump. The command-line arguments
    /// of its process are left empty.
    pub(crate) fn for_faults(host: Host, planned: &Planned) -> Result<Self> {
        let (directory, program) = (tempfile::tempdir()?, binary()?);
        let (slow_fsync, clock_offset) = (built(SLOW_FSYNC)?, built(CLOCK_OFFSET)?);
        let (disk, preload) = (Disk::of(directory.path()), Preload::of(directory.path()));
        let machine = Self {
            process: None,
            program,
            arguments: Vec::new(),
            environment: preload.environment(Some(&slow_fsync), Some(&clock_offset))?,
            data_dir: disk.mount_point().join(&planned.name),
            directory,
            host,
        };
        if planned.has_node {
            disk.mount_ext4(NODE_DISK_BYTES)?;
            provide_images(&machine.data_dir)?;
        } else {
            disk.mount_memory(MASTER_DISK_BYTES)?;
        }
        Ok(machine)
    }

    /// Gives a prepared machine that runs no pods a disk of its own, for [`Machine::cut_power`].
    pub fn add_disk(&mut self) -> Result<()> {
        let disk = self.disk();
        disk.mount_ext4(NODE_DISK_BYTES)?;
        self.data_dir = disk.mount_point().join("xebec");
        self.arguments.retain(|it| !it.starts_with("--data-dir="));
        self.arguments.push(format!("--data-dir={}", self.data_dir.display()));
        Ok(())
    }

    /// Simulates a power cut. It kills the machine's process if that is running, and discards all unsynced writes to the disk that
    /// [`Machine::add_disk`] has added. The process is not started again.
    pub fn cut_power(&mut self) -> Result<()> {
        self.process.take().map(Process::kill).transpose()?;
        let disk = self.disk();
        disk.cut_power()?;
        disk.restore_power()
    }

    pub(crate) fn disk(&self) -> Disk {
        Disk::of(self.directory.path())
    }

    pub(crate) fn preload(&self) -> Preload {
        Preload::of(self.directory.path())
    }

    pub fn spawn(&mut self) -> Result<()> {
        let log = self.log();
        let mut command = self.host.command(&self.program);
        command.envs(self.environment.iter().cloned());
        self.process = Some(Process::start(command.args(&self.arguments), &log)?);
        Ok(())
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.process.take().context("not running")?.kill()?;
        forget_crashes(self.data_dir());
        Ok(())
    }

    /// Restarts the whole machine as after a power loss, except that unsynced writes survive.
    pub fn restart(&mut self) -> Result<()> {
        self.kill()?;
        halt(self.host.command(binary()?), &self.data_dir, &[])?;
        self.spawn()
    }

    /// Restarts the process with the binary `program`, as an upgrade does.
    pub fn upgrade(&mut self, program: PathBuf) -> Result<()> {
        self.process.take().context("not running")?.stop()?;
        self.program = program;
        self.spawn()
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the path of the log with the output of all of the machine's starts.
    pub fn log(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir.join("server/admin.kubeconfig")
    }

    /// Waits until this master has written its kubeconfig, and returns the newest kubectl with that kubeconfig.
    pub fn kubectl(&mut self) -> Result<Kubectl> {
        let kubeconfig = self.kubeconfig();
        eventually("the admin kubeconfig is written", WAIT_TIMEOUT, || {
            let process = self.process.as_mut().context("not running")?;
            if let Some(status) = process.ended()? {
                bail!("xebec ended with {status}: {}", process.tail());
            }
            ensure!(kubeconfig.is_file());
            Ok(())
        })?;
        let program = kubectls().into_iter().next_back().context("no kubectl")?;
        Ok(Kubectl::new(program, kubeconfig))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Some(process) = self.process.take()
            && let Err(error) = process.stop()
        {
            eprintln!("stopping: {error:#}");
        }
        // On its own host, so that the rules of others stay.
        purge(|xebec| self.host.command(xebec), &self.data_dir);
        if self.data_dir != self.directory.path()
            && let Err(error) = self.disk().unmount()
        {
            eprintln!("unmounting: {error:#}");
        }
    }
}

/// Removes the containers, mounts and networks that the agent with this data directory has left behind. It is for agents that ran in the
/// test's own network namespace.
pub fn clean_data(data_dir: &Path) {
    purge(Command::new, data_dir);
}

/// Runs `xebec halt --purge` on an agent's data directory. `command` builds the command that runs a program on the agent's host.
fn purge(command: impl FnOnce(PathBuf) -> Command, data_dir: &Path) {
    let purged = binary().and_then(|xebec| halt(command(xebec), data_dir, &["--purge"]));
    if let Err(error) = purged {
        eprintln!("cleaning: {error:#}");
    }
}

/// Runs `xebec halt`, which ends what an agent has left running and mounted.
pub(crate) fn halt(mut xebec: Command, data_dir: &Path, flags: &[&str]) -> Result<()> {
    xebec.args(["halt", "--data-dir"]).arg(data_dir);
    run(xebec.args(flags), "")?.ok().map(drop)
}

/// Runs `xebec token …` against the cluster, and returns its output.
pub fn token(kubeconfig: &Path, arguments: &[&str]) -> Result<String> {
    xebec(kubeconfig, &[&["token"], arguments].concat())
}

/// Runs `xebec …` against the cluster, and returns its output.
pub fn xebec(kubeconfig: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(binary()?);
    command.args(arguments).arg(format!("--kubeconfig={}", kubeconfig.display()));
    run(&mut command, "")?.ok()
}

/// Waits until `wanted` nodes are Ready.
pub fn ready_nodes(kubectl: &Kubectl, wanted: usize) -> Result<()> {
    eventually("the nodes are Ready", WAIT_TIMEOUT, || {
        let nodes = kubectl.run("get nodes --no-headers")?;
        let ready = nodes.lines().filter(|line| line.contains(" Ready "));
        ensure!(ready.count() == wanted, "{nodes}");
        Ok(())
    })
}

/// Returns the file in which a master counts its crashes.
pub fn crash_count(data_dir: &Path) -> PathBuf {
    data_dir.join("server/controller-crashes")
}

/// Keeps a master that was killed on purpose from taking that for a crash of its controllers, and delaying them.
pub fn forget_crashes(data_dir: &Path) {
    // Only a master that has just begun to lead has the file.
    let _ = std::fs::remove_file(crash_count(data_dir));
}
