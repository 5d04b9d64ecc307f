//! A standby process that runs beside an agent which holds addresses of the load balancer pool. If the agent exits without parking these
//! addresses, the standby process parks them: it assigns them to their interfaces, so that the kernel responds for them.
//!
//! The process detects the agent's exit through its standard input. It then listens for other nodes' advertisements and gives up any
//! address that another node has taken, for example during a partition of the link, so that no address has two holders. It exits when the
//! parked addresses expire, or when the next agent or `xebec halt` kills it.

use std::convert::Infallible;
use std::future::pending;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use node_io::subprocess;
use tokio::process::Child;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::AnnounceError;
use super::packets;
use super::parked::{LIFETIME_SECONDS, Parked, park, parked_checkpoint, unpark};
use super::socket::PacketSocket;

/// The subcommand with which the agent starts its own binary as the standby process, with `--agent-dir` and `--addresses`. A binary that
/// runs an agent must dispatch it to [`stand_by`].
pub const COMMAND: &str = "pool-standby";
/// The first word of the standby process's command line.
const NAME: &str = "xebec-pool";
/// The delay before a standby process that has exited is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The agent's handle to the standby process, which keeps the node's load balancer addresses reachable if the agent exits. When the handle
/// is dropped, that process acts as if the agent had exited.
pub(crate) struct Standby {
    agent_dir: PathBuf,
}

impl Standby {
    /// Creates the agent's handle to the standby process, which keeps the node's load balancer addresses reachable if the agent exits. It
    /// first kills the standby process of a previous agent.
    pub(crate) async fn new(agent_dir: &Path) -> Standby {
        end(agent_dir).await;
        Standby { agent_dir: agent_dir.to_owned() }
    }

    /// Keeps a standby process running for the addresses in `held`. A new one is started if they change, or if the old one has exited.
    pub(super) async fn follow(self, mut held: watch::Receiver<Parked>) -> Infallible {
        loop {
            let addresses = held.borrow_and_update().clone();
            let started = (!addresses.is_empty()).then(|| self.spawn(&addresses)).transpose();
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
                Some(()) = exited => {}
                else => pending().await,
            }
            if let Some(former) = &mut process {
                // It may have ended already.
                let _ = former.start_kill();
            }
        }
    }

    fn spawn(&self, addresses: &Parked) -> io::Result<Child> {
        let addresses = serde_json::to_string(addresses)?;
        subprocess::command(NAME, COMMAND, &self.agent_dir)?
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
/// list of these addresses that the agent has passed as an argument.
///
/// # Errors
///
/// Fails if the addresses are malformed, or the kernel refuses a socket. The addresses then move to other nodes.
pub fn stand_by(agent_dir: &Path, addresses: &str) -> Result<(), AnnounceError> {
    let addresses: Parked = serde_json::from_str(addresses).map_err(io::Error::from)?;
    io::stdin().read_to_end(&mut Vec::new())?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let advertisements = PacketSocket::open(packets::ELECTION)?;
        park(&addresses, &parked_checkpoint(agent_dir)).await;
        let lifetime = Duration::from_secs(LIFETIME_SECONDS.into());
        let listening = timeout(lifetime, yield_to_other_nodes(addresses, &advertisements));
        Ok(listening.await.unwrap_or(Ok(()))?)
    })
}

async fn yield_to_other_nodes(mut parked: Parked, advertisements: &PacketSocket) -> io::Result<()> {
    while !parked.is_empty() {
        let packet = advertisements.receive().await?;
        let claims = packets::parse_advertisement(&packet.payload).map(|(_, claims)| claims).unwrap_or_default();
        for claim in claims.iter().filter(|claim| claim.penalty.is_some()) {
            if let Some(address) = parked.take(&(packet.link, claim.address)) {
                unpark(address).await;
            }
        }
    }
    Ok(())
}
