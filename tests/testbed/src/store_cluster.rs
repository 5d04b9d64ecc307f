//! A cluster of store processes, started with etcd's own flags and accessed with etcd's own client.
//!
//! This module knows how they are started and queried, not what is tested.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testbed_core::free_port;

use crate::command::run;
use crate::etcd::{Etcdctl, Program};
use crate::flags::{store, store_peer};
use crate::process::Process;
use crate::wait::eventually;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// One member of a test cluster of stores, which may be down.
pub struct StoreMember {
    pub name: String,
    pub client: String,
    pub peer: String,
    pub flags: Vec<String>,
    pub process: Option<Process>,
}

/// A test cluster of store processes, which are stopped and cleaned up on drop.
pub struct StoreCluster {
    pub program: Program,
    /// The cluster's members. They are dropped before their directory.
    pub members: Vec<StoreMember>,
    directory: tempfile::TempDir,
}

impl StoreCluster {
    /// Creates a cluster of three members with etcd's usual flags and the additional `flags`.
    pub fn bootstrap(flags: &[&str]) -> Result<Self> {
        Self::bootstrap_with(Program::Xebec, flags)
    }

    /// Creates a cluster of three members of the given `program`, with the additional `flags`.
    pub fn bootstrap_with(program: Program, flags: &[&str]) -> Result<Self> {
        let mut cluster = Self { program, directory: tempfile::tempdir()?, members: Vec::new() };
        for at in 0..3 {
            let flags = flags.iter().map(|flag| (*flag).to_owned());
            cluster.add(&format!("m{at}"), flags.collect())?;
        }
        let named = cluster.members.iter();
        let initial: Vec<String> = named.map(|member| format!("{}={}", member.name, member.peer)).collect();
        let flag = format!("--initial-cluster={}", initial.join(","));
        for at in 0..3 {
            cluster.members[at].flags.push(flag.clone());
            cluster.start(at)?;
        }
        cluster.await_response(&[0, 1, 2])?;
        Ok(cluster)
    }

    pub fn add(&mut self, name: &str, flags: Vec<String>) -> Result<usize> {
        let url = || Ok::<_, anyhow::Error>(format!("http://127.0.0.1:{}", free_port()?));
        self.members.push(StoreMember { name: name.to_owned(), client: url()?, peer: url()?, flags, process: None });
        Ok(self.members.len() - 1)
    }

    pub fn start(&mut self, at: usize) -> Result<()> {
        self.start_with(at, self.program.command()?)
    }

    /// Starts the member at index `at` with `command` instead of the default program. The member's flags are appended to the command.
    pub fn start_with(&mut self, at: usize, mut command: Command) -> Result<()> {
        let data = self.data(at);
        let member = &mut self.members[at];
        let log = self.directory.path().join(format!("{}.log", member.name));
        command
            .args(["--name", &member.name])
            .args(store(&data, &member.client))
            .args(store_peer(&member.peer))
            .args(&member.flags);
        member.process = Some(Process::start(&mut command, &log)?);
        Ok(())
    }

    pub fn kill(&mut self, at: usize) -> Result<()> {
        let process = self.members[at].process.take();
        process.context("it runs")?.kill()
    }

    /// The port at which a member serves clients.
    pub fn port(&self, at: usize) -> u16 {
        let (_, port) = self.members[at].client.rsplit_once(':').unwrap_or_default();
        port.parse().expect("a URL of ours ends with a port")
    }

    /// Returns the cluster's temporary directory, in which a test may also put its own files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn data(&self, at: usize) -> PathBuf {
        self.directory.path().join(&self.members[at].name)
    }

    /// Returns etcdctl 3.4 and 3.5, both with these members as endpoints.
    pub fn ctls(&self, members: &[usize]) -> Result<Vec<Etcdctl>> {
        Etcdctl::at_each(&self.endpoints(members))
    }

    pub fn endpoints(&self, members: &[usize]) -> String {
        let urls: Vec<&str> = members.iter().map(|at| self.members[*at].client.as_str()).collect();
        urls.join(",")
    }

    pub fn etcdctl(&self, members: &[usize], arguments: &str) -> Result<String> {
        let mut command = Command::new(crate::etcd_3_4("etcdctl")?);
        command
            .env("ETCDCTL_API", "3")
            .env("ETCDCTL_ENDPOINTS", self.endpoints(members))
            .arg("--command-timeout=20s")
            .args(arguments.split_whitespace());
        run(&mut command, "")?.ok().with_context(|| format!("etcdctl {arguments}"))
    }

    /// Waits until the members serve clients. A new member may answer once before it learns that it is still a learner, and then rejects
    /// requests until it is promoted.
    pub fn await_response(&self, members: &[usize]) -> Result<()> {
        for at in members {
            eventually("the member answers", WAIT_TIMEOUT, || {
                self.etcdctl(&[*at], "get ready")?;
                let status = self.etcdctl(&[*at], "endpoint status -w json")?;
                ensure!(!status.contains(r#""isLearner":true"#), "{status}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Runs `etcdctl member list` against the member with index `at`. Returns each listed member's name, and the text that says whether it
    /// is a learner.
    pub fn list(&self, at: usize) -> Result<BTreeSet<(String, String)>> {
        let printed = self.etcdctl(&[at], "member list")?;
        let fields = |line: &str| -> Vec<String> { line.split(", ").map(str::to_owned).collect() };
        let row = |line: &str| {
            let fields = fields(line);
            (fields.get(2).cloned().unwrap_or_default(), fields.last().cloned().unwrap_or_default())
        };
        Ok(printed.lines().map(row).collect())
    }

    pub fn id(&self, at: usize) -> Result<String> {
        let printed = self.etcdctl(&[at], "member list")?;
        let own = printed.lines().find(|line| line.contains(&self.members[at].peer));
        let id = own.and_then(|line| line.split(',').next());
        Ok(id.context("the member is listed")?.to_owned())
    }

    /// Returns the index of the leader among `members`.
    pub fn leader(&self, members: &[usize]) -> Result<usize> {
        for at in members {
            // 3.4's columns: endpoint, id, version, size, is leader, …
            let status = self.etcdctl(&[*at], "endpoint status")?;
            if status.split(", ").nth(4) == Some("true") {
                return Ok(*at);
            }
        }
        anyhow::bail!("nobody leads")
    }

    pub fn check_hashes(&self, members: &[usize]) -> Result<()> {
        // A read on each makes it catch up first.
        self.await_response(members)?;
        let printed = self.etcdctl(members, "endpoint hashkv")?;
        let hashes: BTreeSet<_> =
            printed.lines().map(|line| line.rsplit(", ").next().unwrap_or_default().to_owned()).collect();
        ensure!(hashes.len() == 1, "the members differ: {printed}");
        Ok(())
    }
}
