//! The stores that the benchmark compares. Each is either running already, or is started on loopback with empty data directories.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use testbed::Loopback;

use super::wire::Wire;
use crate::etcd_client::{Client, says_it_leads};

const START_LIMIT: Duration = Duration::from_secs(60);

/// The Raft role of a member in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    Leader,
    Follower,
}

/// One cluster under test.
pub struct Server {
    pub name: String,
    pub urls: Vec<String>,
    /// The IDs of the server's processes. The list is empty if the server runs elsewhere, and its CPU time is then unknown.
    pub pids: Vec<u32>,
    /// The member processes that the benchmark has started on this machine. There are none if the cluster was already running.
    cluster: Loopback,
}

/// A cluster that is already running, given on the command line as `NAME=URL[,URL…]`.
#[derive(Clone, Debug)]
pub struct Peer {
    pub name: String,
    urls: Vec<String>,
}

impl std::str::FromStr for Peer {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, urls) = text.split_once('=').context("NAME=URL is wanted")?;
        let urls = urls.split(',').map(str::to_owned).collect();
        Ok(Self { name: name.to_owned(), urls })
    }
}

impl Peer {
    /// Converts this already running cluster to a `Server` that the benchmark can measure. `pids` pairs cluster names with process IDs, and
    /// only those with this cluster's name are used.
    pub fn server(self, pids: &[(String, u32)]) -> Server {
        let mine = pids.iter().filter(|(name, _)| *name == self.name);
        Server {
            pids: mine.map(|(_, pid)| *pid).collect(),
            name: self.name,
            urls: self.urls,
            cluster: Loopback::default(),
        }
    }
}

/// A server that the benchmark starts, given as `NAME[=PROGRAM]`. In a store benchmark, a program whose file name begins with `xebec` is
/// run with the subcommand `store`.
#[derive(Clone, Debug)]
pub struct Start {
    pub name: String,
    pub program: PathBuf,
}

impl std::str::FromStr for Start {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, program) = text.split_once('=').unwrap_or((text, text));
        Ok(Self { name: name.to_owned(), program: program.into() })
    }
}

impl Start {
    /// Starts a cluster of `members` members, with their data below `folder`.
    pub async fn start(
        &self,
        folder: &Path,
        members: u16,
        extra: &[String],
        environment: &[(String, String)],
    ) -> Result<Server> {
        let cluster = Loopback::stores(&self.program, folder, &self.name, members, extra, environment)?;
        let members = || cluster.members.iter();
        let server = Server {
            name: self.name.clone(),
            urls: members().map(|one| one.address.clone()).collect(),
            pids: members().map(|one| one.process.pid()).collect(),
            cluster,
        };
        for url in &server.urls {
            let ready = Client::wait_ready(url, START_LIMIT).await;
            ready.with_context(|| format!("{}: see its log in {}", self.name, folder.display()))?;
        }
        Ok(server)
    }
}

impl Server {
    /// Reorders the members' URLs so that a member with this `role` (leader or follower) comes first. A write through a follower takes
    /// longer, so the first client must connect to the same role in every cluster that is compared.
    pub async fn begin_at(&mut self, role: Role) -> Result<()> {
        for number in 0..self.urls.len() {
            let client = Client::connect(&self.urls[number]).await?;
            if says_it_leads(&client.status().await?) == (role == Role::Leader) {
                self.urls.rotate_left(number);
                break;
            }
        }
        Ok(())
    }

    /// Opens `count` etcd client connections, spread over the members.
    pub async fn connect(&self, count: usize) -> Result<Vec<Client>> {
        if self.urls.is_empty() {
            bail!("{} has no URL", self.name);
        }
        let mut clients = Vec::new();
        for number in 0..count {
            clients.push(Client::connect(&self.urls[number % self.urls.len()]).await?);
        }
        Ok(clients)
    }

    /// Opens `count` connections for the load generator, spread over the members.
    pub async fn wires(&self, count: usize) -> Result<Vec<Wire>> {
        let mut wires = Vec::new();
        for number in 0..count {
            let url = &self.urls[number % self.urls.len()];
            let address = url.strip_prefix("http://");
            let address = address.with_context(|| format!("{url}: only http:// can be measured"))?;
            wires.push(Wire::connect(address.trim_end_matches('/')).await?);
        }
        Ok(wires)
    }

    /// Stops the member processes that the benchmark has started on this machine.
    pub async fn stop(self) -> Result<()> {
        self.cluster.stop().await
    }

    /// Bytes that the members' directories take on disk.
    pub fn disk(&self) -> u64 {
        let members = self.cluster.members.iter();
        members.map(|member| disk(&member.data_dir)).sum()
    }
}

fn disk(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(found) = std::fs::symlink_metadata(path) else {
        // Files come and go meanwhile.
        return 0;
    };
    if !found.is_dir() {
        return found.blocks() * 512;
    }
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.map(|entry| disk(&entry.path())).sum()
}
