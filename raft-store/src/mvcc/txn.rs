//! Applies puts, deletes and transactions to the store's key-value state. All changes of one such write get the same revision.
//!
//! A write is checked completely before it changes anything, so no write ever fails half way.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/txn`.

mod reads;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::engine::{EngineError, Family, Overlay, Read, Step, WriteSet};
use super::history;
use super::keys::{self, Revision};
use super::range;
use super::read_budget::ReadBudget;
use super::record::{Change, Current, Version};
use super::{Failure, RevisionBounds};
use crate::invariant::invariant;
use crate::planted::{Bug, planted};
use crate::*;
pub use reads::{is_read_only, is_serializable, measure, read_only};

/// One write in progress. All its changes share one revision.
pub struct Write<'a, 'e> {
    pub view: &'a mut Overlay<'e>,
    /// The store's newest revision and its compaction revision before this write.
    pub before: RevisionBounds,
    pub events: &'a mut Vec<Arc<Event>>,
    changes: u32,
}

impl<'a, 'e> Write<'a, 'e> {
    pub fn new(view: &'a mut Overlay<'e>, before: RevisionBounds, events: &'a mut Vec<Arc<Event>>) -> Self {
        Self { view, before, events, changes: 0 }
    }

    /// Returns the store's revision including the changes that this write has made so far.
    pub fn revision(&self) -> i64 {
        self.before.revision + i64::from(self.changes > 0)
    }

    fn horizon(&self) -> RevisionBounds {
        RevisionBounds { revision: self.revision(), ..self.before }
    }

    fn next_revision(&mut self) -> Revision {
        let revision = Revision { main: self.before.revision + 1, sub: self.changes };
        self.changes += 1;
        revision
    }

    pub fn put(&mut self, request: PutRequest) -> Result<PutResponse, Failure> {
        self.check_put(&request)?;
        self.run_put(request)
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), Failure> {
        if (request.ignore_value || request.ignore_lease) && range::current(self.view, &request.key)?.is_none() {
            return Err(Error::KeyNotFound.into());
        }
        if request.lease != 0 && self.view.get(Family::Leases, &keys::lease_key(request.lease))?.is_none() {
            return Err(Error::LeaseNotFound.into());
        }
        Ok(())
    }

    fn run_put(&mut self, request: PutRequest) -> Result<PutResponse, Failure> {
        let previous = range::current(self.view, &request.key)?;
        let modified = self.next_revision();
        let kept = previous.as_ref();
        let next = Current {
            create_revision: kept.map_or(modified.main, |kept| kept.create_revision),
            modified,
            version: kept.map_or(0, |kept| kept.version) + 1,
            lease: match kept {
                Some(kept) if request.ignore_lease => kept.lease,
                _ => request.lease,
            },
            value: match kept {
                Some(kept) if request.ignore_value => kept.value.clone(),
                _ => request.value,
            },
        };
        move_lease(self.view.writes, &request.key, kept.map_or(0, |kept| kept.lease), next.lease);
        self.record(&request.key, kept, Some(&next));
        let prev_kv = previous.map(|previous| previous.into_key_value(request.key.clone()));
        let kv = next.into_key_value(request.key);
        self.emit(EventKind::Put, kv, prev_kv.clone());
        Ok(PutResponse { revision: modified.main, prev_kv: prev_kv.filter(|_| request.prev_kv) })
    }

    /// Writes the database rows for one change of `key` from `previous` to `next`. If `next` is `None`, the change is a deletion.
    fn record(&mut self, key: &Bytes, previous: Option<&Current>, next: Option<&Current>) {
        let modified = match next {
            Some(next) => next.modified,
            None => self.next_revision(),
        };
        invariant(previous.is_none_or(|previous| previous.modified.main <= modified.main), "a key's revisions ascend");
        write_change(self.view.writes, key, modified, previous, next);
    }

    fn emit(&mut self, kind: EventKind, kv: KeyValue, prev_kv: Option<KeyValue>) {
        self.events.push(Arc::new(Event { kind, kv, prev_kv, encoded: OnceLock::new() }));
    }

    pub fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Failure> {
        let doomed = self.keys_in(&request.range)?;
        let mut response = DeleteRangeResponse { deleted: doomed.len() as i64, ..Default::default() };
        for (key, current) in doomed {
            self.delete(key.clone(), &current);
            if request.prev_kv {
                response.prev_kvs.push(current.into_key_value(key));
            }
        }
        response.revision = self.revision();
        Ok(response)
    }

