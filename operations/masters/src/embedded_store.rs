//! Implements the API server's `Store` trait on top of the embedded datastore.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/etcd3`.

mod essential;
mod renewal;

use std::time::Duration;

use api_server::{
    Compare, Entry, KeyRange, Op, RangeResult, Revision, Store, StoreError, StoreEvent, StoreWatch, Txn, TxnResult,
    WatchBatch, escape_bytes,
};
use bytes::Bytes;
use dyn_async::dyn_async;
use raft_store as store;
use tokio::sync::watch;

use essential::is_essential;

/// A member of the embedded store as the control plane's datastore.
pub struct EmbeddedStore {
    store: store::Store,
    applied: watch::Receiver<i64>,
}

impl EmbeddedStore {
    pub fn new(store: store::Store) -> Self {
        Self { applied: store.applied(), store }
    }

    /// Returns whether this member has applied revision `at`. A revision never changes, so the member can then read it without a round trip
    /// to the leader. Revision 0 means the newest one, which only the leader knows.
    fn has_applied(&self, at: Revision) -> bool {
        (1..=self.applied()).contains(&at)
    }

    /// Returns how long the transaction may be delayed so that it can be batched with other writes. Returns `None` unless the transaction
    /// renews a Lease.
    fn renewal_delay(&self, txn: &Txn) -> Option<Duration> {
        let (key, new) = renewal::written_lease(txn)?;
        let request = store::RangeRequest { range: store::KeyRange::single(key.clone()), ..Default::default() };
        let stored = self.store.range_serializable(&request).ok()?;
        renewal::max_delay(&stored.kvs.first()?.value, new)
    }
}

/// Returns the fencing token of a leader, which is the Raft term that it was elected in.
pub fn fence_of_term(term: u64) -> Bytes {
    Bytes::copy_from_slice(&term.to_be_bytes())
}

fn parse_fence(fence: &[u8]) -> Result<store::Fence, StoreError> {
    let term = fence.try_into().map_err(|_| StoreError::Internal("malformed fencing token".into()))?;
    Ok(store::Fence::term(u64::from_be_bytes(term)))
}

/// Converts the store's revision, an `i64` as in etcd that is never negative, to the control plane's type.
fn revision(revision: i64) -> Revision {
    revision.max(0) as Revision
}

fn to_signed(revision: Revision) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

fn range(range: KeyRange) -> store::KeyRange {
    if range.end.is_empty() {
        store::KeyRange { key: range.start, end: store::RangeEnd::Unbounded }
    } else {
        store::KeyRange::span(range.start, range.end)
    }
}

fn entry(kv: store::KeyValue) -> Entry {
    Entry {
        key: kv.key,
        value: kv.value,
        create_revision: revision(kv.create_revision),
        mod_revision: revision(kv.mod_revision),
        lease: kv.lease,
    }
}

fn compare(compare: Compare) -> store::Compare {
    let (key, target) = match compare {
        Compare::ModRevision { key, revision } => (key, store::CompareTarget::ModRevision(to_signed(revision))),
        Compare::CreateRevision { key, revision } => (key, store::CompareTarget::CreateRevision(to_signed(revision))),
    };
    store::Compare { range: store::KeyRange::single(key), op: store::CompareOp::Equal, target }
}

fn operation(op: Op) -> store::RequestOp {
    match op {
        Op::Get { key } => {
            store::RequestOp::Range(store::RangeRequest { range: store::KeyRange::single(key), ..Default::default() })
        }
        Op::Put { key, value, lease } => {
            store::RequestOp::Put(store::PutRequest { key, value, lease, ..Default::default() })
        }
        Op::Delete { key } => store::RequestOp::DeleteRange(store::DeleteRangeRequest {
            range: store::KeyRange::single(key),
            prev_kv: false,
        }),
    }
}

fn error(error: store::Error) -> StoreError {
    use store::Error;
    match error {
        Error::Compacted { compact_revision } => {
            StoreError::Compacted { requested: 0, compacted: revision(compact_revision) }
        }
        Error::FutureRevision { revision: asked } => StoreError::FutureRevision(revision(asked)),
        Error::Fenced => StoreError::Fenced,
        Error::RequestTooLarge => StoreError::TooLarge,
        Error::NoSpace => StoreError::NoSpace,
        Error::OutcomeUnknown(why) => StoreError::Unknown(why),
        error @ (Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost) => StoreError::Unknown(error.to_string()),
        error @ (Error::NoLeader
        | Error::LeaderChanged
        | Error::NotLeader { .. }
        | Error::Timeout
        | Error::TimeoutApplied
        | Error::MemberRemoved
        | Error::TooManyRequests) => StoreError::Unavailable(error.to_string()),
        Error::Stopped => StoreError::Closed,
        error => StoreError::Internal(error.to_string()),
    }
}

fn event(event: &store::Event) -> StoreEvent {
    StoreEvent {
        key: event.kv.key.clone(),
        revision: revision(event.kv.mod_revision),
        current: (event.kind == store::EventKind::Put).then(|| entry(event.kv.clone())),
        previous: event.prev_kv.clone().map(entry),
    }
}

/// Returns the bytes of a transaction that do not count against the limit on an object's size: the object's escapes, and the entries of the
/// change journal, which records changes for `xebec undo`.
fn uncounted_bytes(txn: &Txn) -> usize {
    /// The maximum number of bytes that one operation adds to an encoded transaction, beyond its key and its value.
    const OVERHEAD: usize = 32;
    let sizes = txn.then.iter().map(|op| match op {
        Op::Put { key, value, .. } if key.starts_with(history::PREFIX.as_bytes()) => key.len() + value.len() + OVERHEAD,
        Op::Put { value, .. } => escape_bytes(value),
        _ => 0,
    });
    sizes.sum()
}

