//! A standby process that runs beside an agent which holds addresses of the load balancer pool. If the agent exits without parking these
//! addresses, the standby process parks them: it assigns them to their interfaces, so that the kernel responds for them.
//!
//! The process detects the agent's exit through its standard input. It listens for other nodes' advertisements from its start, so that no
//! address gets two holders. It does not park an address that has moved while the agent hung, and it gives up one that another node takes
//! later, for example during a partition of the link. It also broadcasts which addresses are parked, so that of two nodes without an agent
//! only one keeps an address. It exits when the parked addresses expire, or when the next agent or `xebec halt` kills it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::join;
use node_io::subprocess;
use tokio::process::Child;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::identity::id_of;
use super::packets::Sender;
use super::parked::{LIFETIME_SECONDS, Parked, assign, assigned, parked_checkpoint, record, unpark};
use super::socket::{PacketSocket, Received};
use super::{AnnounceError, packets};

/// The subcommand with which the agent starts its own binary as the standby process, with `--agent-dir`, `--node-name`, `--cluster` and
/// `--addresses`. A binary that runs an agent must dispatch it to [`stand_by`].
pub const COMMAND: &str = "pool-standby";
/// The first word of the standby process's command line.
const NAME: &str = "xebec-pool";
/// The delay before a standby process that has exited is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The interval at which the parked addresses are broadcast. An agent that starts hears them before its first probe.
const LIST_INTERVAL: Duration = Duration::from_millis(300);

/// The agent's handle to the standby process, which keeps the node's load balancer addresses reachable if the agent exits. When the handle
/// is dropped, that process acts as if the agent had exited.
pub(crate) struct Standby {
    agent_dir: PathBuf,
    node_name: String,
}

impl Standby {
    /// Creates the agent's handle to the standby process, which keeps the node's load balancer addresses reachable if the agent exits. It
    /// first kills the standby process of a previous agent.
    pub(crate) async fn new(agent_dir: &Path, node_name: &str) -> Standby {
        end(agent_dir).await;
        Standby { agent_dir: agent_dir.to_owned(), node_name: node_name.to_owned() }
    }

