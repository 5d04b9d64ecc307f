//! The plain request and response types of the store's public API.
//!
//! They follow etcd v3's messages in meaning, hold `Bytes`, and know neither protobuf nor Raft nor RocksDB.
//!
//! Upstream: `vendor/go.etcd.io/etcd/api/v3/etcdserverpb`.

use std::sync::OnceLock;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A key with its value and etcd's bookkeeping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    /// The revision at which the key was last created.
    pub create_revision: i64,
    /// Revision of the last write.
    pub mod_revision: i64,
    /// Number of writes since creation; 1 on create.
    pub version: i64,
    pub value: Bytes,
    /// Lease the key is attached to, 0 for none.
    pub lease: i64,
}

/// A single key, or all keys in `[key, end)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyRange {
    pub key: Bytes,
    pub end: RangeEnd,
}

/// The end of a key range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RangeEnd {
    /// The range holds only its start key.
    #[default]
    Single,
    /// The range ends before this key. An end that is not above the start makes the range empty.
    Before(Bytes),
    /// The range holds every key from its start on.
    Unbounded,
}

impl KeyRange {
    /// Returns the range that holds exactly one key.
    pub fn single(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: RangeEnd::Single }
    }

    /// All keys that start with `prefix`; an empty prefix means every key.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let key: Bytes = prefix.into();
        if key.is_empty() {
            return Self::all();
        }
        let mut end = key.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return Self { key, end: RangeEnd::Before(end.into()) };
            }
        }
        Self { key, end: RangeEnd::Unbounded }
    }

    /// Returns the half-open range `[key, end)`.
    pub fn span(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: RangeEnd::Before(end.into()) }
    }

    /// Returns the range that holds every key.
    pub fn all() -> Self {
        Self { key: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded }
    }

    /// Converts etcd's `key` and `range_end` to a range. An empty end means a single key, and `"\0"` means every key from `key` on.
    pub fn from_etcd(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            b"" => RangeEnd::Single,
            b"\0" => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        Self { key, end }
    }

    /// Whether `key` is in this range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => self.key == key,
            RangeEnd::Before(end) => self.key.as_ref() <= key && key < end.as_ref(),
            RangeEnd::Unbounded => self.key.as_ref() <= key,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

/// A request to read keys. Its bounds on revisions are inclusive, and 0 means no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeRequest {
    pub range: KeyRange,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: i64,
    /// The revision at which to read the keys; 0 or less means the newest.
    pub revision: i64,
    pub sort_target: SortTarget,
    pub sort_order: SortOrder,
    /// Whether to read this member's local state without asking the leader. It is ignored inside a transaction.
    pub serializable: bool,
    pub keys_only: bool,
    pub count_only: bool,
    pub min_mod_revision: i64,
    pub max_mod_revision: i64,
    pub min_create_revision: i64,
    pub max_create_revision: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision when the response was made, which is not necessarily the requested revision.
    pub revision: i64,
    pub kvs: Vec<KeyValue>,
    /// Whether `limit` cut the response short.
    pub more: bool,
    /// The total number of keys in the range, regardless of the limit and filters.
    pub count: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutRequest {
    pub key: Bytes,
    pub value: Bytes,
    /// The lease to attach the key to. 0 means no lease, and detaches the key from its current lease.
    pub lease: i64,
    /// Whether to return the key's previous state.
    pub prev_kv: bool,
    /// Whether to keep the key's current value. The key must then exist, and `value` must be empty.
    pub ignore_value: bool,
    /// Whether to keep the key's current lease. The key must then exist, and `lease` must be 0.
    pub ignore_lease: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    pub revision: i64,
    pub prev_kv: Option<KeyValue>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeRequest {
    pub range: KeyRange,
    /// Whether to return the deleted keys and their values.
    pub prev_kv: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    pub revision: i64,
    pub deleted: i64,
    pub prev_kvs: Vec<KeyValue>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOp {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field of a key that a comparison tests, with the value to compare it to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Bytes),
    Lease(i64),
}

/// A comparison in a transaction. It holds if it is true for every key of its range. If the range is a single key that does not exist, the
/// key's version, revisions and lease count as zero, and a comparison of its `Value` fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    pub range: KeyRange,
    pub op: CompareOp,
    pub target: CompareTarget,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestOp {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
}

/// A transaction: it runs `success` if all of `compare` hold on the state before the transaction, and `failure` otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<RequestOp>,
    pub failure: Vec<RequestOp>,
    /// An optional fencing condition, which makes the transaction take effect only while its writer is still the leader. It is checked
    /// before the comparisons. In nested transactions, only the fence of the outermost one counts.
    pub fence: Option<Fence>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseOp {
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    pub revision: i64,
    /// Whether the comparisons held.
    pub succeeded: bool,
    pub responses: Vec<ResponseOp>,
}

/// A fencing condition on the writer's leadership, which is checked atomically with the write. A write whose fence no longer holds has no
/// effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence(pub(crate) FenceKind);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FenceKind {
    /// The fence holds only if the write is appended to the Raft log in this term. Otherwise the write has no effect.
    Term(u64),
    /// The condition that `key` exists and was created at `create_revision`. A request with this fence fails otherwise.
    Key { key: Bytes, create_revision: i64 },
}

