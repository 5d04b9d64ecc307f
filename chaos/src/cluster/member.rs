//! Runs one member of the store as a process, which can be started, stopped by a signal, restarted, and wiped of its data.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use testbed::{Disk, MemoryCap, Preload, Process};
use tokio::process::Command;

/// A cluster member: its process, and the settings that it is started with.
pub struct Member {
    /// The member's name. It gets a new name each time that it is added again.
    pub name: String,
    /// The folder that holds the member's data, its log and the files that control its faults.
    pub folder: PathBuf,
    /// The command-line arguments of the member's program.
    pub arguments: Vec<String>,
    /// Additional environment variables for the member's program.
    pub environment: Vec<(String, String)>,
    /// Whether the member has been upgraded to the newer Xebec binary, in a run that has one.
    pub upgraded: bool,
    /// Whether a fault has ever filled this node's disk.
    pub had_full_disk: bool,
    process: Option<Process>,
    memory_cap: Option<MemoryCap>,
}

impl Member {
    pub fn new(name: String, folder: PathBuf) -> Self {
        Self {
            name,
            folder,
            arguments: Vec::new(),
            environment: Vec::new(),
            upgraded: false,
            had_full_disk: false,
            process: None,
            memory_cap: None,
        }
    }

    pub fn data(&self) -> PathBuf {
        self.folder.join("data").join(&self.name)
    }

    /// Returns whether the member's datastore is in format 3, which Xebec 0.4 cannot read.
    pub fn has_compact_data(&self) -> bool {
        ["server/store", "witness/store", ""].iter().any(|store| {
            let identity = std::fs::read_to_string(self.data().join(store).join("store.json"));
            identity.is_ok_and(|identity| identity.contains(r#""format": 3"#))
        })
    }

    /// Returns the test disk for the member's data directory. The disk is mounted only if a fault needs it.
    pub fn disk(&self) -> Disk {
        Disk::of(&self.folder)
    }

    /// Returns the controls of the preloaded library that manipulates the member's fsync and clock.
    pub fn preload(&self) -> Preload {
        Preload::of(&self.folder)
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Starts the member's process. `command` runs the program on the member's host.
    pub fn start(&mut self, mut command: Command) -> Result<()> {
        command.args(&self.arguments);
        command.envs(self.environment.iter().cloned());
        self.process = Some(Process::start_quietly(command.as_std_mut(), &self.log())?);
        Ok(())
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Sends a signal to the member's process. Does nothing if the process has exited, or was killed by another fault.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process.iter().try_for_each(|one| one.send(signal))
    }

    /// Limits the memory that the member's process takes from now on. Does nothing if the process has exited.
    pub fn cap_memory(&mut self, bytes: u64) -> Result<()> {
        if self.runs()? {
            self.memory_cap = self.process.as_ref().map(|process| MemoryCap::on(process, bytes)).transpose()?;
        }
        Ok(())
    }

    pub fn lift_memory_cap(&mut self) -> Result<()> {
        if self.memory_cap.take().is_some() && !self.runs()? {
            println!("        {} has ended under its cap on memory", self.name);
        }
        Ok(())
    }

    /// Returns whether the member's process was started and has not exited.
    pub fn runs(&mut self) -> Result<bool> {
        match &mut self.process {
            Some(process) => Ok(process.ended()?.is_none()),
            None => Ok(false),
        }
    }

    /// Kills the member's process with SIGKILL.
    pub async fn kill(&mut self) -> Result<()> {
        if let Some(process) = self.process.take() {
            process.kill_async().await?;
        }
        testbed::forget_crashes(&self.data());
        Ok(())
    }

    /// Stops the member as a service manager does: with SIGTERM, and with SIGKILL after `limit`.
    pub async fn stop(&mut self, limit: Duration) -> Result<()> {
        match self.process.take() {
            Some(process) => process.stop_async(limit).await,
            None => Ok(()),
        }
    }

    /// Waits until the member's process exits by itself.
    pub async fn ended(&mut self) -> Result<()> {
        match self.process.take() {
            Some(mut process) => process.wait_async().await,
            None => Ok(()),
        }
    }
}
