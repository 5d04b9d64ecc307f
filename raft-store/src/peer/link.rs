//! The link to each other member: its addresses, and a connection that is opened on demand.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::connection::Connection;
use super::frame::Kind;
use super::handshake::{Hello, KnownMembers, LocalMember, Rejection};
use super::net::PeerNetwork;
use super::timers::Timers;
use crate::metrics::{Metrics, PeerMetrics};
use crate::raft::Membership;
use crate::{Error, limits};

/// The reason why a call to another member failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    #[error("the member has no known address")]
    NoAddress,
    #[error("the member cannot be reached: {0}")]
    Unreachable(String),
    #[error("the member cannot be reached: connection refused")]
    NotListening,
    #[error("the member rejected the connection: {0}")]
    Refused(#[from] Rejection),
    /// The connection broke, so the call may or may not have arrived.
    #[error("the connection broke")]
    Broken,
    #[error("too many calls are in flight")]
    Busy,
    #[error("timed out")]
    Timeout,
    #[error("the member's response does not parse")]
    Incompatible,
    /// The called member responded with this error.
    #[error("{0}")]
    Failed(Error),
}

impl From<io::Error> for PeerError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::NotListening,
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

impl PeerError {
    /// Returns whether this error proves that the other member never processed the call, so that the call had no effect.
    pub fn is_unsent(&self) -> bool {
        matches!(self, Self::NoAddress | Self::NotListening | Self::Unreachable(_) | Self::Refused(_) | Self::Busy)
    }
}

/// The links to all other members.
pub struct Peers {
    pub me: LocalMember,
    network: Arc<dyn PeerNetwork>,
    /// The tokio runtime on which the tasks of the connections to other members run.
    runtime: tokio::runtime::Handle,
    pub timers: Timers,
    metrics: Metrics,
    links: Mutex<BTreeMap<u64, Arc<Link>>>,
    roster: Mutex<KnownMembers>,
    /// For each member whose calls this member has rejected, the reason for the last rejection, keyed by member id.
    rejected: Mutex<BTreeMap<u64, Rejection>>,
    /// Whether the local member is a learner: a member without a vote.
    learns: AtomicBool,
    /// The rejection by which another member has reported that this member is permanently excluded from the cluster, or `None` if none has
    /// been received.
    excluded: watch::Sender<Option<Rejection>>,
}

impl Peers {
    pub fn new(
        me: LocalMember,
        network: Arc<dyn PeerNetwork>,
        runtime: tokio::runtime::Handle,
        timers: Timers,
        metrics: Metrics,
    ) -> Self {
        Self {
            me,
            network,
            runtime,
            timers,
            metrics,
            links: Mutex::default(),
            roster: Mutex::default(),
            rejected: Mutex::default(),
            learns: AtomicBool::new(false),
            excluded: watch::Sender::new(None),
        }
    }

    /// Updates the current membership and the ids of the removed members.
    pub fn set_members(&self, membership: &Membership, removed: impl IntoIterator<Item = u64>) {
        let mut roster = self.roster.lock();
        roster.removed.extend(removed);
        roster.incarnations = membership.nodes().map(|(id, info)| (*id, info.incarnation)).collect();
        drop(roster);
        let me = self.me.member;
        let votes = membership.voter_ids().any(|id| id == me);
        let learns = !votes && membership.get_node(&me).is_some();
        self.learns.store(learns, Ordering::Relaxed);
        for (id, info) in membership.nodes() {
            self.link(*id).set(&info.peer_urls, info.incarnation);
        }
        let mut links = self.links.lock();
        links.retain(|id, _| membership.get_node(id).is_some());
    }

    /// Returns the round-trip time to the most distant member, or zero while none is known.
    pub fn round_trip(&self) -> Duration {
        let longest = self.links.lock().values().filter_map(|link| link.round_trip()).max();
        longest.unwrap_or_default().min(limits::MAX_ROUND_TRIP)
    }

