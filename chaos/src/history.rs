//! The format of a run's history: the calls that were made and what was observed. Workloads write it, and checkers read it.
//!
//! Times are nanoseconds on the run's single monotonic clock. This module must not know how calls are made or checked.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

pub type Nanos = u64;
pub type Value = Arc<str>;

/// The key spaces of a run. Each space is used by one kind of workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Space {
    /// Single keys that are used for put, get, compare-and-swap and delete.
    Register,
    /// Keys that hold comma-separated numbers, which are appended by compare-and-swap.
    List,
    /// A key space of two keys that are always written together.
    Pair,
    /// Keys that are attached to a lease.
    Lease,
    /// Election keys, attached to a lease. The client that holds such a key is the leader.
    Leader,
    /// Keys that a client writes only while it is the leader, which means that it holds an election key.
    Fenced,
}

const SPACES: [(Space, &str); 6] = [
    (Space::Register, "register"),
    (Space::List, "list"),
    (Space::Pair, "pair"),
    (Space::Lease, "lease"),
    (Space::Leader, "leader"),
    (Space::Fenced, "fenced"),
];

/// The prefix of all keys that a run writes.
pub const PREFIX: &str = "/chaos/";

impl Space {
    /// Returns the key prefix of this key space. All of its keys have the prefix, and no other key has it.
    pub fn prefix(self) -> String {
        let named = SPACES.iter().find(|(space, _)| *space == self);
        let name = named.expect("every space has a name").1;
        format!("{PREFIX}{name}/")
    }
}

/// A store key that the test workload uses. Keys with the same `space` and `number` belong to one logical object, and `slot` distinguishes
/// the keys of that object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    pub space: Space,
    pub number: u32,
    pub slot: u8,
}

impl Key {
    pub fn new(space: Space, number: u32, slot: u8) -> Self {
        Self { space, number, slot }
    }

    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?.strip_prefix(PREFIX)?;
        let mut parts = text.split('/');
        let name = parts.next()?;
        let (space, _) = SPACES.iter().find(|(_, known)| *known == name)?;
        let key = Self::new(*space, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        parts.next().is_none().then_some(key)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:06}/{}", self.space.prefix(), self.number, self.slot)
    }
}

impl Serialize for Key {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// One call of one client.
#[derive(Clone, Debug, Serialize)]
pub struct Operation {
    pub client: u32,
    /// The index of the member that was called.
    pub member: usize,
    pub invoke: Nanos,
    /// The time at which the call got its response or was abandoned.
    pub done: Nanos,
    pub call: Call,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    Transaction(Transaction),
    Grant { ttl_seconds: i64 },
    KeepAlive { lease: i64 },
    Revoke { lease: i64 },
}

/// A transaction that performs its `writes` if all its conditions hold. If a condition fails or it has no writes, it performs its `reads`
/// instead.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Transaction {
    pub conditions: Vec<Condition>,
    /// The keys to write and their values, where `None` deletes the key. All puts use the transaction's lease, which is 0 for no lease.
    pub writes: Vec<(Key, Option<Value>)>,
    pub lease: i64,
    pub reads: Vec<Key>,
    /// Whether the read is serializable, so that it may return stale data.
    pub serializable: bool,
}

/// A transaction's condition that a key holds a value. `by` says what the server is asked to compare: the value itself, or the key's
/// modification or create revision.
#[derive(Clone, Debug, Serialize)]
pub struct Condition {
    pub key: Key,
    /// The expected value, or `None` if the key must not exist.
    pub value: Option<Value>,
    pub by: By,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum By {
    Value,
    Modified(i64),
    Created(i64),
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Done {
        /// The revision in the response header, or 0 if the response has none.
        revision: i64,
        succeeded: bool,
        /// The result of each read, if the transaction did not write.
        seen: Vec<Option<Seen>>,
    },
    /// A lease and its granted TTL. A TTL of 0 means that the lease does not exist.
    Lease { lease: i64, ttl_seconds: i64 },
    /// The call got an error or no response. It may have taken effect, may still take effect, or may never do so.
    Unknown { error: String },
}

/// The state of a key as a response reported it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Seen {
    pub value: Value,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// One change in the store's own history: a put, or a deletion if `put` is `None`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Event {
    pub revision: i64,
    pub key: Key,
    pub put: Option<Seen>,
}

