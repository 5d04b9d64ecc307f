//! One member of the store as a process: started, stopped by signal, started again, wiped.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use testbed::{Disk, Preload, Process};
use tokio::process::Command;

/// What a member is started with.
pub struct Member {
    /// Its name, new each time that it is added again.
    pub name: String,
    /// Data, log and what faults leave for it are here.
    pub folder: PathBuf,
    /// What its program is told.
    pub arguments: Vec<String>,
    /// What it may be told by environment.
    pub environment: Vec<(String, String)>,
    /// It runs the newer program, if there is one.
    pub upgraded: bool,
    process: Option<Process>,
}

impl Member {
    pub fn new(name: String, folder: PathBuf) -> Self {
        Self {
            name,
            folder,
            arguments: Vec::new(),
            environment: Vec::new(),
            upgraded: false,
            process: None,
        }
    }

    pub fn data(&self) -> PathBuf {
        self.folder.join("data").join(&self.name)
    }

    /// The disk of its data, which is mounted only where a fault needs it.
    pub fn disk(&self) -> Disk {
        Disk::of(&self.folder)
    }

    /// The controls of its fsync and its clock.
    pub fn preload(&self) -> Preload {
        Preload::of(&self.folder)
    }

    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// `command` runs the program where the member belongs.
    pub fn start(&mut self, mut command: Command) -> Result<()> {
        command.args(&self.arguments);
        command.envs(self.environment.iter().cloned());
        self.process = Some(Process::start_quietly(command.as_std_mut(), &self.log())?);
        Ok(())
    }

    /// Does nothing if it has ended, or was killed by another fault.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.process.iter().try_for_each(|one| one.send(signal))
    }

    /// Whether it was started and has not ended since.
    pub fn runs(&mut self) -> Result<bool> {
        match &mut self.process {
            Some(process) => Ok(process.ended()?.is_none()),
            None => Ok(false),
        }
    }

    /// kill -9.
    pub async fn kill(&mut self) -> Result<()> {
        match self.process.take() {
            Some(process) => process.kill_async().await,
            None => Ok(()),
        }
    }

    /// As a service manager stops it: SIGTERM, and SIGKILL after `limit`.
    pub async fn stop(&mut self, limit: Duration) -> Result<()> {
        match self.process.take() {
            Some(process) => process.stop_async(limit).await,
            None => Ok(()),
        }
    }

    /// Waits until it ends by itself.
    pub async fn ended(&mut self) -> Result<()> {
        match self.process.take() {
            Some(mut process) => process.wait_async().await,
            None => Ok(()),
        }
    }
}
