//! The typed configuration with which a store is opened, and the errors of opening it.
//!
//! This module must not know flags, the environment or files, which the binary reads.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/config`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::limits;
use crate::peer::{PeerNetwork, PeerTls};

/// How a member without data bootstraps. A list of names and peer URLs corresponds to etcd's `--initial-cluster`, in which a name with
/// several URLs appears several times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Bootstrap {
    /// Creates a new single-member cluster with random ids.
    #[default]
    Alone,
    /// Creates a new cluster together with other members. All of them must be given the same `members` and `token`.
    Static { members: Vec<(String, String)>, token: String },
    /// Joins an existing cluster to which this member has already been added. `members` holds pairs of name and peer URL. The member learns
    /// its id by fetching the member list from one of them, and finding the entry with its own peer URLs.
    Existing { members: Vec<(String, String)> },
}

/// Everything one member needs to start.
#[derive(Clone)]
pub struct Config {
    /// Directory that holds this member's log and state; created if missing.
    pub data_dir: PathBuf,
    /// Human-readable name of the member.
    pub name: String,
    /// URLs under which other members reach this one.
    pub peer_urls: Vec<String>,
    /// Whether a member that already has data adopts the configured `peer_urls` if they differ from its registered ones. It then notifies
    /// the other members that it has moved. etcd instead keeps the URLs that the cluster has registered.
    pub peer_urls_may_change: bool,
    /// The URLs on which to listen for other members; empty for a member that never has peers.
    pub listen_peer_urls: Vec<String>,
    /// How a member without data bootstraps. A member that has data ignores it.
    pub bootstrap: Bootstrap,
    /// The transport to other members. The default is TCP, with TLS for URLs that require it if `peer_tls` has the files.
    pub peer_network: Option<Arc<dyn PeerNetwork>>,
    pub peer_tls: PeerTls,
    /// The URLs that are advertised to clients.
    pub client_urls: Vec<String>,
    /// The cluster id that the data directory must have, if it is known from elsewhere. A directory of another cluster is rejected.
    pub expected_cluster_id: Option<u64>,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    /// The maximum size of a write request, in bytes.
    pub max_request_bytes: usize,
    /// The maximum number of operations in a transaction.
    pub max_txn_ops: usize,
    /// The size of the state in bytes above which writes that need space are refused, or 0 for no quota.
    pub quota_backend_bytes: u64,
    /// The free space in bytes below which the disk counts as low. Writes that need space are then rejected, unless a majority of the
    /// voters still has enough free space. 0 disables the check.
    pub disk_reserve_bytes: u64,
    pub block_cache_bytes: usize,
    /// The size of one log segment file, in bytes. Some segments are retained for members that were offline.
    pub log_segment_bytes: u64,
    pub watch_ring_bytes: usize,
}

impl Config {
    /// Defaults for a member whose data lives in `data_dir`.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            name: "default".to_owned(),
            peer_urls: Vec::new(),
            peer_urls_may_change: false,
            listen_peer_urls: Vec::new(),
            bootstrap: Bootstrap::Alone,
            peer_network: None,
            peer_tls: PeerTls::default(),
            client_urls: Vec::new(),
            expected_cluster_id: None,
            heartbeat: limits::HEARTBEAT,
            election_timeout: limits::ELECTION_TIMEOUT,
            max_request_bytes: limits::MAX_REQUEST_BYTES,
            max_txn_ops: limits::MAX_TXN_OPS,
            quota_backend_bytes: limits::QUOTA_BACKEND_BYTES,
            disk_reserve_bytes: limits::DISK_RESERVE_BYTES,
            block_cache_bytes: limits::BLOCK_CACHE_BYTES,
            log_segment_bytes: limits::LOG_SEGMENT_BYTES,
            watch_ring_bytes: limits::WATCH_RING_BYTES,
        }
    }

    /// How long a request may wait for the cluster to agree on it, as in etcd.
    pub fn request_timeout(&self) -> Duration {
        limits::REQUEST_TIMEOUT + 2 * self.election_timeout
    }

    /// Returns how long a leader may go without a response from a quorum before it stops reporting itself as leader. etcd's leader steps
    /// down after one to two election timeouts.
    pub fn quorum_silence(&self) -> Duration {
        2 * self.election_timeout
    }

    /// Returns the shortest lease TTL that the store grants, in seconds. As in etcd, it is 1.5 election timeouts, rounded up.
    pub fn min_lease_ttl_seconds(&self) -> i64 {
        let millis = self.election_timeout.as_millis() as i64 * 3 / 2;
        (millis + 999) / 1000
    }
}

/// Further settings for [`crate::Store::open_with`]. They are separate from [`Config`], to which no field can be added without breaking
/// compatibility.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// Whether the election timeout stays as configured. Otherwise the configured value is a minimum, and the timeout grows with the
    /// measured round trip.
    pub fixed_timers: bool,
    /// The interval at which this member compares the hash of its data with those of the other members. It also compares them once at
    /// startup. If a majority agrees on a different hash, this member's data is repaired.
    pub hash_check_interval: Option<Duration>,
    /// The advice for an operator if the data is wrong and no healthy majority is left. It is appended to such errors.
    pub recovery_advice: String,
    /// The peer URLs that the other members had recently. If this member's address has changed and it cannot read the membership from its
    /// own state, it announces its new address at these URLs.
    pub known_peer_urls: Vec<String>,
    /// How long all members must have run a version that reads the newest data format before an existing directory is upgraded to that
    /// format; by default an hour.
    pub format_delay: Option<Duration>,
}

impl Options {
    pub(crate) fn advice(&self) -> &str {
        match self.recovery_advice.as_str() {
            "" => "Restore a snapshot, or start the member that has the best data with --force-new-cluster",
            advice => advice,
        }
    }
}

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot use the data directory {}: {source}", .path.display())]
    DataDir { path: PathBuf, source: std::io::Error },
    #[error("the data directory {} is in use by another process", .path.display())]
    Locked { path: PathBuf },
    #[error("the data directory {} belongs to cluster {found:x}, not {expected:x}", .path.display())]
    OtherCluster { path: PathBuf, found: u64, expected: u64 },
    #[error("the data directory {} does not belong to a store: it contains {entry:?}", .path.display())]
    NotAStore { path: PathBuf, entry: String },
    #[error("the data directory {} has format {found}, this program reads format {supported}", .path.display())]
    Format { path: PathBuf, found: String, supported: u32 },
    #[error("the log is damaged: {}: offset {offset}: {reason}", .file.display())]
    LogCorrupt { file: PathBuf, offset: u64, reason: String },
    #[error("reading or writing the log failed: {0}")]
    Log(#[source] std::io::Error),
    #[error("the state database failed: {0}")]
    State(String),
    #[error("cannot listen on {url} for other members: {source}")]
    Listen { url: String, source: std::io::Error },
    #[error("invalid initial cluster: {0}")]
    InitialCluster(String),
    #[error("member {id:x} has already been bootstrapped: the data that was in {} is lost; remove the member and add it again", .path.display())]
    AlreadyBootstrapped { id: u64, path: PathBuf },
    #[error("member {id:x} has been permanently removed from the cluster")]
    Removed { id: u64 },
    #[error("none of the cluster's members responded: {}", .urls.join(", "))]
    NoCluster { urls: Vec<String> },
    #[error("the cluster has no member with the peer URLs {}: add it first", .urls.join(", "))]
    NotAdded { urls: Vec<String> },
    #[error("Raft failed to start: {0}")]
    Raft(String),
}