impl Fence {
    /// Returns a fence that holds while the Raft leadership of `term` lasts (see [`Leadership`]).
    pub fn term(term: u64) -> Self {
        Self(FenceKind::Term(term))
    }

    /// Returns a write condition that holds as long as `key` exists with this create revision. A write with such a fence has no effect once
    /// the key has been deleted or recreated.
    pub fn key(key: impl Into<Bytes>, create_revision: i64) -> Self {
        Self(FenceKind::Key { key: key.into(), create_revision })
    }
}

/// The cluster's current leadership, as this member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The leader's member id, if known.
    pub leader: Option<u64>,
    /// Whether this member leads and has applied all entries from earlier terms.
    pub is_leader: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactResponse {
    pub revision: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseGrantRequest {
    /// The id of the lease, or 0 to let the store choose one.
    pub id: i64,
    /// The requested time to live in seconds. It is raised to the minimum if it is lower.
    pub ttl: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseGrantResponse {
    pub revision: i64,
    pub id: i64,
    /// Granted time to live, seconds.
    pub ttl: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRevokeResponse {
    pub revision: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseKeepAliveResponse {
    pub revision: i64,
    pub id: i64,
    /// The lease's new time to live in seconds, or 0 if the lease does not exist.
    pub ttl: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTimeToLiveResponse {
    pub revision: i64,
    pub id: i64,
    /// Remaining seconds; -1 if the lease does not exist.
    pub ttl: i64,
    pub granted_ttl: i64,
    /// The keys that are attached to the lease, in order, if the request asked for them.
    pub keys: Vec<Bytes>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseLeasesResponse {
    pub revision: i64,
    pub ids: Vec<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Put,
    Delete,
}

/// One change of one key, shared by all who watch it.
#[derive(Debug)]
pub struct Event {
    pub kind: EventKind,
    /// The key-value pair after the change. For a delete, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The key-value pair before the change. It is absent for a create and when it has been compacted, and may be present even if the
    /// watcher did not request it.
    pub prev_kv: Option<KeyValue>,
    /// A cache for the API layer's encoding of this event (without `prev_kv`), which the first watcher that needs it fills.
    pub encoded: OnceLock<Bytes>,
}

impl Event {
    /// Returns whether the event is a put that created the key.
    pub fn is_create(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }
}

/// A request to watch a range of keys.
#[derive(Clone, Debug, Default)]
pub struct WatchRequest {
    pub range: KeyRange,
    /// The first revision to deliver, which may be in the future. 0 means the revision after the current one.
    pub start_revision: i64,
    /// Whether events that are read from the stored history must include the key's previous state in `prev_kv`. Other events may include it
    /// in any case.
    pub prev_kv: bool,
    /// Whether to filter out put events.
    pub no_put: bool,
    /// Whether to filter out delete events.
    pub no_delete: bool,
    /// Whether to also return batches without events when the revision has advanced without an event for this watcher.
    pub progress: bool,
}

/// A batch of watch events. It holds whole revisions in order, and each revision is delivered exactly once.
#[derive(Clone, Debug, Default)]
pub struct WatchBatch {
    /// The revision up to and including which all events have been delivered, counting this batch.
    pub revision: i64,
    /// The batch's events, ordered by revision and then by their order within the transaction. They always cover whole revisions.
    pub events: Vec<std::sync::Arc<Event>>,
}

/// A digest of the keys and history at a revision. It is equal on all members with the same compaction revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashKvResponse {
    pub revision: i64,
    pub hash: u32,
    pub compact_revision: i64,
    pub hash_revision: i64,
}

/// The kind of an alarm, which says what is wrong with a member. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// The member's quota or disk is used up, so writes that need space are rejected.
    NoSpace = 1,
    /// The member's data is damaged or differs from the other members', so all requests are rejected.
    Corrupt = 2,
}

impl AlarmKind {
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(AlarmKind::NoSpace),
            2 => Some(AlarmKind::Corrupt),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alarm {
    pub member_id: u64,
    pub kind: AlarmKind,
}

/// The response to an alarm request, with the alarms that it listed, activated or deactivated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlarmResponse {
    pub revision: i64,
    pub alarms: Vec<Alarm>,
}

/// A summary of a snapshot file's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// A hash over all rows of the snapshot.
    pub hash: u32,
    pub revision: i64,
    /// The number of key versions in the snapshot's history.
    pub total_key: u64,
    /// The size of the snapshot file, in bytes.
    pub total_size: u64,
    /// The id of the cluster that the snapshot was taken of.
    pub cluster_id: u64,
}

/// One member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

/// A summary of this member's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub cluster_id: u64,
    pub member_id: u64,
    pub leader: Option<u64>,
    pub is_learner: bool,
    pub raft_term: u64,
    pub raft_index: u64,
    pub raft_committed_index: u64,
    pub raft_applied_index: u64,
    pub revision: i64,
    pub compacted_revision: i64,
    /// The size in bytes of the state database's files, but at least `db_size_in_use`, as etcd's tools assume.
    pub db_size: u64,
    /// The uncompressed bytes of all stored versions of keys, and of leases. The quota counts these.
    pub db_size_in_use: u64,
    pub members: Vec<Member>,
}