    /// Deletes a key that exists.
    pub fn delete(&mut self, key: Bytes, current: &Current) {
        move_lease(self.view.writes, &key, current.lease, 0);
        self.record(&key, Some(current), None);
        let tombstone = KeyValue { key: key.clone(), mod_revision: self.before.revision + 1, ..KeyValue::default() };
        self.emit(EventKind::Delete, tombstone, Some(current.clone().into_key_value(key)));
    }

    fn keys_in(&self, range: &KeyRange) -> Result<Vec<(Bytes, Current)>, EngineError> {
        if range.end == RangeEnd::Single {
            let current = range::current(self.view, &range.key)?;
            return Ok(current.into_iter().map(|current| (range.key.clone(), current)).collect());
        }
        let mut found = Vec::new();
        let (start, end) = range::bounds(range);
        self.view.scan(Family::Current, &start, end.as_deref(), &mut |key, raw| {
            let current =
                Current::decode(Bytes::copy_from_slice(raw)).map_err(EngineError::damaged(Family::Current))?;
            found.push((Bytes::copy_from_slice(key), current));
            Ok(Step::Next)
        })?;
        Ok(found)
    }

    /// Executes a transaction. Its range reads are charged to the read budget `left`, and are skipped if that is `None` or used up. Its
    /// writes are made in either case.
    pub fn txn(&mut self, request: TxnRequest, left: &mut Option<ReadBudget>) -> Result<TxnResponse, Failure> {
        // Every member must take the same path, however much there is to read for it.
        let path = Path::take(self.view, &request, &mut ReadBudget::default())?;
        self.check_branch(path.branch(&request), &path)?;
        self.run_txn(request, &path, left)
    }

    fn check_branch(&self, ops: &[RequestOp], path: &Path) -> Result<(), Failure> {
        let mut nested = path.nested.iter();
        for op in ops {
            match op {
                RequestOp::Range(request) => range::check_revision(self.before, request.revision)?,
                RequestOp::Put(request) => self.check_put(request)?,
                RequestOp::DeleteRange(_) => {}
                RequestOp::Txn(request) => {
                    let path = nested.next().expect("a path for every nested transaction");
                    self.check_branch(path.branch(request), path)?;
                }
            }
        }
        Ok(())
    }

    fn run_txn(
        &mut self,
        request: TxnRequest,
        path: &Path,
        left: &mut Option<ReadBudget>,
    ) -> Result<TxnResponse, Failure> {
        let ops = if path.succeeded { request.success } else { request.failure };
        let mut nested = path.nested.iter();
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            responses.push(match op {
                RequestOp::Range(request) => ResponseOp::Range(self.read(&request, left)?),
                RequestOp::Put(request) => ResponseOp::Put(self.run_put(request)?),
                RequestOp::DeleteRange(request) => ResponseOp::DeleteRange(self.delete_range(&request)?),
                RequestOp::Txn(request) => {
                    let path = nested.next().expect("a path for every nested transaction");
                    ResponseOp::Txn(self.run_txn(request, path, left)?)
                }
            });
        }
        Ok(TxnResponse { revision: self.revision(), succeeded: path.succeeded, responses })
    }

    /// Executes a range operation of a transaction, and charges it to the read budget `left`. Reads nothing if no caller waits for the
    /// response (`left` is `None`), or if the budget is exceeded.
    fn read(&self, request: &RangeRequest, left: &mut Option<ReadBudget>) -> Result<RangeResponse, Failure> {
        let Some(left) = left.as_mut().filter(|left| !left.is_exceeded()) else {
            return Ok(RangeResponse::default());
        };
        match range::range_within(self.view, self.horizon(), request, left) {
            Err(Failure::Refused(Error::AnswerTooLarge)) => Ok(RangeResponse::default()),
            reply => reply,
        }
    }
}

