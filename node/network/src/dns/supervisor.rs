//! The agent's side of the cluster DNS. It keeps one DNS process running for each address, sends it its data, probes it, and replaces it
//! without losing queries.
//!
//! All processes of an address read from the same two sockets, which the agent holds open too. A query that arrives between the end of one
//! process and the start of the next waits in the socket. This module must not depend on how names are resolved.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use health::Check;
use hickory_proto::rr::Name;
use net_util::accept::Full;
use node_io::Process;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::custom::Files;
use super::feed::{FULL, Feed, LOOPS, METRICS, READY, RESOLVERS, Settings, Update};
use super::node_names::NodeAddresses;
use super::probe::{ProbeError, probe};
use super::resolver_check::{ResolverCheck, ResolverState};
use super::socket::Sockets;
use super::{CustomDns, DnsConfig, DnsError, PORT, config_map, host_resolv_conf, metrics, process, zone};
use crate::checkpoint::Checkpoint;
use crate::routes::Nodes;
use crate::services::{ServiceCache, ServiceState, Snapshot};

const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// How long a newly started DNS process may take to read all of the cluster's DNS records from the agent.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time between two starts of the cluster DNS process.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two updates to a DNS process, since each update scans all Services.
const FEED_INTERVAL: Duration = Duration::from_millis(20);

const TCP_PORT: &str = "the TCP port of cluster DNS";

/// The reason why the DNS process did not start or has stopped serving.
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

/// The sources of the data that is sent to the DNS processes, and where their health is reported.
pub(crate) struct Sources<'a> {
    pub(crate) client: kube::Client,
    pub(crate) services: &'a ServiceCache,
    /// A function that returns the Services that the node has saved in its checkpoint, if there are any.
    pub(crate) saved: &'a (dyn Fn() -> Option<Snapshot> + Sync),
    /// The cluster's nodes. Until they are listed, the nodes from the checkpoint are used.
    pub(crate) nodes: watch::Receiver<Option<Nodes>>,
    pub(crate) saved_nodes: &'a Checkpoint,
    pub(crate) check: Check,
    /// The check for forwarding loops, which leave the node Ready because the cluster's own names still resolve.
    pub(crate) loop_check: Check,
    /// The check for resolvers that do not respond, which leaves it Ready for the same reason.
    pub(crate) resolver_check: Check,
    /// The check for names that get SERVFAIL because of `coredns-custom`. It leaves the node Ready too.
    pub(crate) config_check: Check,
}

impl Sources<'_> {
    fn snapshot(&self) -> Option<Snapshot> {
        if self.services.synced() { Some(self.services.state().snapshot()) } else { (self.saved)() }
    }

    fn node_addresses(&self) -> NodeAddresses {
        let of = |nodes: &Nodes| nodes.iter().map(|(name, node)| (name.clone(), node.internal_ips())).collect();
        let listed = self.nodes.borrow().as_ref().map(of);
        listed.or_else(|| self.saved_nodes.load().as_ref().map(of)).unwrap_or_default()
    }

    /// Returns whether `address` is the cluster IP of a Service with a selector, which means that the user's own DNS pods replace the
    /// built-in cluster DNS. All DNS queries to the address, including health probes, then go to that Service's endpoints.
    fn is_replaced(&self, address: IpAddr) -> bool {
        let selects_pods = |state: &ServiceState| {
            let service = state.service_of_cluster_ip(address);
            service.is_some_and(|service| service.has_selector)
        };
        if self.services.synced() {
            return selects_pods(&self.services.state());
        }
        let mut state = ServiceState::default();
        let changes = self.snapshot().unwrap_or_default().changes_since(&Snapshot::default());
        changes.into_iter().for_each(|change| state.apply(change));
        selects_pods(&state)
    }
}

/// The supervisor of the cluster DNS process. It holds the sockets on which that process serves.
pub(crate) struct Supervisor {
    config: DnsConfig,
    zone: Name,
    listeners: Vec<Listener>,
    /// The data of `coredns-custom`, or `None` while it is neither saved nor listed.
    custom: watch::Sender<Option<Files>>,
    saved_custom: Checkpoint,
    /// The addresses at which the cluster DNS is currently failing.
    failing: Mutex<BTreeSet<SocketAddr>>,
    resolver_check: Mutex<ResolverCheck>,
}

