//! Runs stores with etcd's API as separate processes: real etcd 3.4 and 3.5, and `xebec store`.
//!
//! This module knows how each is found and started, not which requests are sent to it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use testbed_core::free_port;

use crate::command::{Output, run};
use crate::files::{binary, cache};
use crate::flags::{store, store_peer};
use crate::process::Process;
use crate::wait::eventually;

/// The release of etcd 3.5 that `scripts/setup-tests.sh` installs.
const ETCD_3_5: &str = "3.5.1";
/// How long to wait for a store's first start. It is long enough for a heavily loaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The program that serves etcd's API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Etcd34,
    Etcd35,
    Xebec,
}

impl Program {
    /// Returns the name by which tests and documents refer to this program.
    pub fn name(self) -> &'static str {
        match self {
            Program::Etcd34 => "3.4",
            Program::Etcd35 => "3.5",
            Program::Xebec => "xebec",
        }
    }

    /// Returns the command that starts this server, etcd or `xebec store`, with a log level that keeps it quiet.
    pub(crate) fn command(self) -> Result<Command> {
        let program = match self {
            Program::Etcd34 => etcd_3_4("etcd")?,
            Program::Etcd35 => etcd_3_5("etcd")?,
            // Another program under the same flags, to try a part of the store without the whole binary.
            Program::Xebec => {
                std::env::var_os("XEBEC_TEST_STORE").map_or_else(binary, |other| Ok(PathBuf::from(other)))?
            }
        };
        let mut command = Command::new(program);
        match self {
            Program::Xebec => command.args(["store", "--log-level=warn"]),
            _ => command.arg("--log-level=error"),
        };
        Ok(command)
    }
}

/// Returns the path of a program of etcd 3.4: `etcd` or `etcdctl`.
pub fn etcd_3_4(program: &str) -> Result<PathBuf> {
    installed_etcd("3.4", program)
}

/// Returns the path of a program of etcd 3.5: `etcd` or `etcdctl`.
pub fn etcd_3_5(program: &str) -> Result<PathBuf> {
    installed_etcd(ETCD_3_5, program)
}

fn installed_etcd(version: &str, program: &str) -> Result<PathBuf> {
    let cache = cache().context("neither XDG_CACHE_HOME nor HOME is set")?;
    let path = cache.join(format!("etcd-{version}/{program}"));
    anyhow::ensure!(path.is_file(), "{} is missing: run scripts/setup-tests.sh", path.display());
    Ok(path)
}

/// An etcdctl that talks to one store.
pub struct Etcdctl {
    program: PathBuf,
    endpoint: String,
}

impl Etcdctl {
    /// Returns Debian's etcdctl 3.4 and the installed etcdctl 3.5. Both use the store's URL as their endpoint, in the form in which users
    /// type it.
    pub fn all(store: &StoreProcess) -> Result<Vec<Self>> {
        Self::at_each(&format!("http://127.0.0.1:{}", store.port()))
    }

    /// Returns etcdctl 3.4 and 3.5, both with the given endpoints.
    pub fn at_each(endpoints: &str) -> Result<Vec<Self>> {
        let programs = [etcd_3_4("etcdctl")?, etcd_3_5("etcdctl")?];
        let ctl = |program| Self { program, endpoint: endpoints.to_owned() };
        Ok(programs.map(ctl).into())
    }

    /// Returns the same etcdctl program for another endpoint.
    pub fn at(&self, endpoint: impl Into<String>) -> Self {
        Self { program: self.program.clone(), endpoint: endpoint.into() }
    }

    /// Returns an etcdctl command with these space-separated arguments.
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoint]).args(arguments.split_whitespace());
        command
    }

    pub fn run(&self, arguments: &str, input: &str) -> Result<Output> {
        run(&mut self.command(arguments), input)
    }

    /// Runs etcdctl, which must succeed, and returns its output.
    pub fn ok(&self, arguments: &str) -> Result<String> {
        let printed = self.run(arguments, "")?.ok();
        printed.with_context(|| format!("{} {arguments}", self.program.display()))
    }

    /// Runs etcdctl with `input`, and compares its output with `expect`.
    pub fn check(&self, arguments: &str, input: &str, expect: &str) -> Result<()> {
        let printed = self.run(arguments, input)?.ok();
        let printed = printed.with_context(|| format!("{} {arguments}", self.program.display()))?;
        anyhow::ensure!(printed == expect, "etcdctl {arguments}: {printed:?}, not {expect:?}");
        Ok(())
    }

    /// Runs etcdctl, which must fail with an error that contains `expect`.
    pub fn fail(&self, arguments: &str, expect: &str) -> Result<()> {
        let output = self.run(arguments, "")?;
        anyhow::ensure!(!output.success, "etcdctl {arguments} did not fail");
        let printed = output.stderr;
        anyhow::ensure!(printed.contains(expect), "etcdctl {arguments}: {printed}");
        Ok(())
    }
}