    /// Returns the election timeout that suits the round-trip time to the most distant member.
    pub fn election_timeout(&self) -> Duration {
        self.timers.election_timeout(self.round_trip())
    }

    pub fn roster(&self) -> KnownMembers {
        self.roster.lock().clone()
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.learns.load(Ordering::Relaxed)
    }

    pub fn is_removed(&self, id: u64) -> bool {
        self.roster.lock().removed.contains(&id)
    }

    /// Records why the peer `caller` was rejected, and returns whether the reason differs from the last one. Rejections repeat, because a
    /// member that a cluster reset has excluded keeps calling several times a second, forever.
    pub fn note_rejection(&self, caller: u64, rejection: &Rejection) -> bool {
        let mut rejected = self.rejected.lock();
        if rejected.len() >= limits::PEER_CONNECTIONS {
            rejected.clear();
        }
        rejected.insert(caller, rejection.clone()).as_ref() != Some(rejection)
    }

    /// Returns the link to the member `id`, which holds that member's addresses and the connections to it. The link is created on first
    /// use.
    pub fn link(&self, id: u64) -> Arc<Link> {
        let mut links = self.links.lock();
        let link = links.entry(id).or_insert_with(|| {
            Arc::new(Link {
                id,
                me: self.me,
                network: self.network.clone(),
                runtime: self.runtime.clone(),
                timers: self.timers,
                metrics: self.metrics.clone(),
                state: Mutex::default(),
                asked: watch::Sender::new(0),
                responded: Mutex::default(),
                excluded: self.excluded.clone(),
            })
        });
        link.clone()
    }

    /// Returns the per-peer metrics for the member that opened a connection with the handshake message `hello`.
    pub fn metrics_of(&self, hello: &Hello) -> PeerMetrics {
        if hello.is_stranger() { PeerMetrics::default() } else { self.metrics.of_peer(hello.from) }
    }

    /// Returns a receiver that gets the reason once this member is known to be excluded from the cluster.
    pub fn excluded(&self) -> watch::Receiver<Option<Rejection>> {
        self.excluded.subscribe()
    }

    pub fn exclude(&self, rejection: Rejection) {
        self.excluded.send_replace(Some(rejection));
    }
}

/// Sends one call of the given `kind`, with an empty body, to whichever member listens at `url`, and returns the response. The caller does
/// not identify itself as a member of the cluster.
pub async fn introduce(
    network: &dyn PeerNetwork,
    url: &str,
    kind: Kind,
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    let call = async {
        let stream = network.dial(url).await?;
        let runtime = tokio::runtime::Handle::current();
        let (hello, metrics) = (Hello::stranger(), PeerMetrics::default());
        let connection = Connection::open(stream, &hello, &runtime, timeout, metrics).await?;
        connection.start(kind, Bytes::new())?.await
    };
    match tokio::time::timeout(timeout, call).await {
        Ok(response) => response,
        Err(_) => Err(PeerError::Timeout),
    }
}

/// This member's link to one peer: the peer's addresses, the connections to it, and its measured round-trip time.
pub struct Link {
    pub id: u64,
    me: LocalMember,
    network: Arc<dyn PeerNetwork>,
    runtime: tokio::runtime::Handle,
    pub timers: Timers,
    metrics: Metrics,
    state: Mutex<State>,
    /// The newest read index that has been sent to this peer. The peer must apply the log up to that index before it serves a linearizable
    /// read.
    pub asked: watch::Sender<u64>,
    /// When the member last responded to a heartbeat.
    responded: Mutex<Option<Instant>>,
    excluded: watch::Sender<Option<Rejection>>,
}

type Dialed = Result<Arc<Connection>, PeerError>;

/// Selects one of the two connections to another member. Heartbeats and votes have their own connection, so that they do not wait behind
/// log entries on a slow network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Control,
    Entries,
}

#[derive(Default)]
struct LaneState {
    open: Option<Arc<Connection>>,
    dialing: Option<Shared<BoxFuture<'static, Dialed>>>,
}

