//! The store, as the API server sees it: an ordered map of bytes with revisions.
//!
//! This trait is the only interface from the control plane to its datastore. It uses etcd's concepts (revision, lease, transaction, watch,
//! compaction), so that both the embedded store and an external etcd can implement it. It is independent of Kubernetes types and of how the
//! store is implemented.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/interfaces.go`.

use bytes::Bytes;
use dyn_async::dyn_async;

/// A point in the store's history. Grows by one with every transaction that changes something; never goes back.
pub type Revision = u64;

/// The largest request that the API server accepts, in bytes.
pub(crate) const REQUEST_BYTES_LIMIT: usize = 3 << 20;

/// A key in the store, with its value, revisions and lease as they were at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: Bytes,
    pub value: Bytes,
    /// The revision of the put that created the key. A key that is deleted and put again gets a new create revision.
    pub create_revision: Revision,
    /// Revision of the newest put.
    pub mod_revision: Revision,
    /// The lease that the key is attached to, 0 for none.
    pub lease: i64,
}

/// The half-open interval of keys `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: Bytes,
}

impl KeyRange {
    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: &[u8]) -> Self {
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                break;
            }
        }
        Self { start: Bytes::copy_from_slice(prefix), end: end.into() }
    }
}

/// The result of a range read.
#[derive(Clone, Debug, Default)]
pub struct RangeResult {
    pub entries: Vec<Entry>,
    /// Whether the range has more entries than the limit allowed to return.
    pub more: bool,
    /// The number of entries in the whole range at the revision that was read, regardless of the request's limit.
    pub count: u64,
    /// The store's revision when the read was served.
    pub revision: Revision,
}

/// A condition of a transaction. A missing key has modification revision 0.
#[derive(Clone, Debug)]
pub enum Compare {
    ModRevision { key: Bytes, revision: Revision },
    CreateRevision { key: Bytes, revision: Revision },
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub enum Op {
    Get {
        key: Bytes,
    },
    /// Writes a value. A `lease` of 0 attaches the key to no lease.
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Delete {
        key: Bytes,
    },
}

/// A transaction, applied at one revision: it runs `then` if every compare holds, and `otherwise` if not.
#[derive(Clone, Debug, Default)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub then: Vec<Op>,
    pub otherwise: Vec<Op>,
    /// An opaque token that identifies the writer's leadership. If it is set, the store rejects the transaction once another process has
    /// become the leader.
    pub fence: Option<Bytes>,
}

/// Returns the bytes of a stored object that do not count against the store's limit on a write: the backslashes of JSON. Kubernetes stores
/// protobuf, and so takes a ConfigMap with 1 MiB of quotes. With the most that is allowed here, an object still fits into a request.
pub fn escape_bytes(json: &[u8]) -> usize {
    const MOST: usize = 1280 << 10;
    /// A smaller object is far below the limit, and is not searched.
    const LARGE: usize = 256 << 10;
    if json.len() < LARGE { 0 } else { json.iter().filter(|byte| **byte == b'\\').take(MOST).count() }
}

/// The result of a transaction.
#[derive(Clone, Debug)]
pub struct TxnResult {
    pub succeeded: bool,
    /// The store's revision after the transaction, which is the resourceVersion of the objects that it wrote.
    pub revision: Revision,
    /// The results of the `Get` operations in the branch of the transaction that ran, in order.
    pub gets: Vec<Option<Entry>>,
}

/// One change of one key.
#[derive(Clone, Debug)]
pub struct StoreEvent {
    pub key: Bytes,
    /// The revision of the change.
    pub revision: Revision,
    /// The key's entry after the event, or `None` if the event deleted the key.
    pub current: Option<Entry>,
    /// The key's entry before the event. It is `None` if the event created the key, or if compaction has removed the entry.
    pub previous: Option<Entry>,
}

/// A batch of watch events, in order. It contains only whole revisions. An empty batch reports the watch's progress.
#[derive(Clone, Debug, Default)]
pub struct WatchBatch {
    pub events: Vec<StoreEvent>,
    /// The revision up to which every change in the watched range has been delivered.
    pub revision: Revision,
}

