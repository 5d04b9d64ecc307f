//! A process that outlives the command which started it. A file says how it was started, and how to recognise it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::host::command_in;
use crate::process::{spawn, tail};
use crate::processes::ProcessId;
use crate::wait::eventually;

const EXTENSION: &str = "process";
const STOP_TIMEOUT: Duration = Duration::from_secs(40);
/// The number of log lines that a failure shows.
const SHOWN_LINES: usize = 15;

/// The parameters with which a daemon process is started.
#[derive(Serialize, Deserialize)]
pub struct Launch {
    /// The network namespace in which the process runs; `None` for the caller's network.
    pub namespace: Option<PathBuf>,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub log: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Record {
    launch: Launch,
    pid: i32,
    /// The process's start time, which distinguishes it from a later process with the same id. `None` if it exited at once.
    start_time: Option<u64>,
}

impl Record {
    fn runs(&self) -> bool {
        self.start_time.is_some() && ProcessId(self.pid).start_time() == self.start_time
    }
}

/// A handle to a named daemon process, which may not have been started yet.
pub struct Daemon {
    directory: PathBuf,
    name: String,
}

impl Daemon {
    pub fn new(directory: &Path, name: &str) -> Self {
        Self { directory: directory.to_owned(), name: name.to_owned() }
    }

    /// Returns all daemons that were ever started in the directory.
    pub fn all(directory: &Path) -> Vec<Self> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let daemons = entries.filter_map(|entry| {
            let file = entry.file_name().into_string().ok()?;
            let (name, extension) = file.rsplit_once('.')?;
            (extension == EXTENSION).then(|| Self::new(directory, name))
        });
        daemons.collect()
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", self.name))
    }

    fn record(&self) -> Result<Record> {
        let (name, directory) = (&self.name, self.directory.display());
        let text = fs::read(self.file(EXTENSION));
        let text = text.with_context(|| format!("{directory} has no process {name}"))?;
        Ok(serde_json::from_slice(&text)?)
    }

    /// Returns whether the daemon was ever started.
    pub fn exists(&self) -> bool {
        self.file(EXTENSION).exists()
    }

    pub fn runs(&self) -> bool {
        self.record().is_ok_and(|record| record.runs())
    }

    /// Returns the end of the process's log.
    pub fn tail(&self) -> Result<String> {
        Ok(tail(&self.record()?.launch.log, SHOWN_LINES))
    }

    /// Starts the daemon with `setsid`, and records its command for later restarts. `only_now` may change the command for this start only.
    pub fn start(&self, launch: Launch, only_now: impl FnOnce(&mut Command)) -> Result<()> {
        let mut command = command_in(launch.namespace.as_deref(), "setsid");
        command.arg(&launch.program).args(&launch.arguments);
        only_now(&mut command);
        // Neither nsenter nor setsid forks here, so this is the program's id.
        let pid = i32::try_from(spawn(&mut command, &launch.log)?.id())?;
        let record = Record { launch, pid, start_time: ProcessId(pid).start_time() };
        fs::write(self.file(EXTENSION), serde_json::to_vec_pretty(&record)?)?;
        Ok(fs::write(self.file("pid"), format!("{pid}\n"))?)
    }

    /// Starts the daemon again with its recorded command, unless it is still running.
    pub fn start_again(&self) -> Result<()> {
        let record = self.record()?;
        if record.runs() {
            return Ok(());
        }
        self.start(record.launch, |_| {})
    }

    /// Sends the signal to the daemon, and waits until it has exited.
    pub fn stop(&self, signal: Signal) -> Result<()> {
        let record = self.record()?;
        if record.runs() {
            ProcessId(record.pid).signal(signal);
        }
        eventually(&format!("{} ends", self.name), STOP_TIMEOUT, || {
            ensure!(!record.runs(), "process {} still runs", record.pid);
            Ok(())
        })
    }

    /// Removes the daemon's record, pid file and log. A log in another folder is kept.
    pub fn remove_files(&self) {
        for extension in [EXTENSION, "pid", "log"] {
            let _ = fs::remove_file(self.file(extension));
        }
    }
}
