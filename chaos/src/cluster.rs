//! The cluster under test: it runs the store's members as real processes, and sends requests to them.
//!
//! The crate `testbed` provides the hosts, processes and faults. This module knows flags, addresses and etcd's API, but must not depend on
//! the tests that use it.

mod agents;
mod api;
mod capped;
mod format;
mod masters;
mod member;
mod neighbour;
mod network;
mod restore;
mod stores;
mod witness;

pub use agents::is_ready;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bench::{Client, Kubeconfig};
use clap::ValueEnum;
use testbed::Delays;
use tokio::time::{Instant, sleep, timeout};

pub use api::Api;
pub use masters::{API_PORT, leader};
pub use member::Member;
pub use neighbour::NEIGHBOUR_MAC;
pub use network::Network;
pub use stores::PEER_PORT;

const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// The timeout of one request to one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for a member's first start, which allows for a busy machine.
const START_LIMIT: Duration = Duration::from_secs(60);
/// A member's timeout for starting is extended by this many network round trips, so that a distant member has time to join, receive the
/// Raft log and start.
const START_ROUND_TRIPS: u32 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a member whose process has exited by itself is restarted.
const RESTART_AFTER: Duration = Duration::from_secs(1);

/// The components that a cluster under test runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Level {
    /// Only standalone store members, which serve etcd's API.
    Store,
    /// The test cluster has only masters. Each runs a store member, an API server, a scheduler and controllers.
    Cluster,
    /// Masters, and separate nodes that run real containers. The containers are test databases with volumes.
    Nodes,
    /// Masters and nodes, on which the manual's operating procedures are performed instead of faults. This needs root.
    Operations,
}

/// The configuration with which a cluster under test is started.
#[derive(Clone, Debug)]
pub struct Setting {
    pub level: Level,
    pub program: PathBuf,
    /// The binary that each member is upgraded to at its first rolling restart.
    pub upgrade_to: Option<PathBuf>,
    pub members: usize,
    /// Whether the last member is a witness.
    pub witness: bool,
    /// The number of agents, which run real containers and need root.
    pub agents: usize,
    pub folder: PathBuf,
    /// Whether to use loopback even if network namespaces are available.
    pub loopback: bool,
    /// The round-trip time between any two members.
    pub round_trip: Duration,
    /// The library that delays fsync.
    pub slow_fsync: Option<PathBuf>,
    /// The path of the preloaded library that skews a member's clock.
    pub clock_offset: Option<PathBuf>,
    /// The size of a separate file system for each member's data, so that a fault can fill it.
    pub disk_bytes: Option<u64>,
    /// Further environment variables of the members.
    pub environment: Vec<(String, String)>,
}

impl Setting {
    /// Returns the configuration of a test cluster that has only store members, runs on loopback and injects no faults.
    pub fn store_on_loopback(program: PathBuf, members: usize, folder: &Path) -> Result<Self> {
        Ok(Self {
            witness: false,
            level: Level::Store,
            program,
            upgrade_to: None,
            members,
            agents: 0,
            folder: std::path::absolute(folder)?,
            loopback: true,
            round_trip: Duration::ZERO,
            slow_fsync: None,
            clock_offset: None,
            disk_bytes: None,
            environment: Vec::new(),
        })
    }
}

pub struct Cluster {
    /// The cluster's members. This field comes first, so that they are stopped before the network is removed.
    pub members: Vec<Member>,
    pub agents: Vec<Member>,
    delays: Delays,
    pub network: Network,
    /// Whether the masters have a virtual IP address and a pool for load balancers.
    pub announces: bool,
    setting: Setting,
    /// The number of times that a removed store member was added again. It makes each new member's name unique.
    additions: usize,
    /// The admin credentials for the masters' API. The server address in it is replaced by that of the master to call.
    kubeconfig: Option<Kubeconfig>,
}