    /// Keeps a standby process running for the addresses in `held`. A new one is started if they or the cluster's UID change, or if the
    /// old one has exited.
    pub(super) async fn follow(
        self,
        mut held: watch::Receiver<Parked>,
        mut cluster_uid: watch::Receiver<Option<String>>,
    ) -> Infallible {
        loop {
            let addresses = held.borrow_and_update().clone();
            let id = |uid: &Option<String>| uid.as_deref().map_or(0, id_of);
            let cluster = id(&cluster_uid.borrow());
            let started = (!addresses.is_empty()).then(|| self.spawn(cluster, &addresses)).transpose();
            let mut process = started.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to start {NAME}; load balancer addresses will move if the agent crashes");
                None
            });
            // `Child::wait` would close it, which tells the process that the agent has exited.
            let _stdin = process.as_mut().and_then(|process| process.stdin.take());
            let exited = async {
                process.as_mut()?.wait().await.ok()?;
                sleep(RESTART_DELAY).await;
                Some(())
            };
            tokio::select! {
                Ok(()) = held.changed() => {}
                Ok(()) = cluster_uid.wait_for(|uid| id(uid) != cluster).map_ok(drop) => {}
                Some(()) = exited => {}
                else => pending().await,
            }
            if let Some(former) = &mut process {
                // It may have ended already.
                let _ = former.start_kill();
            }
        }
    }

    fn spawn(&self, cluster: u64, addresses: &Parked) -> io::Result<Child> {
        let addresses = serde_json::to_string(addresses)?;
        subprocess::command(NAME, COMMAND, &self.agent_dir)?
            .arg(format!("--node-name={}", self.node_name))
            .arg(format!("--cluster={cluster}"))
            .arg(format!("--addresses={addresses}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
    }
}

/// Kills the standby process that belongs to the agent with the directory `agent_dir`. The pool addresses that the process has assigned to
/// interfaces stay assigned.
pub(crate) async fn end(agent_dir: &Path) {
    subprocess::kill(NAME, agent_dir).await;
}

/// Runs the standby process, which keeps this node's load balancer pool addresses reachable if the agent exits. `addresses` is the JSON
/// list of these addresses that the agent has passed as an argument. `cluster` is the id of the node's cluster, or 0.
///
/// # Errors
///
/// Fails if the addresses are malformed, or the kernel refuses a socket. The addresses then move to other nodes.
pub fn stand_by(agent_dir: &Path, node_name: &str, cluster: u64, addresses: &str) -> Result<(), AnnounceError> {
    let addresses: Parked = serde_json::from_str(addresses).map_err(io::Error::from)?;
    let agent_exited = async { spawn_blocking(|| io::stdin().read_to_end(&mut Vec::new())).await?.map(drop) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(park_after(agent_exited, agent_dir, Sender { node: id_of(node_name), cluster }, addresses))?)
}

/// Parks those of `addresses` that no other node holds when the agent exits, and then gives up each that another node takes.
pub(super) async fn park_after(
    agent_exited: impl Future<Output = io::Result<()>>,
    agent_dir: &Path,
    own: Sender,
    addresses: Parked,
) -> io::Result<()> {
    let others = OtherNodes { advertisements: PacketSocket::open(packets::ELECTION)?, own };
    let (mut agent_exited, mut last_claimed) = (pin!(agent_exited), BTreeMap::new());
    loop {
        tokio::select! {
            exited = &mut agent_exited => break exited?,
            Ok(packet) = others.advertisements.receive() => {
                last_claimed.extend(others.claimed(&packet).intersection(&addresses).map(|address| (*address, Instant::now())));
            }
        }
    }
    // The other node may have parked the address itself, and then sends no advertisements.
    let lifetime = Duration::from_secs(LIFETIME_SECONDS.into());
    let mut unclaimed = addresses.clone();
    unclaimed.retain(|address| last_claimed.get(address).is_none_or(|heard| heard.elapsed() >= lifetime));
    let (parking, checkpoint) = (assign(&unclaimed).await, parked_checkpoint(agent_dir));
    // After a graceful stop, the agent has parked even the claimed addresses, so all of them are watched and recorded.
    let listening = timeout(lifetime, async {
        tokio::select! {
            yielded = others.yield_to(addresses.clone()) => yielded,
            never = others.list_parked(&addresses) => match never {},
        }
    });
    let (listened, ()) = join(listening, record(&addresses, &checkpoint)).await;
    parking.and(listened.unwrap_or(Ok(())))
}

/// The exchange of packets with the other nodes.
struct OtherNodes {
    advertisements: PacketSocket,
    /// This node. A switch in hairpin mode sends a node its own broadcasts.
    own: Sender,
}

impl OtherNodes {
    /// Returns the addresses that another node claims in `packet`.
    fn claimed(&self, packet: &Received) -> Parked {
        let advertisement =
            packets::parse_advertisement(&packet.payload).filter(|(sender, _)| sender.node != self.own.node);
        let held = advertisement.into_iter().flat_map(|(_, claims)| claims).filter(|claim| claim.penalty.is_some());
        held.map(|claim| (packet.link, claim.address)).collect()
    }

    /// Removes each of the `parked` addresses from its interface when another node claims it, or when a node whose cluster's id, or else
    /// whose own id, is higher has parked it too.
    async fn yield_to(&self, mut parked: Parked) -> io::Result<()> {
        let rank = |sender: Sender| (sender.cluster, sender.node);
        while !parked.is_empty() {
            let packet = self.advertisements.receive().await?;
            let listed = packets::parse_parked(&packet.payload).filter(|(sender, _)| rank(*sender) > rank(self.own));
            let listed = listed.into_iter().flat_map(|(_, addresses)| addresses).map(|address| (packet.link, address));
            for address in self.claimed(&packet).into_iter().chain(listed) {
                if parked.remove(&address) {
                    unpark(address).await;
                }
            }
        }
        Ok(())
    }

    /// Keeps telling the other nodes which of `addresses` are parked here. It asks the kernel each time, because another node must not give
    /// up an address that this one does not have.
    async fn list_parked(&self, addresses: &Parked) -> Infallible {
        loop {
            let mut by_link = BTreeMap::<u32, Vec<IpAddr>>::new();
            for (link, address) in assigned(addresses).await {
                by_link.entry(link).or_default().push(address);
            }
            for (link, addresses) in by_link {
                packets::parked(self.own, &addresses).for_each(|packet| self.advertisements.send(link, &packet));
            }
            sleep(LIST_INTERVAL).await;
        }
    }
}
