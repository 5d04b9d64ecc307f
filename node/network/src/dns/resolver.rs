//! Queries one upstream DNS resolver, and tracks whether it is healthy.
//!
//! A failed query does not mark the resolver as unhealthy, since a single name may be slow to resolve. It only starts health checks, which
//! continue until one is answered.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use super::loops::LoopDetector;
use super::metrics::{Metric, code_label};
use super::resolver_check::ResolverState;
use super::response::Transport;
use super::stream;
use super::tls::{TlsClient, Trust};
use super::wire::is_response_to;

/// How long an upstream DNS resolver may take to answer a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that is added to each timeout of a resolver with TLS, whose connection may first need a handshake.
const HANDSHAKE_TIME: Duration = Duration::from_secs(1);
/// The timeout of one health check of an upstream DNS resolver. `CHECK_INTERVAL` is the pause between two such checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of consecutive failed health checks after which a resolver counts as down.
const MAX_FAILS: u32 = 2;
/// The size of the buffer for one DNS response, in bytes.
const MAX_MESSAGE_BYTES: usize = 65_535;
/// The pause after each probe for a forwarding loop.
const LOOP_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The address of each [`Resolver`] that is in a forwarding loop. Several may have the same address.
static LOOPING: Mutex<Vec<SocketAddr>> = Mutex::new(Vec::new());

/// Returns the addresses of the resolvers that send this process's queries back to it.
pub(super) fn looping() -> Vec<String> {
    LOOPING.lock().iter().map(SocketAddr::to_string).collect()
}

#[derive(Debug)]
pub(super) struct Resolver {
    pub(super) address: SocketAddr,
    /// If this is set, it carries every message to the resolver, including health checks and probes.
    tls: Option<TlsClient>,
    fails: AtomicU32,
    checking: AtomicBool,
    pub(super) loops: LoopDetector,
    probing_loop: AtomicBool,
    has_responded: AtomicBool,
}

impl Resolver {
    pub(super) fn new(address: SocketAddr) -> Arc<Resolver> {
        Resolver::with_tls(address, None)
    }

    /// Creates a resolver that is asked only over TLS if `trust` is set.
    pub(super) fn with_tls(address: SocketAddr, trust: Option<Trust>) -> Arc<Resolver> {
        Arc::new(Resolver {
            address,
            tls: trust.map(|trust| TlsClient::new(address, trust)),
            fails: AtomicU32::new(0),
            checking: AtomicBool::new(false),
            loops: LoopDetector::default(),
            probing_loop: AtomicBool::new(false),
            has_responded: AtomicBool::new(false),
        })
    }

    pub(super) fn is_down(&self) -> bool {
        self.fails.load(Relaxed) >= MAX_FAILS
    }

    pub(super) fn state(&self) -> ResolverState {
        let (is_down, has_responded) = (self.is_down(), self.has_responded.load(Relaxed));
        ResolverState { address: self.address.ip(), is_down, has_responded }
    }

    pub(super) async fn ask(self: &Arc<Self>, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let in_flight = self.loops.admit(query)?;
        if in_flight.is_suspicious {
            self.probe_question(query, transport);
        }
        let begun = Instant::now();
        match self.exchange(query, transport, QUERY_TIMEOUT).await {
            Ok(response) => {
                self.fails.store(0, Relaxed);
                self.has_responded.store(true, Relaxed);
                let labels = ["forward", &self.address.to_string(), code_label(&response)];
                Metric::ForwardDuration.observe(&labels, begun.elapsed().as_secs_f64());
                Some(response)
            }
            Err(error) => {
                tracing::debug!(resolver = %self.address, %error, "upstream DNS query failed");
                if !self.checking.swap(true, Relaxed) {
                    tokio::spawn(check_health(Arc::downgrade(self), transport));
                }
                // A resolver that merges the copies of a question makes a loop end in a timeout.
                if error.kind() == std::io::ErrorKind::TimedOut {
                    self.suspect_loop(query, transport);
                }
                None
            }
        }
    }