impl Cluster {
    /// Bootstraps a cluster in the folder that `setting` names. The folder's former content is removed.
    pub async fn start(setting: &Setting) -> Result<Self> {
        ensure!(
            !setting.witness || (setting.level, setting.members) == (Level::Cluster, 3),
            "--witness needs --level cluster and three members"
        );
        if setting.folder.exists() {
            std::fs::remove_dir_all(&setting.folder)?;
        }
        // Two more than there are servers: for the clients of Services, and for a capped node.
        let hosts = match setting.agents {
            0 => setting.members,
            agents => setting.members + agents + 2,
        };
        let network = Network::new(hosts, setting.loopback)?;
        let mut members = Vec::new();
        for number in 0..setting.members {
            let folder = std::path::absolute(setting.folder.join(format!("m{number}")))?;
            std::fs::create_dir_all(folder.join("data"))?;
            let mut member = Member::new(format!("m{number}"), folder);
            if let Some(bytes) = setting.disk_bytes {
                member.disk().mount_memory(bytes)?;
            }
            member.environment = setting.environment.clone();
            let (slow_fsync, clock) = (setting.slow_fsync.as_deref(), setting.clock_offset.as_deref());
            let preloaded = member.preload().environment(slow_fsync, clock)?;
            member.environment.extend(preloaded);
            members.push(member);
        }
        let mut cluster = Self {
            members,
            agents: Vec::new(),
            delays: Delays::default(),
            network,
            announces: false,
            setting: setting.clone(),
            additions: 0,
            kubeconfig: None,
        };
        cluster.set_round_trips(&[], Duration::ZERO)?;
        match setting.level {
            Level::Store => cluster.bootstrap_stores().await?,
            _ => cluster.bootstrap_masters().await?,
        }
        cluster.bootstrap_agents().await?;
        Ok(cluster)
    }

    pub fn level(&self) -> Level {
        self.setting.level
    }

    pub fn folder(&self) -> &Path {
        &self.setting.folder
    }

    pub fn address(&self, number: usize) -> Ipv4Addr {
        self.network.hosts[number].address
    }

    /// Sets the network round-trip time between members to the configured value, and adds `delay` for the `delayed` hosts. A delayed
    /// member is far from the other members, and a delayed node from all members and nodes. Traffic with clients is not delayed.
    pub fn set_round_trips(&mut self, delayed: &[usize], delay: Duration) -> Result<()> {
        let members = self.members.len();
        let hosts: Vec<_> = self.network.hosts[..members + self.agents.len()].iter().collect();
        self.delays.set(&hosts, |a, b| {
            let are_members = a.max(b) < members;
            let is_delayed = [a, b].iter().any(|end| delayed.contains(end) && (are_members || *end >= members));
            self.setting.round_trip * are_members.into() + delay * is_delayed.into()
        })
    }

    pub fn start_member(&mut self, number: usize) -> Result<()> {
        let program = self.program(&self.members[number]).to_owned();
        let command = self.network.command(number, &program);
        if self.level() == Level::Operations && !self.is_witness(number) {
            let (flag, member) = (self.backup_flag()?, &mut self.members[number]);
            // The older version does not know it.
            let is_newer = member.upgraded || self.setting.upgrade_to.is_none();
            member.arguments.retain(|argument| *argument != flag);
            member.arguments.extend(is_newer.then_some(flag));
        }
        self.members[number].start(command)
    }

    /// Starts every master and agent that does not run, as a service manager would.
    pub fn start_all(&mut self) -> Result<()> {
        for number in 0..self.members.len() {
            if !self.members[number].runs()? {
                self.start_member(number)?;
            }
        }
        for number in 0..self.agents.len() {
            if !self.agents[number].runs()? {
                self.start_agent(number)?;
            }
        }
        Ok(())
    }

    /// Restarts the member or agent on `host` with the newer or the older Xebec binary, and returns its name.
    pub async fn restart(&mut self, host: usize, newer: bool, limit: Duration) -> Result<String> {
        let member = self.members.iter_mut().chain(&mut self.agents).nth(host);
        let member = member.context("no such host")?;
        member.stop(STOP_LIMIT).await?;
        member.upgraded = newer;
        let name = member.name.clone();
        if let Some(agent) = host.checked_sub(self.members.len()) {
            let health = format!("/api/v1/nodes/{name}/proxy/healthz");
            self.start_agent(agent)?;
            testbed::until(limit, async || self.api(0)?.get(&health, REQUEST_TIMEOUT).await).await?;
        } else {
            self.start_member(host)?;
            self.await_response(host, limit).await?;
        }
        Ok(name)
    }