/// One store with one member, on a free port, in a directory of its own; stopped and cleaned when dropped.
pub struct StoreProcess {
    /// The store's process, which is `None` only during a restart. It is dropped before its directory.
    process: Option<Process>,
    directory: tempfile::TempDir,
    program: Program,
    flags: Vec<String>,
    port: u16,
    /// The processes of the other members of the store's cluster.
    others: Vec<Process>,
}

impl StoreProcess {
    /// Starts a store with additional flags, and waits until it accepts connections.
    pub fn start(program: Program, flags: &[&str]) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("xebec-store-").tempdir()?;
        let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        // A port of its own for peers, who will never come.
        let (port, peer) = (free_port()?, format!("http://127.0.0.1:{}", free_port()?));
        flags.extend(store_peer(&peer));
        flags.push(format!("--initial-cluster=default={peer}"));
        let process = Some(spawn(program, directory.path(), port, &flags)?);
        let store = Self { directory, program, flags, port, process, others: Vec::new() };
        store.wait_ready()?;
        Ok(store)
    }

    /// Starts a store as one of three members, and makes another member the leader.
    pub fn start_follower(program: Program, flags: &[&str]) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("xebec-store-").tempdir()?;
        let names = ["default", "second", "third"];
        let mut members = Vec::new();
        for name in names {
            members.push((name, free_port()?, format!("http://127.0.0.1:{}", free_port()?)));
        }
        let listed = members.iter().map(|(name, _, peer)| format!("{name}={peer}"));
        let initial = format!("--initial-cluster={}", listed.collect::<Vec<_>>().join(","));
        let (mut processes, mut own) = (Vec::new(), Vec::new());
        for (name, port, peer) in &members {
            let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
            flags.push(format!("--name={name}"));
            flags.extend(store_peer(peer));
            flags.push(initial.clone());
            let folder = if processes.is_empty() { directory.path().to_owned() } else { directory.path().join(name) };
            std::fs::create_dir_all(&folder)?;
            processes.push(spawn(program, &folder, *port, &flags)?);
            if own.is_empty() {
                own = flags;
            }
        }
        let others = processes.split_off(1);
        let store = Self { directory, program, flags: own, port: members[0].1, process: processes.pop(), others };
        store.wait_ready()?;
        store.let_another_lead()?;
        Ok(store)
    }

    fn let_another_lead(&self) -> Result<()> {
        let ctl = Etcdctl::all(self)?.swap_remove(0);
        eventually("another member leads", START_TIMEOUT, || {
            let status = ctl.ok("endpoint status")?;
            if status.split(", ").nth(4) == Some("true") {
                let listed = ctl.ok("member list")?;
                let other = listed.lines().find(|line| line.contains("second"));
                let id = other.and_then(|line| line.split(',').next());
                ctl.ok(&format!("move-leader {}", id.context("it is listed")?))?;
            }
            // Served by the leader's word.
            ctl.ok("get nothing")?;
            let status = ctl.ok("endpoint status")?;
            anyhow::ensure!(status.split(", ").nth(4) == Some("false"), "{status}");
            Ok(())
        })
    }

    /// Returns the number of other members in the store's cluster.
    pub fn others(&self) -> usize {
        self.others.len()
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Returns the store's temporary directory, in which a test may also put its own files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Kills the process as a power cut would, and starts it again on the same data.
    pub fn kill_and_restart(&mut self) -> Result<()> {
        self.process.take().context("not running")?.kill()?;
        self.revive()
    }

    /// Restarts the store's process if a request has crashed it.
    ///
    /// A crashing process closes its connections before its exit can be observed, so the log is also searched for a Go panic, which etcd
    /// prints before either happens.
    pub fn revive(&mut self) -> Result<()> {
        let panicked = self.log().contains("\ngoroutine ");
        if let Some(mut process) = self.process.take() {
            if !panicked && process.ended()?.is_none() {
                self.process = Some(process);
                return Ok(());
            }
            drop(process);
            if panicked {
                std::fs::remove_file(self.directory.path().join("log"))?;
            }
        }
        let directory = self.directory.path();
        self.process = Some(spawn(self.program, directory, self.port, &self.flags)?);
        self.wait_ready()
    }

    fn wait_ready(&self) -> Result<()> {
        eventually("the store takes connections", START_TIMEOUT, || {
            let connected = std::net::TcpStream::connect(("127.0.0.1", self.port));
            connected.map(drop).with_context(|| self.log())
        })
    }

    /// Returns the log of the store's process.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

fn spawn(program: Program, directory: &Path, port: u16, flags: &[String]) -> Result<Process> {
    let tls = flags.iter().any(|flag| flag.starts_with("--cert-file"));
    let scheme = if tls { "https" } else { "http" };
    let url = format!("{scheme}://127.0.0.1:{port}");
    let mut command = program.command()?;
    command.args(store(&directory.join("data"), &url)).args(flags);
    Process::start(&mut command, &directory.join("log"))
}