/// The responses that one watcher received over one stream.
#[derive(Clone, Debug, Serialize)]
pub struct Session {
    pub watcher: u32,
    pub member: usize,
    pub start_revision: i64,
    pub prev_kv: bool,
    /// The group of test keys that is watched, or `None` if all groups are watched.
    pub space: Option<Space>,
    pub responses: Vec<Response>,
    /// The compaction revision, if the stream ended because its history was compacted.
    pub compacted: Option<i64>,
    /// Whether this watch stream stayed open until the end of the chaos run.
    pub to_the_end: bool,
}

/// One watch response. A response without events is a progress notification up to its revision.
#[derive(Clone, Debug, Serialize)]
pub struct Response {
    pub at: Nanos,
    pub header_revision: i64,
    pub events: Vec<Mark>,
}

/// A compact form of a watch event, small enough to keep millions in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Mark {
    pub revision: i64,
    pub digest: u64,
}

impl Mark {
    /// Reduces a watch event to its revision and a hash. `before` is the key's previous state, which is included in the hash for watchers
    /// that request it.
    pub fn of(event: &Event, before: Option<&Seen>) -> Self {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let mut hasher = DefaultHasher::new();
        (event, before).hash(&mut hasher);
        Self { revision: event.revision, digest: hasher.finish() }
    }
}

/// The deletion of a key, as a watcher saw it.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Gone {
    pub key: Key,
    pub revision: i64,
    pub at: Nanos,
}

/// The state of a member at the end of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MemberEnd {
    pub name: String,
    pub hash: u32,
    pub hash_revision: i64,
    /// A digest of the store's event history, as read from this member.
    pub events: u64,
    /// The reason why the member's state could not be read, if it could not.
    pub missing: Option<String>,
}

impl MemberEnd {
    /// Records whether the component `name` was healthy at the end of the run, given the `result` of checking it. It is for components
    /// that, unlike store members, have no history to compare.
    pub fn of(name: impl Into<String>, result: anyhow::Result<()>) -> Self {
        Self { name: name.into(), missing: result.err().map(|error| format!("{error:#}")), ..Self::default() }
    }
}

/// One recorded action of a test database on its volume, such as opening the volume or syncing a value to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VolumeUse {
    /// The name of the volume's claim.
    pub volume: String,
    pub node: String,
    /// The pod's uid.
    pub pod: String,
    pub did: Did,
}

/// An action that a test database performed on its volume. The values that a database writes are consecutive numbers from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Did {
    /// The test database has started. It writes consecutive numbers to its file, and this is the last number that it found there. It is
    /// `None` if the numbers in the file have a gap.
    Open(Option<u64>),
    /// The database has synced this value to disk and acknowledged it to clients.
    Acknowledge(u64),
}

/// A fault that a machine can detect by itself, and how the machine reacted to it.
#[derive(Clone, Debug, Serialize)]
pub struct Symptom {
    /// The time of the fault, since the start of the run.
    pub at: Duration,
    pub fault: String,
    pub machine: String,
    pub noticed: Noticed,
}

/// How a machine reacted to a fault. Durations are measured from the fault.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Noticed {
    /// The machine's health checks reported the cause of the fault, this long after the fault was injected.
    Shown(Duration),
    /// The machine did not report the fault. `health` is its last health response.
    Not { health: String },
}

impl fmt::Display for Noticed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shown(after) => write!(f, "shown after {:.1} s", after.as_secs_f64()),
            Self::Not { .. } => f.write_str("not noticed"),
        }
    }
}