    /// Returns the binary that the member runs, or will run when it is started again.
    fn program(&self, member: &Member) -> &Path {
        match &self.setting.upgrade_to {
            Some(newer) if member.upgraded => newer,
            _ => &self.setting.program,
        }
    }

    /// Waits until the member `number` passes a readiness check that depends on the other members. Restarts the member if it exits.
    pub async fn await_response(&mut self, number: usize, limit: Duration) -> Result<()> {
        let deadline = Instant::now() + limit + self.setting.round_trip * START_ROUND_TRIPS;
        loop {
            if !self.members[number].runs()? {
                // As a service manager would. That it was needed is told.
                let member = &self.members[number];
                let said = tail(&member.log());
                let last = said.lines().last().unwrap_or_default();
                println!("        {} had ended: {last}", member.name);
                sleep(RESTART_AFTER).await;
                self.start_member(number)?;
            }
            let reply = match self.setting.level {
                _ if self.is_witness(number) => self.witness_responds(number).await,
                Level::Store => self.store_responds(number).await,
                _ => self.master_responds(number).await,
            };
            let Err(error) = reply else { return Ok(()) };
            let member = &mut self.members[number];
            let log = || tail(&member.log());
            let name = &member.name;
            ensure!(Instant::now() < deadline, "{name}: {error:#}\n{}", log());
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the member, wipes it and adds it again.
    pub async fn replace(&mut self, number: usize) -> Result<()> {
        match self.setting.level {
            Level::Store => self.replace_store(number).await,
            _ => self.replace_master(number).await,
        }
    }

    pub async fn wipe(&mut self, number: usize) -> Result<()> {
        // It may end by itself; nobody waits for that.
        self.members[number].kill().await?;
        let data = self.members[number].data();
        if data.exists() {
            std::fs::remove_dir_all(data)?;
        }
        Ok(())
    }

    /// Returns the index of a running member, other than `number`, that serves clients.
    fn another(&mut self, number: usize) -> Result<usize> {
        for at in self.serving() {
            if at != number && self.members[at].runs()? {
                return Ok(at);
            }
        }
        bail!("no other member runs")
    }

    /// Kills all processes of the cluster, and unmounts its test disks.
    pub async fn stop(mut self) -> Result<()> {
        for member in &mut self.members {
            member.kill().await?;
        }
        Ok(())
    }
}

/// How long a program may take to end on SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(20);

impl Drop for Cluster {
    fn drop(&mut self) {
        self.remove_agents();
        let members = self.members.iter();
        let members = members.filter(|_| self.setting.disk_bytes.is_some());
        let agents = self.agents.iter().filter(|_| self.level() == Level::Nodes);
        for member in members.chain(agents) {
            if let Err(error) = member.disk().unmount() {
                eprintln!("the disk of {} stays mounted: {error:#}", member.name);
            }
        }
    }
}

/// Makes one unary call of etcd's API at `url`, over a new connection and with a timeout.
pub async fn ask<A: prost::Message + Default>(url: &str, method: &str, request: &impl prost::Message) -> Result<A> {
    let reply = async {
        let client = connect(url).await?;
        client.unary(method, request).await
    };
    timeout(REQUEST_TIMEOUT, reply).await.with_context(|| format!("{method} at {url}"))?
}

pub async fn connect(url: &str) -> Result<Client> {
    timeout(CONNECT_LIMIT, Client::connect(url)).await.context("connecting")?
}

/// The number of log lines that a failure shows.
const SHOWN_LINES: usize = 20;

pub fn tail(log: &Path) -> String {
    testbed::tail(log, SHOWN_LINES)
}
