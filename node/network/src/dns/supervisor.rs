//! The agent's side of the cluster DNS: keeps one process serving, feeds it, probes it, and replaces it without a gap.
//!
//! All processes read from the same two sockets, which the agent holds too: a query that comes between two of them waits there.
//! It must not know how names are resolved.

use std::net::SocketAddr;
use std::time::Duration;

use health::Check;
use hickory_proto::rr::Name;
use node_io::Process;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::feed::{Feed, READY};
use super::probe::{ProbeError, probe};
use super::socket::Sockets;
use super::{DnsConfig, DnsError, process, zone};
use crate::services::{ServiceCache, Snapshot};

const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// How long a new process may take to read all records.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time between the starts of two processes.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two updates: each looks at all Services.
const FEED_INTERVAL: Duration = Duration::from_millis(20);

/// Why a process no longer serves.
#[derive(Debug, thiserror::Error)]
enum ProcessError {
    #[error("cannot start the DNS process: {0}")]
    Spawn(#[from] std::io::Error),
    #[error("the DNS process was not ready within {START_TIMEOUT:?}")]
    NotReady,
    #[error("the DNS process has ended{0}")]
    Exited(String),
    #[error(transparent)]
    Probe(ProbeError),
}

/// Holds the sockets of the cluster DNS.
pub(crate) struct Supervisor {
    config: DnsConfig,
    zone: Name,
    sockets: Sockets,
    /// Where the UDP socket is bound.
    address: SocketAddr,
    /// Whether a process of a former agent serves the sockets.
    inherited: bool,
}

impl Supervisor {
    /// Takes the sockets of the process that a former agent left, or opens them. The address may become this node's later.
    pub(crate) async fn open(config: DnsConfig) -> Result<Supervisor, DnsError> {
        let zone = zone(&config.cluster_domain)?;
        let former = process::find(&config.agent_dir);
        let taken = former.iter().find_map(|p| process::sockets_of(p, &config));
        let inherited = taken.is_some();
        let sockets = match taken {
            Some(sockets) => sockets,
            None => {
                process::end(former).await;
                Sockets::bind(config.listen)?
            }
        };
        Ok(Supervisor {
            address: sockets.udp.local_addr().map_err(DnsError::Start)?,
            config,
            zone,
            sockets,
            inherited,
        })
    }

    /// The ports for UDP and TCP. Where another program has the usual one, they are others.
    pub(crate) fn ports(&self) -> std::io::Result<(u16, u16)> {
        self.sockets.ports()
    }

    /// Runs for ever; the process stays when this is dropped. `saved` gives the Services of the checkpoint.
    pub(crate) async fn run(
        &self,
        services: &ServiceCache,
        saved: impl Fn() -> Option<Snapshot>,
        check: &Check,
    ) {
        if self.inherited {
            // What that process knows may be newer than the checkpoint.
            let mut progress = services.progress();
            tokio::select! {
                _ = progress.wait_for(|progress| progress.synced()) => {}
                silent = self.probe(check) => check.fail(silent),
            }
        }
        loop {
            let begun = Instant::now();
            let first = match services.synced() {
                true => Some(services.state().snapshot()),
                false => saved(),
            };
            let Err(ended) = self.replace(first, services, check).await;
            check.fail(ended);
            sleep_until(begun + MIN_INTERVAL).await;
        }
    }

    /// Starts a process, ends all others once it is ready, and returns when it no longer serves.
    async fn replace(
        &self,
        first: Option<Snapshot>,
        services: &ServiceCache,
        check: &Check,
    ) -> Result<std::convert::Infallible, ProcessError> {
        let former = process::find(&self.config.agent_dir);
        let (mut child, connection) = process::spawn(&self.config, &self.sockets)?;
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let new = Process::of(pid.ok_or(ProcessError::Exited(String::new()))?)?;
        let (from, to) = connection.into_split();
        let mut log = Log::new(from);
        let watch = async {
            match timeout(START_TIMEOUT, log.read()).await {
                Ok(Ok(())) => {}
                Ok(Err(ended)) => return ended,
                Err(_) => return ProcessError::NotReady,
            }
            tracing::info!(address = %self.address, pid = new.pid(), "cluster DNS is ready");
            tokio::spawn(process::end(former));
            tokio::select! {
                Err(ended) = log.read() => ended,
                silent = self.probe(check) => ProcessError::Probe(silent),
            }
        };
        let ended = tokio::select! {
            ended = watch => ended,
            never = feed(to, first, services) => match never {},
        };
        new.signal(Signal::KILL);
        // A child has to be waited for, or it stays behind as a zombie.
        tokio::spawn(async move { child.wait().await });
        Err(ended)
    }

    /// Reports each probe, and returns when the process is silent.
    async fn probe(&self, check: &Check) -> ProbeError {
        // At a first start the address comes a moment later.
        let begun = Instant::now();
        loop {
            match probe(self.address, &self.zone).await {
                Ok(()) => check.pass(),
                Err(silent @ ProbeError::Silent(_)) => return silent,
                Err(_) if begun.elapsed() < 2 * PROBE_PERIOD => {}
                Err(error) => check.fail_with_fix(
                    error,
                    "see the check pod-network, and whether the Node has a podCIDR",
                ),
            }
            sleep(PROBE_PERIOD).await;
        }
    }
}

/// Sends `first`, then every change. A process that takes nothing more is noticed by others.
async fn feed(
    to: OwnedWriteHalf,
    first: Option<Snapshot>,
    services: &ServiceCache,
) -> std::convert::Infallible {
    let (mut feed, mut progress) = (Feed::new(to), services.progress());
    progress.mark_changed();
    let mut sent = feed.send(first).await;
    while sent.is_ok() && progress.changed().await.is_ok() {
        if services.synced() {
            let now = services.state().snapshot();
            sent = feed.send(Some(now)).await;
            sleep(FEED_INTERVAL).await;
        }
    }
    std::future::pending().await
}

/// What a process says.
struct Log {
    lines: tokio::io::Lines<BufReader<OwnedReadHalf>>,
    last_words: String,
}

impl Log {
    fn new(from: OwnedReadHalf) -> Log {
        Log {
            lines: BufReader::new(from).lines(),
            last_words: String::new(),
        }
    }

    /// Passes lines on to the agent's log, until the process says that it is ready, or ends.
    async fn read(&mut self) -> Result<(), ProcessError> {
        while let Ok(Some(line)) = self.lines.next_line().await {
            match line.trim().split_once(' ') {
                _ if line == READY => return Ok(()),
                Some(("TRACE" | "DEBUG", text)) => tracing::debug!("DNS process: {text}"),
                _ => {
                    tracing::warn!("DNS process: {}", line.trim());
                    self.last_words = format!(": {}", line.trim());
                }
            }
        }
        Err(ProcessError::Exited(std::mem::take(&mut self.last_words)))
    }
}