#[derive(Default)]
struct State {
    urls: Vec<String>,
    incarnation: u64,
    lanes: [LaneState; 2],
    /// All connections to this peer that are in use, each with the URL that was dialed.
    connections: Vec<(String, Weak<Connection>)>,
    round_trips: VecDeque<Duration>,
    /// The last connection failure to this peer that was logged. It is kept so that a repeated failure is logged only once.
    told: String,
    first_dial: Option<tokio::time::Instant>,
}

impl Link {
    fn set(&self, urls: &[String], incarnation: u64) {
        self.redirect(urls);
        self.state.lock().incarnation = incarnation;
    }

    /// Changes the peer URLs of this link's member to `urls`, so that new calls go there. Calls in progress continue on their old
    /// connection until the new address responds.
    pub fn redirect(&self, urls: &[String]) {
        let mut state = self.state.lock();
        if state.urls != urls {
            state.urls = urls.to_vec();
            state.lanes = Default::default();
        }
    }

    /// Returns the round-trip time to the member, or `None` until a probe has been answered.
    pub fn round_trip(&self) -> Option<Duration> {
        self.state.lock().round_trips.iter().min().copied()
    }

    /// Records the duration of a probe of this peer as a sample of the round-trip time.
    pub fn note_probe(&self, took: Duration) {
        let samples = &mut self.state.lock().round_trips;
        samples.push_front(took);
        samples.truncate(limits::ROUND_TRIP_SAMPLES);
    }

    /// Returns the election timeout that suits the measured round-trip time to this member.
    pub fn election_timeout(&self) -> Duration {
        self.timers.election_timeout(self.round_trip().unwrap_or_default())
    }

    /// Returns the open connection to the member for `lane`, or opens a new one. A link has two lanes: one for control messages such as
    /// heartbeats, and one for log entries. Concurrent callers share one attempt to connect.
    pub async fn connection(self: &Arc<Self>, lane: Lane) -> Dialed {
        let dialing = {
            let state = &mut *self.state.lock();
            let LaneState { open, dialing } = &mut state.lanes[lane as usize];
            match open {
                Some(open) if open.is_open() => return Ok(open.clone()),
                _ => *open = None,
            }
            let dial = || {
                let task = self.runtime.spawn(self.clone().dial(lane, state.urls.clone(), state.incarnation));
                task.map(|dialed| dialed.unwrap_or(Err(PeerError::Broken))).boxed().shared()
            };
            dialing.get_or_insert_with(dial).clone()
        };
        dialing.await
    }

    /// Returns whether the member's present process has sent a response that does not parse.
    pub fn is_incompatible(&self) -> bool {
        let state = self.state.lock();
        let mut open = state.lanes.iter().filter_map(|lane| lane.open.as_ref());
        open.any(|open| open.is_open() && open.is_incompatible.load(Ordering::Relaxed))
    }

    /// Opens a connection that is not shared, for transfers that would block other calls.
    pub async fn separate_connection(self: &Arc<Self>) -> Dialed {
        let (urls, incarnation) = {
            let state = self.state.lock();
            (state.urls.clone(), state.incarnation)
        };
        self.connect(&urls, incarnation).await
    }

    async fn dial(self: Arc<Self>, lane: Lane, urls: Vec<String>, incarnation: u64) -> Dialed {
        let result = self.connect(&urls, incarnation).await;
        self.settle(lane, &urls, &result);
        result
    }

    /// Connects to the member. It starts another attempt after each election timeout while the earlier ones continue, because a distant
    /// member needs longer than that, and a nearby member that comes back should not wait for TCP's backoff.
    async fn connect(&self, urls: &[String], incarnation: u64) -> Dialed {
        let hello = Hello::to_member(self.me, self.id, incarnation);
        let (mut attempts, mut failures) = (FuturesUnordered::new(), 0);
        for url in urls.iter().cycle() {
            attempts.push(self.attempt(url, &hello));
            if let Ok(Some(result)) = tokio::time::timeout(self.election_timeout(), attempts.next()).await {
                if result.is_ok() || failures + 1 == urls.len() {
                    return result;
                }
                failures += 1;
            }
        }
        Err(PeerError::NoAddress)
    }

