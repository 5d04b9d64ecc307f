//! A test cluster of real processes, with its own directory and its own ports.
//!
//! A cluster that has a node listens on the address of the test's sandbox. A control plane without a node listens on loopback.

#[cfg(feature = "kube")]
mod clients;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use testbed_core::free_port;

use crate::command::run;
use crate::files::{binary, provide_images};
use crate::flags::NO_DISK_EVICTION;
use crate::kubectl::{Kubectl, kubectls};
use crate::machine::clean_data;
use crate::process::{Process, SHOWN_LINES, tail};
use crate::sandbox::ensure_root_in_sandbox;
use crate::wait::eventually;

/// The timeout for a first start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The flags for a control plane on loopback that runs no pods.
const WITHOUT_NODE: [&str; 3] = ["--disable-agent", "--advertise-address=127.0.0.1", "--bind-address=127.0.0.1"];

/// A test cluster with a single server process, which is stopped and cleaned up on drop.
pub struct Cluster {
    directory: tempfile::TempDir,
    pub arguments: Vec<String>,
    /// Further environment variables for the next start of the server.
    pub environment: Vec<(String, String)>,
    port: u16,
    with_node: bool,
    /// The limit on open files for the server, or `None` to inherit the limit of the tests.
    open_files: Option<u32>,
    /// Folders that come first on the server's `PATH`.
    programs: Vec<PathBuf>,
    server: Option<Process>,
}

impl Cluster {
    /// Starts a control plane without a node.
    pub fn control_plane() -> Result<Self> {
        Self::control_plane_and(&[])
    }

    /// Starts a control plane without a node, with additional flags.
    pub fn control_plane_and(flags: &[&str]) -> Result<Self> {
        Self::start(&[&WITHOUT_NODE, flags].concat(), false)
    }

    /// Starts a control plane that may open at most `limit` files.
    pub fn with_open_files(limit: u32) -> Result<Self> {
        let mut cluster = Self::control_plane()?;
        cluster.stop()?;
        cluster.open_files = Some(limit);
        cluster.spawn()?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Starts a control plane and a node that runs real containers. Needs root.
    pub fn with_node() -> Result<Self> {
        Self::with_node_and(&[])
    }

    /// Starts a control plane and a node that runs real containers, with additional flags. Needs root.
    pub fn with_node_and(flags: &[&str]) -> Result<Self> {
        Self::with_node_and_programs(&[], flags)
    }

    /// Starts a control plane without a node, with the folders `programs` first on its `PATH`.
    pub fn control_plane_with_programs(programs: &[PathBuf]) -> Result<Self> {
        Self::start_with(tempfile::tempdir()?, &WITHOUT_NODE, false, programs)
    }

    /// Starts a master with a node, with the folders `programs` first on its `PATH`, so that the node prefers their programs to the
    /// machine's.
    pub fn with_node_and_programs(programs: &[PathBuf], flags: &[&str]) -> Result<Self> {
        ensure_root_in_sandbox()?;
        let flags = [&["--healthz-port=0", NO_DISK_EVICTION], flags].concat();
        Self::start_with(tempfile::tempdir()?, &flags, true, programs)
    }

    /// Starts a control plane on a data directory that is unpacked from an archive (`.tar.xz`, with one folder at its top).
    pub fn from_archive(archive: &Path) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let unpacked = Command::new("tar")
            .args(["xJf".as_ref(), archive.as_os_str()])
            .args(["--strip-components=1".as_ref(), "-C".as_ref(), directory.path().as_os_str()])
            .output()?;
        let printed = String::from_utf8_lossy(&unpacked.stderr);
        ensure!(unpacked.status.success(), "{}: {printed}", archive.display());
        Self::start_in(directory, &WITHOUT_NODE, false)
    }

    /// Starts a control plane that is restored from a master's snapshot, with that master's token.
    pub fn from_snapshot(snapshot: &Path, token: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut restore = Command::new(binary()?);
        restore.args(["cluster", "restore", "--replace", "--token", token]).arg(snapshot);
        run(restore.arg("--data-dir").arg(directory.path()), "")?.ok()?;
        Self::start_in(directory, &WITHOUT_NODE, false)
    }