/// Adds to `writes` the rows for the change of `key` from `previous` to `next` at the revision `modified`. If `next` is `None`, the change
/// is a deletion.
pub fn write_change(
    writes: &mut WriteSet,
    key: &Bytes,
    modified: Revision,
    previous: Option<&Current>,
    next: Option<&Current>,
) {
    let change = Change {
        deleted: next.is_none(),
        key: key.clone(),
        create_revision: next.map_or(0, |next| next.create_revision),
        version: next.or(previous).map_or(0, |state| state.version),
        lease: next.map_or(0, |next| next.lease),
        previous: previous.map(|previous| previous.modified),
        value: next.map(|next| next.value.clone()).unwrap_or_default(),
    };
    match next {
        Some(next) => writes.put(Family::Current, key.clone(), next.encode()),
        None => writes.delete(Family::Current, key.clone()),
    }
    if change.deleted || history::is_marked(change.version) {
        let version = Version { sub: modified.sub, deleted: change.deleted };
        writes.put(Family::Kv, keys::version_key(key, modified.main), version.encode());
    }
    writes.put(Family::Rev, keys::revision_key(modified).to_vec(), change.encode());
}

pub fn move_lease(writes: &mut WriteSet, key: &[u8], from: i64, to: i64) {
    if from == to {
        return;
    }
    if from != 0 {
        writes.delete(Family::Leases, keys::attachment_key(from, key));
    }
    if to != 0 {
        writes.put(Family::Leases, keys::attachment_key(to, key), Bytes::new());
    }
}

/// The branch (success or failure) that a transaction takes, and those that its nested transactions take, in order. All comparisons are
/// evaluated against the state before the transaction.
struct Path {
    succeeded: bool,
    nested: Vec<Path>,
}

impl Path {
    /// Evaluates a transaction's comparisons to choose its branches. Fails if they read more than the budget `left` allows.
    fn take(view: &dyn Read, request: &TxnRequest, left: &mut ReadBudget) -> Result<Self, Failure> {
        let mut path = Path { succeeded: true, nested: Vec::new() };
        for compare in &request.compare {
            path.succeeded = path.succeeded && holds(view, compare, left)?;
        }
        if left.is_exceeded() {
            return Err(Error::AnswerTooLarge.into());
        }
        for op in path.branch(request) {
            if let RequestOp::Txn(request) = op {
                path.nested.push(Path::take(view, request, left)?);
            }
        }
        Ok(path)
    }

    /// Returns the operations of the branch that is taken.
    fn branch<'a>(&self, request: &'a TxnRequest) -> &'a [RequestOp] {
        if self.succeeded { &request.success } else { &request.failure }
    }
}

fn holds(view: &dyn Read, compare: &Compare, left: &mut ReadBudget) -> Result<bool, EngineError> {
    if compare.range.end == RangeEnd::Single {
        let current = match compare.target {
            CompareTarget::Value(_) => range::current(view, &compare.range.key)?,
            _ => range::head(view, &compare.range.key)?,
        };
        return Ok(holds_for(compare, current.as_ref()));
    }
    let (start, end) = range::bounds(&compare.range);
    let mut any = false;
    let mut all = true;
    view.scan(Family::Current, &start, end.as_deref(), &mut |key, raw| {
        any = true;
        left.meet(key.len() + raw.len());
        let current = Current::decode(Bytes::copy_from_slice(raw)).map_err(EngineError::damaged(Family::Current))?;
        all = holds_for(compare, Some(&current));
        Ok(if all && !left.is_exceeded() { Step::Next } else { Step::Stop })
    })?;
    // As etcd: an empty range counts like one missing key.
    Ok(if any { all } else { holds_for(compare, None) })
}

fn holds_for(compare: &Compare, current: Option<&Current>) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(wanted) => current.map_or(0, |current| current.version).cmp(wanted),
        CompareTarget::CreateRevision(wanted) => current.map_or(0, |current| current.create_revision).cmp(wanted),
        CompareTarget::ModRevision(wanted) => current.map_or(0, |current| current.modified.main).cmp(wanted),
        CompareTarget::Lease(wanted) => current.map_or(0, |current| current.lease).cmp(wanted),
        CompareTarget::Value(wanted) => match current {
            Some(current) => current.value.cmp(wanted),
            None => return false,
        },
    };
    if planted(Bug::SkipFence) && matches!(compare.target, CompareTarget::CreateRevision(wanted) if wanted > 0) {
        // A client's fence is a comparison with the revision at which it became leader.
        return true;
    }
    match compare.op {
        CompareOp::Equal => ordering.is_eq(),
        CompareOp::NotEqual => ordering.is_ne(),
        CompareOp::Greater => ordering.is_gt(),
        CompareOp::Less => ordering.is_lt(),
    }
}