/// The sockets on which the cluster DNS listens at one of its addresses.
struct Listener {
    sockets: Sockets,
    /// The address and port to which the cluster DNS's UDP socket is bound.
    address: SocketAddr,
    /// The DNS processes that earlier runs of the agent started, and that still serve this listener's sockets.
    former: Mutex<Vec<Process>>,
    upstream: Mutex<Upstream>,
}

/// What a DNS process has reported about the resolvers.
#[derive(Clone, Default)]
struct Upstream {
    /// The resolvers that are in a forwarding loop.
    loops: Vec<String>,
    of_host: Vec<ResolverState>,
}

impl Supervisor {
    /// Takes over the sockets of the DNS processes that a previous agent left, or opens new sockets. The DNS addresses need not be assigned
    /// to the node yet. With `leave_port`, port 53 is left free: sockets on it are replaced by sockets on other ports.
    pub(crate) async fn open(config: DnsConfig, leave_port: bool) -> Result<Supervisor, DnsError> {
        let zone = zone(&config.cluster_domain)?;
        let (mut others, mut inherited) = (process::find(&config.agent_dir), Vec::new());
        for address in &config.addresses {
            let mut taken = None;
            let former: Vec<_> = others
                .extract_if(.., |other| {
                    process::sockets_of(other, *address).map(|sockets| taken = Some(sockets)).is_some()
                })
                .collect();
            taken.take_if(|sockets| leave_port && sockets.ports().is_ok_and(|(udp, tcp)| udp == PORT || tcp == PORT));
            let port = if leave_port { 0 } else { PORT };
            inherited.push((SocketAddr::new(*address, port), taken, former));
        }
        process::end(others).await;
        let mut listeners = Vec::new();
        for (address, taken, former) in inherited {
            let sockets = taken.map_or_else(|| Sockets::bind(address), Ok)?;
            listeners.push(Listener {
                address: sockets.udp.local_addr().map_err(DnsError::Start)?,
                sockets,
                former: Mutex::new(former),
                upstream: Mutex::default(),
            });
        }
        let saved_custom = Checkpoint::new(&config.agent_dir, "coredns-custom.json");
        Ok(Supervisor {
            resolver_check: Mutex::new(ResolverCheck::load(Checkpoint::new(&config.agent_dir, "resolvers.json"))),
            config,
            zone,
            listeners,
            custom: watch::Sender::new(saved_custom.load()),
            saved_custom,
            failing: Mutex::default(),
        })
    }