    fn start(flags: &[&str], with_node: bool) -> Result<Self> {
        Self::start_in(tempfile::tempdir()?, flags, with_node)
    }

    fn start_in(directory: tempfile::TempDir, flags: &[&str], with_node: bool) -> Result<Self> {
        Self::start_with(directory, flags, with_node, &[])
    }

    fn start_with(directory: tempfile::TempDir, flags: &[&str], with_node: bool, programs: &[PathBuf]) -> Result<Self> {
        let port = free_port()?;
        let mut arguments = vec![
            "server".to_owned(),
            format!("--data-dir={}", directory.path().display()),
            format!("--https-port={port}"),
            "--node-name=node-1".to_owned(),
            // Several clusters run side by side, each of one master.
            "--store-peer-port=0".to_owned(),
            "--store-client-port=0".to_owned(),
        ];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        if with_node {
            arguments.push(format!("--kubelet-port={}", free_port()?));
            provide_images(directory.path())?;
        }
        let mut cluster = Self {
            directory,
            arguments,
            environment: Vec::new(),
            port,
            with_node,
            open_files: None,
            programs: programs.to_vec(),
            server: None,
        };
        cluster.spawn()?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Starts the server's process again; it must not be running.
    pub fn spawn(&mut self) -> Result<()> {
        let mut command = match self.open_files {
            None => Command::new(binary()?),
            Some(limit) => {
                let mut limited = Command::new("prlimit");
                limited.arg(format!("--nofile={limit}:{limit}")).arg(binary()?);
                limited
            }
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders = self.programs.iter().cloned();
        let path = std::env::join_paths(folders.chain(std::env::split_paths(&path)))?;
        command.env("PATH", path).envs(self.environment.clone());
        self.server = Some(Process::start(command.args(&self.arguments), &self.log())?);
        Ok(())
    }

    /// Waits until the API answers, and the node is Ready where there is one.
    pub fn wait_ready(&mut self) -> Result<()> {
        let log = self.log();
        let kubeconfig = self.kubeconfig();
        let check = if self.with_node { "--check=node" } else { "--check=api" };
        let mut server = self.server.take().context("not started")?;
        let response = eventually("cluster ready", START_TIMEOUT, || {
            if let Some(status) = server.ended()? {
                bail!("xebec ended with {status}");
            }
            let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
            let status = Command::new(binary()?).args(["status", check, &kubeconfig]).output()?;
            ensure!(status.status.success(), "{}", String::from_utf8_lossy(&status.stderr));
            Ok(())
        });
        self.server = Some(server);
        response.with_context(|| tail(&log, SHOWN_LINES))
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.server.take().context("not running")?.kill()?;
        crate::forget_crashes(self.data_dir());
        Ok(())
    }

    /// Stops the server with SIGTERM, and waits for a clean exit.
    pub fn stop(&mut self) -> Result<()> {
        self.server.take().context("not running")?.stop()
    }

    /// The server's process id.
    pub fn pid(&self) -> Option<u32> {
        self.server.as_ref().map(Process::pid)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn data_dir(&self) -> &Path {
        self.directory.path()
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir().join("server/admin.kubeconfig")
    }

    pub fn log(&self) -> PathBuf {
        self.data_dir().join("server.log")
    }

    /// Returns a kubectl for this cluster, which uses the first kubectl binary that was found on this machine.
    pub fn kubectl(&self) -> Result<Kubectl> {
        let program = kubectls().into_iter().next().context("no kubectl: run scripts/setup-tests.sh")?;
        Ok(Kubectl::new(program, self.kubeconfig()))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.server.is_some()
            && let Err(error) = self.stop()
        {
            eprintln!("stopping the cluster: {error:#}");
        }
        if self.with_node {
            clean_data(self.data_dir());
        }
    }
}