    /// Returns whether the member accepts a connection at one of `urls`. The link keeps its addresses.
    pub async fn responds_at(&self, urls: &[String]) -> bool {
        let hello = Hello::to_member(self.me, self.id, self.state.lock().incarnation);
        for url in urls {
            if self.open(url, &hello).await.is_ok() {
                return true;
            }
        }
        false
    }

    async fn open(&self, url: &str, hello: &Hello) -> Result<Connection, PeerError> {
        let open = async {
            let stream = self.network.dial(url).await?;
            let metrics = self.metrics.of_peer(self.id);
            Connection::open(stream, hello, &self.runtime, self.election_timeout(), metrics).await
        };
        let opened = tokio::time::timeout(self.timers.response_timeout(), open).await;
        opened.map_err(|_| PeerError::Unreachable("timed out".to_owned()))?
    }

    async fn attempt(&self, url: &String, hello: &Hello) -> Dialed {
        let connection = Arc::new(self.open(url, hello).await?);
        let State { urls, connections, .. } = &mut *self.state.lock();
        if !urls.contains(url) {
            return Err(PeerError::Unreachable("it has moved".to_owned()));
        }
        // The process at a former address must not count beside this one.
        let former = connections.iter().filter(|(url, _)| !urls.contains(url));
        former.filter_map(|(_, former)| former.upgrade()).for_each(|former| former.close());
        connections.retain(|(_, connection)| connection.strong_count() > 0);
        connections.push((url.clone(), Arc::downgrade(&connection)));
        Ok(connection)
    }

    fn settle(&self, lane: Lane, urls: &[String], result: &Dialed) {
        let mut state = self.state.lock();
        if state.urls == urls {
            state.lanes[lane as usize] = LaneState { open: result.clone().ok(), dialing: None };
        }
        match result {
            Ok(_) => {
                if !std::mem::take(&mut state.told).is_empty() {
                    tracing::info!(member = format_args!("{:x}", self.id), "connected");
                }
            }
            Err(error) => {
                let error = error.to_string();
                // A member that was just added, or starts together with this one, does not listen yet.
                let known_for = state.first_dial.get_or_insert_with(tokio::time::Instant::now).elapsed();
                let may_be_starting = state.round_trips.is_empty()
                    && known_for < limits::PEER_RESPONSE_TIMEOUT
                    && matches!(result, Err(PeerError::NotListening | PeerError::NoAddress));
                if state.told != error && !may_be_starting {
                    tracing::warn!(member = format_args!("{:x}", self.id), ?urls, %error, "failed to connect to a peer");
                    state.told = error;
                }
            }
        }
        drop(state);
        if let Err(PeerError::Refused(rejection)) = result
            && rejection.is_final()
        {
            self.excluded.send_replace(Some(rejection.clone()));
        }
    }

    /// Records the round-trip time of a call that needs almost no work from the member.
    pub fn note_round_trip(&self, took: Duration) {
        let metrics = self.metrics.of_peer(self.id);
        metrics.round_trips.observe(took.as_secs_f64());
        *self.responded.lock() = Some(Instant::now());
    }

    /// Returns when the peer last responded to a call that was used to measure the round-trip time.
    pub fn last_response(&self) -> Option<Instant> {
        *self.responded.lock()
    }

    /// Sends a call to the member, and waits for the response for at most `timeout`.
    pub async fn call(self: &Arc<Self>, kind: Kind, body: Bytes, timeout: Duration) -> Result<Bytes, PeerError> {
        let call = async { self.connection(Lane::Control).await?.start(kind, body)?.await };
        match tokio::time::timeout(timeout, call).await {
            Ok(response) => response,
            Err(_) => Err(PeerError::Timeout),
        }
    }
}
