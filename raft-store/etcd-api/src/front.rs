//! The state that all gRPC services of the etcd API share: the store, this member's identity, and the options.

use std::sync::Arc;
use std::time::Duration;

use raft_store::Store;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use xebec_proto::etcdserverpb as pb;

use crate::auth::{AuthCache, AuthOptions, Credentials};
use crate::limits;
use crate::metrics::Metrics;

/// The version reported to clients: that of the etcd release whose behaviour this API matches.
pub(crate) const ETCD_VERSION: &str = "3.6.8";
/// The cluster version and storage version that are reported to clients.
pub(crate) const CLUSTER_VERSION: &str = "3.6.0";
/// Overhead allowed for a request beyond its keys and values, as in etcd.
const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// The number of election timeouts for which streams continue without a leader, as in etcd.
const NO_LEADER_ELECTIONS: u32 = 3;

/// Options of a member's API; the defaults are etcd's.
#[derive(Clone, Debug)]
pub struct Options {
    /// The maximum size of a write request, in bytes (`--max-request-bytes`).
    pub max_request_bytes: usize,
    /// The maximum number of streams that one connection may have open (`--max-concurrent-streams`).
    pub max_concurrent_streams: u32,
    /// The maximum number of watchers on one stream. Further watchers are rejected.
    pub max_watchers_per_stream: usize,
    /// The maximum number of watchers of all clients together. Further watchers are rejected.
    pub max_watchers: usize,
    /// The election timeout. If the cluster has no leader, a stream that requires one stays open for a multiple of this time.
    pub election_timeout: Duration,
    /// Interval between progress notifications to idle watchers (`--watch-progress-notify-interval`).
    pub watch_progress_notify_interval: Duration,
    pub auth: AuthOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_request_bytes: raft_store::limits::MAX_REQUEST_BYTES,
            max_concurrent_streams: limits::MAX_STREAMS,
            max_watchers_per_stream: limits::MAX_WATCHERS_PER_STREAM,
            max_watchers: limits::MAX_WATCHERS,
            election_timeout: raft_store::limits::ELECTION_TIMEOUT,
            watch_progress_notify_interval: Duration::from_secs(600),
            auth: AuthOptions::default(),
        }
    }
}

/// The server that implements etcd's API on top of one member of the store. It is cheap to clone.
#[derive(Clone)]
pub struct Front {
    pub(crate) store: Store,
    cluster_id: u64,
    pub(crate) member_id: u64,
    pub(crate) options: Arc<Options>,
    pub(crate) metrics: Metrics,
    pub(crate) auth: Arc<AuthCache>,
    /// The credentials of the caller. The server is cloned for each call, and each clone holds the credentials of its own call.
    pub(crate) credentials: Option<Credentials>,
    /// The semaphore that limits the number of watchers of all clients together.
    pub(crate) watchers: Arc<Semaphore>,
    /// The token whose cancellation ends the long-lived streams, which would otherwise never end.
    pub(crate) shutdown: CancellationToken,
}

impl Front {
    /// Creates the etcd API server for `store`. Cancelling `shutdown` ends all of its streams and listeners.
    pub fn new(store: Store, options: Options, shutdown: CancellationToken) -> Self {
        let status = store.status();
        Self {
            metrics: Metrics::new(&store),
            watchers: Arc::new(Semaphore::new(options.max_watchers)),
            store,
            auth: Arc::default(),
            credentials: None,
            cluster_id: status.cluster_id,
            member_id: status.member_id,
            options: Arc::new(options),
            shutdown,
        }
    }

    /// Returns a clone of this etcd API server that serves one call on behalf of the caller with `credentials`.
    pub(crate) fn for_caller(&self, credentials: Option<Credentials>) -> Self {
        Self { credentials, ..self.clone() }
    }

    /// Returns the maximum size in bytes of a client's message, which is also the maximum size of a fragment of a watch response.
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.options.max_request_bytes + REQUEST_OVERHEAD_BYTES
    }

    /// The header that every response carries.
    pub(crate) fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        let raft_term = self.store.leader().term;
        Some(pb::ResponseHeader { cluster_id: self.cluster_id, member_id: self.member_id, revision, raft_term })
    }

    /// Returns a response header with the store's current revision, for a response that has no revision of its own.
    pub(crate) fn current_header(&self) -> Option<pb::ResponseHeader> {
        self.header(self.store.revision())
    }

    /// Returns a future that completes once this gRPC front end is shut down. Its output is the status with which open streams are ended.
    pub(crate) fn stopped(&self) -> impl Future<Output = Status> + Send + 'static + use<> {
        let shutdown = self.shutdown.clone().cancelled_owned();
        async move {
            shutdown.await;
            crate::error::status(raft_store::Error::Stopped)
        }
    }

    /// Completes once there has been no leader for so long that the streams that require a leader must end.
    pub(crate) async fn leader_lost(&self) -> Status {
        let limit = self.options.election_timeout * NO_LEADER_ELECTIONS;
        let mut leadership = self.store.leadership();
        loop {
            if leadership.wait_for(|now| now.leader.is_none()).await.is_err() {
                // The store is stopping; its streams learn that separately.
                return std::future::pending().await;
            }
            let found = leadership.wait_for(|now| now.leader.is_some());
            if tokio::time::timeout(limit, found).await.is_err() {
                return no_leader();
            }
        }
    }
}

pub(crate) fn not_for_learners() -> Status {
    crate::error::status(raft_store::Error::NotForLearners)
}

pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

/// Returns whether the client requires the cluster to have a leader (`WithRequireLeader` in etcd's clients).
pub(crate) fn requires_leader(headers: &http::HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}