async fn run(member: &store::Store, txn: Txn) -> Result<TxnResult, StoreError> {
    // The write of a Service has an operation for each node port that it takes or releases.
    let member = member.with_extra_txn_ops(usize::from(u16::MAX)).with_extra_request_bytes(uncounted_bytes(&txn));
    let request = store::TxnRequest {
        compare: txn.compares.into_iter().map(compare).collect(),
        success: txn.then.into_iter().map(operation).collect(),
        failure: txn.otherwise.into_iter().map(operation).collect(),
        fence: txn.fence.as_deref().map(parse_fence).transpose()?,
    };
    let reply = member.txn(request).await.map_err(error)?;
    let gets = reply.responses.into_iter().filter_map(|response| match response {
        store::ResponseOp::Range(found) => Some(found.kvs.into_iter().next().map(entry)),
        _ => None,
    });
    Ok(TxnResult { succeeded: reply.succeeded, revision: revision(reply.revision), gets: gets.collect() })
}

struct EmbeddedWatch(store::Watcher);

#[dyn_async]
impl StoreWatch for EmbeddedWatch {
    async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        match self.0.next().await {
            Ok(batch) => Ok(WatchBatch {
                events: batch.events.iter().map(|e| event(e)).collect(),
                revision: revision(batch.revision),
            }),
            Err(store::WatchError::Compacted { compact_revision }) => {
                Err(StoreError::Compacted { requested: 0, compacted: revision(compact_revision) })
            }
            Err(store::WatchError::Closed) => Err(StoreError::Closed),
            Err(store::WatchError::Storage(why)) => Err(StoreError::Internal(why)),
        }
    }
}

#[dyn_async]
impl Store for EmbeddedStore {
    async fn get(&self, key: &[u8]) -> Result<(Option<Entry>, Revision), StoreError> {
        let range = store::KeyRange::single(Bytes::copy_from_slice(key));
        let reply = self.store.range(store::RangeRequest { range, ..Default::default() }).await.map_err(error)?;
        Ok((reply.kvs.into_iter().next().map(entry), revision(reply.revision)))
    }

    async fn range(&self, keys: KeyRange, limit: usize, at: Revision) -> Result<RangeResult, StoreError> {
        let request = store::RangeRequest {
            range: range(keys),
            limit: i64::try_from(limit).unwrap_or(i64::MAX),
            revision: to_signed(at),
            serializable: self.has_applied(at),
            ..Default::default()
        };
        let reply = self.store.range(request).await.map_err(error)?;
        Ok(RangeResult {
            entries: reply.kvs.into_iter().map(entry).collect(),
            more: reply.more,
            count: u64::try_from(reply.count).unwrap_or(0),
            revision: revision(reply.revision),
        })
    }

    async fn keys(&self, keys: KeyRange, at: Revision) -> Result<Vec<Bytes>, StoreError> {
        let request = store::RangeRequest {
            range: range(keys),
            revision: to_signed(at),
            serializable: self.has_applied(at),
            keys_only: true,
            ..Default::default()
        };
        let reply = self.store.range(request).await.map_err(error)?;
        Ok(reply.kvs.into_iter().map(|kv| kv.key).collect())
    }

    async fn txn(&self, txn: Txn) -> Result<TxnResult, StoreError> {
        if !self.store.is_out_of_space() {
            return match self.renewal_delay(&txn) {
                Some(delay) => run(&self.store.with_max_delay(delay), txn).await,
                None => run(&self.store, txn).await,
            };
        }
        if is_essential(&txn) {
            match run(&self.store.with_reserve(), txn.clone()).await {
                // An alarm refuses these too.
                Err(StoreError::NoSpace) => {}
                outcome => return outcome,
            }
        }
        // A transaction whose conditions fail needs no space: "already exists" is how a start learns that its objects are there.
        let conditions = Txn { compares: txn.compares.clone(), otherwise: txn.otherwise.clone(), ..Txn::default() };
        match run(&self.store, conditions).await? {
            failed if !failed.succeeded => Ok(failed),
            _ => run(&self.store, txn).await,
        }
    }

    async fn watch(&self, keys: KeyRange, from: Revision) -> Result<Box<dyn StoreWatch>, StoreError> {
        let request = store::WatchRequest {
            range: range(keys),
            start_revision: to_signed(from),
            prev_kv: true,
            progress: true,
            ..Default::default()
        };
        Ok(Box::new(EmbeddedWatch(self.store.watch(request).map_err(error)?)))
    }

    async fn read_index(&self) -> Result<Revision, StoreError> {
        self.store.read_index().await.map(revision).map_err(error)
    }

    async fn unhurried_read_index(&self) -> Result<Revision, StoreError> {
        self.store.unhurried().read_index().await.map(revision).map_err(error)
    }

    fn applied(&self) -> Revision {
        revision(*self.applied.borrow())
    }

    fn commits(&self) -> bool {
        self.store.commits()
    }

    fn bulk_bytes_per_second(&self) -> Option<std::num::NonZeroU64> {
        crate::early_compaction::bulk_bytes_per_second(self.store.used_bytes(), self.store.quota_bytes())
    }

    fn is_stalled(&self) -> bool {
        self.store.is_stalled()
    }

    async fn compact(&self, at: Revision) -> Result<(), StoreError> {
        self.store.compact(to_signed(at), false).await.map(drop).map_err(error)
    }

    async fn lease_grant(&self, ttl_seconds: i64) -> Result<i64, StoreError> {
        let request = store::LeaseGrantRequest { id: 0, ttl: ttl_seconds };
        self.store.lease_grant(request).await.map(|lease| lease.id).map_err(error)
    }
}
