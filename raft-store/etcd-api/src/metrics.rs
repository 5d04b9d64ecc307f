//! The metrics that the API counts in addition to the store's own: calls by method and code, bytes, and health checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::HeaderMap;
use raft_store::Store;

use crate::methods::{Kind, METHODS};

/// gRPC's status codes, by number, as metrics name them.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The values of the label `client_api_version`. Any other version counts as the first, so that clients cannot add series.
const CLIENT_VERSIONS: [&str; 7] = ["unknown", "3.2", "3.3", "3.4", "3.5", "3.6", "3.7"];
const CALL_TYPES: [&str; 2] = ["unary", "stream"];

/// The API's counters of calls, bytes and health checks. Clones share the values.
#[derive(Clone)]
pub(crate) struct Metrics(Arc<Counters>);

struct Counters {
    started: Vec<AtomicU64>,
    /// The number of finished calls, indexed by method and then by status code.
    handled: Vec<[AtomicU64; CODES.len()]>,
    by_client: [[AtomicU64; CALL_TYPES.len()]; CLIENT_VERSIONS.len()],
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    healthy: AtomicU64,
    unhealthy: AtomicU64,
    leader_changes: AtomicU64,
    watch_streams: AtomicU64,
    watchers_refused: AtomicU64,
}

/// A guard that counts a watch stream as open until it is dropped.
pub(crate) struct OpenStream(Metrics);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.0.watch_streams.fetch_sub(1, Ordering::Relaxed);
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Metrics {
    pub fn new(store: &Store) -> Self {
        let metrics = Self(Arc::new(Counters {
            started: METHODS.iter().map(|_| AtomicU64::new(0)).collect(),
            handled: METHODS.iter().map(|_| Default::default()).collect(),
            by_client: Default::default(),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            healthy: AtomicU64::new(0),
            unhealthy: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
            watch_streams: AtomicU64::new(0),
            watchers_refused: AtomicU64::new(0),
        }));
        metrics.count_leaders(store);
        metrics
    }

    /// Starts a task that counts leader changes until the store or these metrics are dropped.
    fn count_leaders(&self, store: &Store) {
        let mut leadership = store.leadership();
        let counters = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            let mut last = None;
            loop {
                let leader = leadership.borrow_and_update().leader;
                if leader.is_some() && leader != last {
                    last = leader;
                    let Some(counters) = counters.upgrade() else {
                        return;
                    };
                    add(&counters.leader_changes, 1);
                }
                if leadership.changed().await.is_err() {
                    return;
                }
            }
        });
    }

    pub fn started(&self, method: usize, headers: &HeaderMap) {
        let version = headers.get("client-api-version");
        let version = version.and_then(|sent| CLIENT_VERSIONS.iter().position(|known| sent == *known));
        let is_stream = METHODS[method].kind != Kind::Unary;
        add(&self.0.by_client[version.unwrap_or(0)][usize::from(is_stream)], 1);
        add(&self.0.started[method], 1);
    }

    pub fn handled(&self, method: usize, code: usize) {
        add(&self.0.handled[method][code.min(CODES.len() - 1)], 1);
    }

    pub fn received(&self, bytes: usize) {
        add(&self.0.received_bytes, bytes as u64);
    }

    pub fn sent(&self, bytes: usize) {
        add(&self.0.sent_bytes, bytes as u64);
    }

    /// Counts a watch stream as open until the returned guard is dropped.
    pub fn watch_stream(&self) -> OpenStream {
        add(&self.0.watch_streams, 1);
        OpenStream(self.clone())
    }

    /// Returns the number of open watch streams.
    pub fn watch_streams(&self) -> u64 {
        get(&self.0.watch_streams)
    }

    /// Counts a watcher that was rejected because the limit on watchers was reached.
    pub fn watcher_refused(&self) {
        add(&self.0.watchers_refused, 1);
    }

    pub fn checked(&self, healthy: bool) {
        let counter = if healthy { &self.0.healthy } else { &self.0.unhealthy };
        add(counter, 1);
    }

    /// Returns the name, help text and value of each counter that has no labels.
    pub fn counters(&self) -> [(&'static str, &'static str, u64); 6] {
        let counters = &self.0;
        [
            (
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients",
                get(&counters.received_bytes),
            ),
            ("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients", get(&counters.sent_bytes)),
            ("etcd_server_health_success", "Successful health checks", get(&counters.healthy)),
            ("etcd_server_health_failures", "Failed health checks", get(&counters.unhealthy)),
            (
                "etcd_server_leader_changes_seen_total",
                "Leader changes seen by this member",
                get(&counters.leader_changes),
            ),
            (
                "xebec_store_watchers_refused_total",
                "Watchers refused because there were too many",
                get(&counters.watchers_refused),
            ),
        ]
    }

    /// Returns the index of each gRPC method, with the number of its calls that have started.
    pub fn calls_started(&self) -> impl Iterator<Item = (usize, u64)> {
        self.0.started.iter().map(get).enumerate()
    }

    /// Returns each version of clients and type of call, with the number of such calls that have started.
    pub fn calls_by_client(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        CLIENT_VERSIONS.into_iter().zip(&self.0.by_client).flat_map(|(version, counts)| {
            CALL_TYPES.into_iter().zip(counts).map(move |(kind, count)| (version, kind, get(count)))
        })
    }

    /// Returns the method index, the gRPC status code and the number of finished calls, for each combination of method and status code that
    /// has occurred.
    pub fn calls_handled(&self) -> impl Iterator<Item = (usize, usize, u64)> {
        self.0.handled.iter().enumerate().flat_map(|(method, codes)| {
            let codes = codes.iter().map(get).enumerate();
            codes.filter(|(_, count)| *count > 0).map(move |(code, count)| (method, code, count))
        })
    }
}