    /// Returns each address of the cluster DNS with the UDP and TCP ports on which it is served. They differ from 53 if another program
    /// uses that port.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (IpAddr, (u16, u16))> {
        let listeners = self.listeners.iter();
        listeners.filter_map(|one| Some((one.address.ip(), one.sockets.ports().ok()?)))
    }

    /// Supervises the DNS processes forever. They keep running when this future is dropped.
    pub(crate) async fn run(&self, sources: &Sources<'_>) {
        let (client, own) = (sources.client.clone(), &self.config.addresses);
        let each = self.listeners.iter().map(|one| self.keep_serving(one, sources));
        let kept = watch::Sender::new(Vec::new());
        tokio::join!(
            config_map::follow(client, own, &self.saved_custom, &self.custom, &kept),
            self.report_rejections(sources, kept.subscribe()),
            futures::future::join_all(each),
        );
    }

    /// Fails a check while `coredns-custom` makes names get SERVFAIL or has `kept` keys, unless the user's own DNS pods get the queries.
    async fn report_rejections(&self, sources: &Sources<'_>, mut kept: watch::Receiver<Vec<String>>) {
        const FIX: &str = "correct or remove that part of the ConfigMap kube-system/coredns-custom, or run CoreDNS";
        let (mut custom, mut rejections) = (self.custom.subscribe(), Vec::new());
        custom.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = custom.changed() => {
                    rejections = custom.borrow_and_update().as_ref().map(CustomDns::of_files).unwrap_or_default().rejections;
                }
                Ok(()) = kept.changed() => {}
                () = sleep(PROBE_PERIOD), if !sources.config_check.passes() || !rejections.is_empty() => {}
            }
            let is_serving = || !self.config.addresses.iter().all(|address| sources.is_replaced(*address));
            let outdated = kept.borrow().first().map(|key| {
                format!("{key} has a mistake, which an Event of the ConfigMap names, so its last valid text is used")
            });
            let first = rejections.first().cloned().or(outdated).filter(|_| is_serving());
            sources.config_check.fail_each(first.map(|rejection| (format!("coredns-custom: {rejection}"), FIX)));
        }
    }

    async fn keep_serving(&self, listener: &Listener, sources: &Sources<'_>) {
        let fail = |error: ProcessError| {
            self.failing.lock().insert(listener.address);
            sources.check.fail(error);
        };
        if !listener.former.lock().is_empty() {
            // What that process knows may be newer than the checkpoint.
            let mut progress = sources.services.progress();
            tokio::select! {
                _ = progress.wait_for(|progress| progress.synced()) => {}
                silent = self.probe(listener.address, sources) => fail(ProcessError::Probe(silent)),
            }
        }
        loop {
            let begun = Instant::now();
            let Err(ended) = self.replace(listener, sources).await;
            fail(ended);
            sleep_until(begun + MIN_INTERVAL).await;
        }
    }

    /// Starts a new DNS process, and stops the previous ones once the new one is ready. It then supervises the new process, and returns an
    /// error when that stops serving.
    async fn replace(
        &self,
        listener: &Listener,
        sources: &Sources<'_>,
    ) -> Result<std::convert::Infallible, ProcessError> {
        let (mut child, connection) = process::spawn(&self.config, &listener.sockets)?;
        let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let new = Process::of(pid.ok_or(ProcessError::Exited(String::new()))?)?;
        let (from, to) = connection.into_split();
        let mut log = Log::new(from);
        let on_report = |upstream: &Upstream| {
            listener.upstream.lock().clone_from(upstream);
            self.report_upstream(sources);
        };
        let watch = async {
            match timeout(START_TIMEOUT, log.read(&on_report)).await {
                Ok(Ok(())) => {}
                Ok(Err(ended)) => return ended,
                Err(_) => return ProcessError::NotReady,
            }
            tracing::info!(address = %listener.address, pid = new.pid(), "cluster DNS is ready");
            tokio::spawn(process::end(std::mem::take(&mut *listener.former.lock())));
            tokio::select! {
                Err(ended) = log.read(&on_report) => ended,
                silent = self.probe(listener.address, sources) => ProcessError::Probe(silent),
            }
        };
        let feed = async {
            // A process that takes nothing more is noticed by others.
            let _ = self.feed(to, sources).await;
            std::future::pending::<std::convert::Infallible>().await
        };
        let ended = tokio::select! {
            ended = watch => ended,
            never = feed => match never {},
        };
        new.signal(Signal::KILL);
        // A child has to be waited for, or it stays behind as a zombie.
        tokio::spawn(async move { child.wait().await });
        Err(ended)
    }

    fn report_upstream(&self, sources: &Sources<'_>) {
        let all = Vec::from_iter(self.listeners.iter().map(|one| one.upstream.lock().clone()));
        let states = Vec::from_iter(all.iter().flat_map(|one| one.of_host.iter().copied()));
        self.resolver_check.lock().update(&states, &sources.resolver_check);
        let resolvers: BTreeSet<&String> = all.iter().flat_map(|one| &one.loops).collect();
        sources.loop_check.fail_each(resolvers.iter().map(|resolver| {
            let cause = format!("the resolver {resolver} sends the queries of the cluster DNS back to it, in a loop");
            (cause, "let it forward only the cluster's domain to the cluster DNS, or name another resolver in --resolv-conf or coredns-custom")
        }));
    }

    /// Probes the DNS process repeatedly and reports each result. Returns when the process stops responding.
    async fn probe(&self, address: SocketAddr, sources: &Sources<'_>) -> ProbeError {
        // At a first start the address comes a moment later.
        let begun = Instant::now();
        let is_replaced = || sources.is_replaced(address.ip());
        loop {
            let was_replaced = sources.services.synced() && is_replaced();
            let probed = if was_replaced { Ok(()) } else { probe(address, &self.zone).await };
            match probed.or_else(|error| is_replaced().then_some(()).ok_or(error)) {
                Ok(()) => {
                    let mut failing = self.failing.lock();
                    failing.remove(&address);
                    if failing.is_empty() {
                        sources.check.pass();
                    }
                }
                Err(silent @ ProbeError::Silent(_)) => return silent,
                Err(_) if begun.elapsed() < 2 * PROBE_PERIOD => {}
                Err(error) => {
                    self.failing.lock().insert(address);
                    let fix = error.fix();
                    sources.check.fail_with_fix(error, fix);
                }
            }
            sleep(PROBE_PERIOD).await;
        }
    }

    /// Sends a DNS server process its settings, the custom configuration, the nodes and the Services, and then every change to them.
    async fn feed(&self, to: OwnedWriteHalf, sources: &Sources<'_>) -> std::io::Result<()> {
        let (mut feed, services) = (Feed::new(to), sources.services);
        let (mut progress, mut custom) = (services.progress(), self.custom.subscribe());
        let settings = Settings {
            addresses: self.config.addresses.clone(),
            // The process runs in `/`.
            resolv_conf: std::path::absolute(self.config.resolv_conf.clone().unwrap_or_else(host_resolv_conf))?,
        };
        feed.send_line(&settings).await?;
        // While the ConfigMap is unknown, the server forwards nothing, because the ConfigMap may ask for encryption.
        let files = custom.borrow_and_update().clone();
        if let Some(files) = files {
            feed.send_line(&Update::Custom(files)).await?;
        }
        let mut nodes = sources.nodes.clone();
        feed.send_line(&Update::Nodes(sources.node_addresses())).await?;
        feed.send(sources.snapshot()).await?;
        loop {
            tokio::select! {
                Ok(()) = nodes.changed() => {
                    feed.send_line(&Update::Nodes(sources.node_addresses())).await?;
                    sleep(FEED_INTERVAL).await;
                }
                Ok(()) = custom.changed() => {
                    let files = custom.borrow_and_update().clone().unwrap_or_default();
                    feed.send_line(&Update::Custom(files)).await?;
                }
                Ok(()) = progress.changed() => if services.synced() {
                    feed.send(sources.snapshot()).await?;
                    sleep(FEED_INTERVAL).await;
                },
                else => return Ok(()),
            }
        }
    }
}

