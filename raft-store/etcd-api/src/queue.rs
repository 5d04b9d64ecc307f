//! The wait queue of etcd's locks and elections: each waiter has a key under one prefix, and the oldest is first.
//!
//! Upstream: `vendor/go.etcd.io/etcd/client/v3/concurrency`.

use raft_store as store;
use store::{Compare, CompareOp, CompareTarget, KeyRange, KeyValue, RequestOp, ResponseOp};
use tonic::Status;

use crate::front::Front;

/// A client's position in the wait queue of an etcd lock or election.
pub(crate) struct Ticket {
    pub key: Vec<u8>,
    /// The create revision of a client's key in the queue of an etcd lock or election. Clients that joined the queue earlier have smaller
    /// revisions.
    pub revision: i64,
    /// The store's revision at the time when a client joined the wait queue of a lock or an election. That is when the client's key in the
    /// queue was created, or was found to exist already.
    pub header_revision: i64,
    /// The key and value with which this client waits for a lock or an election, if that key already existed when the client joined the
    /// queue.
    pub found: Option<KeyValue>,
    /// Whether this client was first in the wait queue of the lock or election at the revision `header_revision`.
    pub is_first: bool,
}

/// Replaces any gRPC status code but `Unavailable` with `Unknown`, and keeps the message. etcd's Lock and Election services lose the code
/// in the same way, because they call the store through an internal client.
pub(crate) fn without_code(status: Status) -> Status {
    match status.code() {
        tonic::Code::Unavailable => status,
        _ => Status::unknown(status.message()),
    }
}

pub(crate) fn status(error: store::Error) -> Status {
    without_code(crate::error::status(error))
}

/// The TTL in seconds of the lease that is granted when a request names none, as in etcd's clients.
const SESSION_TTL_SECONDS: i64 = 60;

impl Front {
    /// Returns `lease`, or grants a new lease if the request named none.
    pub(crate) async fn session(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = store::LeaseGrantRequest { id: 0, ttl: SESSION_TTL_SECONDS };
        let granted = self.grant_lease(request).await.map_err(without_code)?;
        Ok(granted.id)
    }

    /// Adds a waiter to the queue of a lock or election, by creating a key under `prefix` that is attached to `lease`. Returns the waiter's
    /// position in the queue. If the lease already has a key there, that key is used.
    pub(crate) async fn enqueue(&self, prefix: &[u8], lease: i64, value: bytes::Bytes) -> Result<Ticket, Status> {
        let mut key = prefix.to_vec();
        key.extend(hex_of(lease).into_bytes());
        let put = store::PutRequest { key: key.clone().into(), value, lease, ..Default::default() };
        let get = store::RangeRequest { range: KeyRange::single(key.clone()), ..Default::default() };
        let (response, _) = self
            .run_txn(store::TxnRequest {
                compare: vec![created_at(&key, 0)],
                success: vec![RequestOp::Put(put), RequestOp::Range(oldest_key(prefix))],
                failure: vec![RequestOp::Range(get), RequestOp::Range(oldest_key(prefix))],
                fence: None,
            })
            .await
            .map_err(without_code)?;
        let mut keys = response.responses.into_iter().map(|one| match one {
            ResponseOp::Range(range) => range.kvs.into_iter().next(),
            _ => None,
        });
        let (found, first) = (keys.next().flatten(), keys.next().flatten());
        let revision = found.as_ref().map_or(response.revision, |kv| kv.create_revision);
        Ok(Ticket {
            key,
            revision,
            header_revision: response.revision,
            found,
            is_first: first.is_none_or(|first| first.create_revision == revision),
        })
    }

    /// Returns the key of the last waiter under `prefix` that was created before `revision`, which is the waiter just ahead in the queue of
    /// a lock or election. Also returns the store's revision at the time of the read.
    async fn before(&self, prefix: &[u8], revision: i64) -> Result<(Option<KeyValue>, i64), Status> {
        let request = store::RangeRequest {
            range: KeyRange::prefix(prefix.to_vec()),
            limit: 1,
            sort_target: store::SortTarget::CreateRevision,
            sort_order: store::SortOrder::Descend,
            max_create_revision: revision - 1,
            ..Default::default()
        };
        let response = self.read_keys(request).await.map_err(without_code)?;
        Ok((response.kvs.into_iter().next(), response.revision))
    }

    /// Waits until the caller is first in the queue under `prefix`, which is when all waiter keys created before `revision` have been
    /// deleted.
    pub(crate) async fn wait_first(&self, prefix: &[u8], revision: i64) -> Result<(), Status> {
        loop {
            let (Some(previous), seen) = self.before(prefix, revision).await? else {
                return Ok(());
            };
            let request = store::WatchRequest {
                range: KeyRange::single(previous.key),
                start_revision: seen + 1,
                no_put: true,
                ..Default::default()
            };
            let mut watcher = self.store.watch(request).map_err(status)?;
            tokio::select! {
                gone = watcher.next() => drop(gone.map_err(|error| Status::unavailable(error.to_string()))?),
                () = self.shutdown.cancelled() => return Err(status(store::Error::Stopped)),
            }
        }
    }

    /// Returns the key of the client that is first in the queue of the etcd lock or election under `prefix`. Also returns the store's
    /// revision at the time of the read.
    pub(crate) async fn first(&self, prefix: &[u8]) -> Result<(Option<KeyValue>, i64), Status> {
        let request = oldest_key(prefix);
        let response = self.read_keys(request).await.map_err(without_code)?;
        Ok((response.kvs.into_iter().next(), response.revision))
    }

    /// Removes a client from the queue of an etcd lock or election by deleting its key unconditionally. Returns the store's revision.
    pub(crate) async fn leave(&self, key: impl Into<bytes::Bytes>) -> Result<i64, Status> {
        let request = store::DeleteRangeRequest { range: KeyRange::single(key), prev_kv: false };
        let response = self.delete_keys(request).await.map_err(without_code)?;
        Ok(response.revision)
    }
}

/// Builds the range request for the key under `prefix` that was created first. That key belongs to the client that is first in the queue of
/// an etcd lock or election.
fn oldest_key(prefix: &[u8]) -> store::RangeRequest {
    store::RangeRequest {
        range: KeyRange::prefix(prefix.to_vec()),
        limit: 1,
        sort_target: store::SortTarget::CreateRevision,
        sort_order: store::SortOrder::Ascend,
        ..Default::default()
    }
}

/// Returns a comparison that holds if `key` was created at `revision`, or does not exist if `revision` is 0.
pub(crate) fn created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        range: KeyRange::single(key.to_vec()),
        op: CompareOp::Equal,
        target: CompareTarget::CreateRevision(revision),
    }
}

/// Formats a number as Go's `%x` does.
fn hex_of(number: i64) -> String {
    if number < 0 { format!("-{:x}", number.unsigned_abs()) } else { format!("{number:x}") }
}

/// Returns the key prefix of the waiters for the lock or election `name`.
pub(crate) fn prefix_of(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// A guard that removes a client from the queue of an etcd lock or election if its call is cancelled before its turn.
pub(crate) struct LeaveOnDrop {
    pub front: Front,
    pub key: Option<Vec<u8>>,
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        if let Some(key) = self.key.take() {
            // Not as the caller, whose token may have expired during the wait.
            let store = self.front.store.clone();
            let request = store::DeleteRangeRequest { range: KeyRange::single(key), prev_kv: false };
            tokio::spawn(async move { store.delete_range(request).await });
        }
    }
}