/// A running watch.
#[dyn_async]
pub trait StoreWatch: Send {
    /// Waits for the watch's next batch of events, and returns it.
    async fn next(&mut self) -> Result<WatchBatch, StoreError>;
}

/// The reason why a store operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("required revision {requested} has been compacted, the oldest is {compacted}")]
    Compacted { requested: Revision, compacted: Revision },
    #[error("required revision {0} is a future revision")]
    FutureRevision(Revision),
    /// The write's leadership fence no longer holds, because another process is the leader.
    #[error("the writer is no longer the leader")]
    Fenced,
    #[error("the write is too large")]
    TooLarge,
    /// The request was rejected before anything was written, and can be retried.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The outcome is unknown: the write may or may not have been committed.
    #[error("the outcome of the write is unknown: {0}")]
    Unknown(String),
    #[error("the store is out of space: `xebec status` names the cause and the fix")]
    NoSpace,
    /// The store is permanently closed and will answer no more requests.
    #[error("the store was shut down")]
    Closed,
    #[error("store error: {0}")]
    Internal(String),
}

/// The datastore.
#[dyn_async]
pub trait Store: Send + Sync + 'static {
    /// Reads one key linearizably. Returns its entry if it exists, and the store's revision.
    async fn get(&self, key: &[u8]) -> Result<(Option<Entry>, Revision), StoreError>;

    /// Returns the entries of a range in key order. A `revision` of 0 is a linearizable read of the latest state, and a `limit` of 0 means
    /// no limit.
    async fn range(&self, range: KeyRange, limit: usize, revision: Revision) -> Result<RangeResult, StoreError>;

    /// Returns all keys in `range` at `revision`, in order.
    async fn keys(&self, range: KeyRange, revision: Revision) -> Result<Vec<Bytes>, StoreError> {
        let entries = self.range(range, 0, revision).await?.entries;
        Ok(entries.into_iter().map(|entry| entry.key).collect())
    }

    async fn txn(&self, txn: Txn) -> Result<TxnResult, StoreError>;

    /// Watches every change in `range`, starting at the revision `from` (inclusive).
    async fn watch(&self, range: KeyRange, from: Revision) -> Result<Box<dyn StoreWatch>, StoreError>;

    /// Watches like [`Store::watch`], but events may omit the previous value if it would have to be decrypted. It is meant for the watch
    /// cache, which already holds the previous values of Secrets.
    async fn watch_for_cache(&self, range: KeyRange, from: Revision) -> Result<Box<dyn StoreWatch>, StoreError> {
        self.watch(range, from).await
    }

    /// Returns a revision that includes every write that any member acknowledged before this call (Raft's ReadIndex). The local member has
    /// already applied that revision.
    async fn read_index(&self) -> Result<Revision, StoreError>;

    /// Returns a revision like [`Store::read_index`], for a periodic check. It may take longer, and cost less.
    async fn unhurried_read_index(&self) -> Result<Revision, StoreError> {
        self.read_index().await
    }

    /// Returns the revision up to which this member has applied changes and passed them to its watches.
    fn applied(&self) -> Revision;

    /// Returns whether the store would commit the renewal of a Lease now. It writes nothing to find out.
    fn commits(&self) -> bool {
        true
    }

    /// Returns how fast work that can wait may rewrite objects, or `None` without a limit. Near the quota, compaction must keep up with it.
    fn bulk_bytes_per_second(&self) -> Option<std::num::NonZeroU64> {
        None
    }

    /// Returns whether this member has stopped applying changes because its data is damaged.
    fn is_stalled(&self) -> bool;

    /// Forgets history before `revision`.
    async fn compact(&self, revision: Revision) -> Result<(), StoreError>;

    /// Grants a lease of `ttl_seconds` that is never renewed. Its keys are deleted when it expires.
    async fn lease_grant(&self, ttl_seconds: i64) -> Result<i64, StoreError>;
}