/// The outcome of waiting for a cluster with nodes to recover after faults.
#[derive(Clone, Debug, Serialize)]
pub struct Recovery {
    /// When the last fault ended, since the start of the run.
    pub at: Duration,
    /// The time from the end of the last fault until new pods had started and all pods reached each other, or until the wait timed out.
    pub took: Duration,
    /// The check that still failed when the wait timed out, if any.
    pub failure: Option<String>,
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let took = self.took.as_secs_f64();
        match &self.failure {
            None => write!(f, "recovered after {took:.1} s"),
            Some(failure) => write!(f, "not recovered after {took:.1} s: {failure}"),
        }
    }
}

/// What happened to the pods of a node with small resource limits when one of the node's resources was exhausted.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Exhaustion {
    /// The time of the fault, since the start of the run.
    pub at: Duration,
    pub fault: String,
    /// The node's pods in the order in which upstream's kubelet would evict them, up to and including the pod that exhausted the node's
    /// resource.
    pub ranking: Vec<String>,
    /// The evicted pods, in the order of their Events.
    pub evicted: Vec<String>,
    /// Whether the kernel OOM-killed the pod that exhausted the resource.
    pub was_oom_killed: bool,
    /// The pods that stopped running without being evicted, other than the pod that exhausted the resource.
    pub harmed: Vec<String>,
    /// The reason why the node did not recover from the resource exhaustion, or `None` if it did.
    pub failure: Option<String>,
}

/// The requests of a client to a load balancer's address, and their results, during a partial failure of the cluster.
#[derive(Clone, Debug, Serialize)]
pub struct PartialFailure {
    pub fault: String,
    /// Whether the load balancer's address must stay on its node, because the fault gives it no reason to move.
    pub must_stay: bool,
    pub samples: Vec<Sample>,
}

/// One request to a load balancer's address during a partial failure.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// The time between the fault and this request.
    pub after: Duration,
    pub is_served: bool,
    /// The node to which the client sent the request, because it believed that this node held the load balancer's address.
    pub holder: Option<usize>,
    /// Whether the node that runs the Service's pod was Ready, or `None` if no master responded.
    pub is_ready: Option<bool>,
}

/// The machines that replied to one ARP request for an announced address.
#[derive(Clone, Debug, Serialize)]
pub struct Holders {
    /// The time of this ARP request, measured from the first request.
    pub at: Duration,
    pub address: Ipv4Addr,
    pub macs: BTreeSet<String>,
}

/// Everything that was recorded during a run.
#[derive(Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub sessions: Vec<Session>,
    pub gone: Vec<Gone>,
    /// The store's own history from the first revision of the run to the last, in order.
    pub events: Vec<Event>,
    pub members: Vec<MemberEnd>,
    /// The recorded actions of the test databases on their volumes, such as opening a volume or syncing a value to it. They are in
    /// chronological order across all nodes.
    pub volumes: Vec<VolumeUse>,
    pub symptoms: Vec<Symptom>,
    pub recoveries: Vec<Recovery>,
    pub exhaustions: Vec<Exhaustion>,
    pub partial_failures: Vec<PartialFailure>,
    pub holders: Vec<Holders>,
    pub probes: Vec<testbed::probe::Sample>,
    /// When the workload had ended and the faults were healed.
    pub ended: Nanos,
}

impl Operation {
    /// If this operation is a transaction that got a response, returns the transaction, the response's revision, whether it succeeded, and
    /// what it read.
    pub fn answered(&self) -> Option<(&Transaction, i64, bool, &[Option<Seen>])> {
        match (&self.call, &self.outcome) {
            (Call::Transaction(transaction), Outcome::Done { revision, succeeded, seen }) => {
                Some((transaction, *revision, *succeeded, seen))
            }
            _ => None,
        }
    }

    /// Returns whether the operation is known to have written something.
    pub fn wrote(&self) -> bool {
        self.answered().is_some_and(|(transaction, _, succeeded, _)| succeeded && !transaction.writes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chaos_workload_keys_round_trip_through_their_text_form() {
        for (space, _) in SPACES {
            let key = Key::new(space, 17, 1);
            assert_eq!(Key::parse(key.to_string().as_bytes()), Some(key));
        }
        assert_eq!(Key::parse(b"/other/1"), None);
    }
}