/// A reader of the lines that a DNS process sends to the agent.
struct Log {
    lines: tokio::io::Lines<BufReader<OwnedReadHalf>>,
    last_words: String,
    full: Option<Full>,
    upstream: Upstream,
}

impl Log {
    fn new(from: OwnedReadHalf) -> Log {
        Log {
            lines: BufReader::new(from).lines(),
            last_words: String::new(),
            full: None,
            upstream: Upstream::default(),
        }
    }

    /// Forwards the DNS process's output lines to the agent's log, until the process reports that it is ready. Fails if the process exits
    /// first.
    async fn read(&mut self, on_report: &(dyn Fn(&Upstream) + Sync)) -> Result<(), ProcessError> {
        while let Ok(Some(line)) = self.lines.next_line().await {
            match line.trim().split_once(' ') {
                _ if line == READY => return Ok(()),
                Some((METRICS, counts)) => metrics::add(counts),
                Some((LOOPS, resolvers)) => self.upstream.loops = serde_json::from_str(resolvers).unwrap_or_default(),
                Some((RESOLVERS, states)) => {
                    self.upstream.of_host = serde_json::from_str(states).unwrap_or_default();
                    on_report(&self.upstream);
                }
                Some((FULL, "true")) => self.full = self.full.take().or_else(|| Some(Full::new(TCP_PORT))),
                Some((FULL, _)) => self.full = None,
                Some(("TRACE" | "DEBUG", text)) => tracing::debug!("DNS process: {text}"),
                _ => {
                    if line.contains("panicked at ") {
                        component_metrics::count_panic();
                    }
                    tracing::warn!("DNS process: {}", line.trim());
                    self.last_words = format!(": {}", line.trim());
                }
            }
        }
        Err(ProcessError::Exited(std::mem::take(&mut self.last_words)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn dns_port_counts_as_full_while_its_process_says_so() {
        let (agent, mut process) = tokio::net::UnixStream::pair().unwrap();
        let (from, _to) = agent.into_split();
        let mut log = Log::new(from);
        for is_full in [true, true, false] {
            process.write_all(format!("{FULL} {is_full}\n{READY}\n").as_bytes()).await.unwrap();
            log.read(&|_| {}).await.unwrap();
            assert_eq!(net_util::accept::full_listeners().borrow().contains(&TCP_PORT.to_owned()), is_full);
        }
    }
}