    /// Probes a question for as long as it loops, so that the loop is reported. One at a time is enough for that.
    fn suspect_loop(self: &Arc<Self>, query: &[u8], transport: Transport) {
        if !self.probing_loop.swap(true, Relaxed) {
            tokio::spawn(follow_loop(Arc::downgrade(self), self.address, query.to_vec(), transport));
        }
    }

    /// Probes a question with many copies once, so that it is cut off if it loops.
    fn probe_question(self: &Arc<Self>, query: &[u8], transport: Transport) {
        let Some(probe) = self.loops.begin_probe(query) else { return };
        let (resolver, query) = (self.clone(), query.to_vec());
        tokio::spawn(async move {
            if resolver.comes_back(&probe, transport).await {
                resolver.suspect_loop(&query, transport);
            }
        });
    }

    async fn comes_back(&self, probe: &[u8], transport: Transport) -> bool {
        let _ = self.exchange(probe, transport, QUERY_TIMEOUT).await;
        self.loops.end_probe(probe)
    }

    async fn exchange(&self, query: &[u8], transport: Transport, limit: Duration) -> std::io::Result<Vec<u8>> {
        if let Some(tls) = &self.tls {
            // Boxed, so that queries without TLS do not need the memory of a handshake.
            return timeout(limit + HANDSHAKE_TIME, Box::pin(tls.ask(query))).await?;
        }
        match transport {
            Transport::Udp => timeout(limit, ask_udp(self.address, query)).await?,
            Transport::Tcp => timeout(limit, ask_tcp(self.address, query)).await?,
        }
    }
}

/// Probes an upstream resolver with queries for the name servers of the root zone, until it sends any response or is no longer configured.
async fn check_health(resolver: Weak<Resolver>, transport: Transport) {
    while let Some(resolver) = resolver.upgrade() {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(Name::root(), RecordType::NS));
        let query = query.to_vec().unwrap_or_default();
        let mut checked = resolver.exchange(&query, transport, CHECK_TIMEOUT).await;
        // One that only refuses TCP must go on serving the many queries over UDP.
        if checked.is_err() && transport == Transport::Tcp && resolver.tls.is_none() {
            checked = resolver.exchange(&query, Transport::Udp, CHECK_TIMEOUT).await;
        }
        let Err(error) = checked else {
            resolver.fails.store(0, Relaxed);
            resolver.checking.store(false, Relaxed);
            return;
        };
        Metric::HealthCheckFailures.count(&["forward", &resolver.address.to_string()]);
        if resolver.fails.fetch_add(1, Relaxed) == MAX_FAILS - 1 {
            tracing::warn!(resolver = %resolver.address, %error, "upstream resolver does not respond; skipping it until it does");
        }
        drop(resolver);
        sleep(CHECK_INTERVAL).await;
    }
}

/// Lists a resolver in [`LOOPING`] for as long as it is configured and sends probes back.
async fn follow_loop(resolver: Weak<Resolver>, address: SocketAddr, suspect: Vec<u8>, transport: Transport) {
    let mut is_listed = false;
    while let Some(resolver) = resolver.upgrade()
        && let Some(probe) = resolver.loops.begin_probe(&suspect)
    {
        if !resolver.comes_back(&probe, transport).await {
            break;
        }
        if !std::mem::replace(&mut is_listed, true) {
            LOOPING.lock().push(address);
        }
        drop(resolver);
        sleep(LOOP_PROBE_INTERVAL).await;
    }
    if is_listed {
        let mut all = LOOPING.lock();
        if let Some(at) = all.iter().position(|listed| *listed == address) {
            all.remove(at);
        }
    }
    sleep(LOOP_PROBE_INTERVAL).await;
    if let Some(resolver) = resolver.upgrade() {
        resolver.probing_loop.store(false, Relaxed);
    }
}

async fn ask_udp(resolver: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    let any: IpAddr = match resolver {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // A new socket for each query has a new random port, which makes forged responses hard.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(resolver).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if is_response_to(&buffer[..length], query) {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

async fn ask_tcp(resolver: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    stream::ask(&mut TcpStream::connect(resolver).await?, query).await
}
