//! Executes range requests, which read keys as of a revision, with all of etcd's options.
//!
//! This module reads only through a [`Read`] view, and has no side effects. It must not depend on whether that view is RocksDB, memory, or
//! a transaction in progress.

use std::cmp::Ordering;

use bytes::{Bytes, BytesMut};

use super::engine::{EngineError, Family, Read, Step};
use super::history::{self, Past};
use super::keys::{self, Revision};
use super::read_budget::ReadBudget;
use super::record::{Change, Current};
use super::rows::{self, Rows};
use super::{Failure, RevisionBounds};
use crate::{Error, KeyRange, KeyValue, RangeEnd, RangeRequest, RangeResponse, SortOrder, SortTarget, limits};

/// Executes a range request on `view`. `horizon` gives the newest and the compacted revision of `view`.
pub fn range(view: &dyn Read, horizon: RevisionBounds, request: &RangeRequest) -> Result<RangeResponse, Failure> {
    range_within(view, horizon, request, &mut ReadBudget::default())
}

/// Executes a range request like [`range`], but fails with `AnswerTooLarge` as soon as it exceeds the budget `left`. Its cost is deducted
/// from `left`.
pub fn range_within(
    view: &dyn Read,
    horizon: RevisionBounds,
    request: &RangeRequest,
    left: &mut ReadBudget,
) -> Result<RangeResponse, Failure> {
    check_revision(horizon, request.revision)?;
    let found = Collector::new(request);
    let found = scan(view, horizon, request, found, left)?;
    Ok(found.into_response(horizon.revision, request))
}

/// Deducts from the budget `left` as much as [`range_within`] would, without keeping any results.
pub fn measure(
    view: &dyn Read,
    horizon: RevisionBounds,
    request: &RangeRequest,
    left: &mut ReadBudget,
) -> Result<(), Failure> {
    check_revision(horizon, request.revision)?;
    let mut found = Collector::new(request);
    found.copies = false;
    scan(view, horizon, request, found, left).map(drop)
}

/// Returns whether `request` asks for the current content of a key range in ascending key order, without a limit, filters or `count_only`.
pub fn is_plain(horizon: RevisionBounds, request: &RangeRequest) -> bool {
    request.range.end != RangeEnd::Single
        && !is_historical(horizon, request)
        && !has_filters(request)
        && request.limit <= 0
        && !request.count_only
        && request.sort_target == SortTarget::Key
        && request.sort_order != SortOrder::Descend
}

/// Reads the next chunk of a range request that asks for the current keys in ascending order, without a limit or filters. It reads keys
/// until their total size exceeds `bytes`. Returns the key-value pairs, and the key at which the next chunk begins if there may be more.
pub fn piece(
    view: &dyn Read,
    request: &RangeRequest,
    bytes: usize,
) -> Result<(Vec<KeyValue>, Option<Bytes>), EngineError> {
    let mut found = Collector::new(request);
    found.left = ReadBudget::of_piece(bytes);
    scan_current(view, &request.range, &mut found)?;
    let last = found.kvs.last().filter(|_| found.left.is_exceeded());
    let next = last.map(|last| Bytes::from([&last.key[..], b"\0"].concat()));
    Ok((found.kvs, next))
}

fn scan(
    view: &dyn Read,
    horizon: RevisionBounds,
    request: &RangeRequest,
    mut found: Collector,
    left: &mut ReadBudget,
) -> Result<Collector, Failure> {
    found.left = *left;
    if is_historical(horizon, request) {
        scan_history(view, &request.range, request.revision, &mut found)?;
    } else {
        scan_current(view, &request.range, &mut found)?;
    }
    *left = found.left;
    if left.is_exceeded() { Err(Error::AnswerTooLarge.into()) } else { Ok(found) }
}

/// Executes a range request like [`range`], but from the row cache. Returns `None` if not all rows of the range are cached, if the range
/// has more than `SHORT_RANGE_KEYS` keys, or if the request reads a past revision.
pub fn known_range(
    rows: &mut Rows,
    horizon: RevisionBounds,
    request: &RangeRequest,
) -> Result<Option<RangeResponse>, Failure> {
    check_revision(horizon, request.revision)?;
    if is_historical(horizon, request) {
        return Ok(None);
    }
    let mut found = Collector::new(request);
    let key = &request.range.key;
    if request.range.end == RangeEnd::Single {
        let Some(row) = rows.get(key) else {
            return Ok(None);
        };
        if let Some(row) = row {
            found.take(key, &row)?;
        }
    } else {
        let (start, end) = bounds(&request.range);
        let all = rows.scan(&start, end.as_deref(), |key, row| {
            found.take(key, row)?;
            Ok::<_, EngineError>(found.count <= limits::SHORT_RANGE_KEYS as i64)
        });
        if !all? {
            return Ok(None);
        }
    }
    Ok(Some(found.into_response(horizon.revision, request)))
}

/// The rows that a range request asks for, read in advance and still in the storage engine's encoding.
pub enum PrefetchedRows {
    One(Option<Bytes>),
    /// The prefetched rows of a key range, as pairs of key and row in key order.
    Many(Vec<(Bytes, Bytes)>),
}

/// Prefetches the rows that [`range`] would read. Returns `None` if there are too many rows or bytes, or if the request reads an earlier
/// revision.
pub fn read_few(
    view: &dyn Read,
    horizon: RevisionBounds,
    request: &RangeRequest,
) -> Result<Option<PrefetchedRows>, Failure> {
    if is_historical(horizon, request) {
        return Ok(None);
    }
    if request.range.end == RangeEnd::Single {
        let row = view.get(Family::Current, &request.range.key)?;
        return Ok(Some(PrefetchedRows::One(row)));
    }
    let (start, end) = bounds(&request.range);
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut few = true;
    view.scan(Family::Current, &start, end.as_deref(), &mut |key, row| {
        bytes += key.len() + row.len();
        few = rows.len() < limits::SHORT_RANGE_KEYS && bytes <= limits::SHORT_RANGE_BYTES;
        if !few {
            return Ok(Step::Stop);
        }
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
        Ok(Step::Next)
    })?;
    Ok(few.then_some(PrefetchedRows::Many(rows)))
}

impl PrefetchedRows {
    /// Builds the response to the range request `request` from these rows, which were prefetched for it.
    pub fn respond(&self, horizon: RevisionBounds, request: &RangeRequest) -> Result<RangeResponse, EngineError> {
        let mut found = Collector::new(request);
        match self {
            PrefetchedRows::One(row) => {
                if let Some(row) = row {
                    found.take(&request.range.key, row)?;
                }
            }
            PrefetchedRows::Many(rows) => {
                for (key, row) in rows {
                    found.take(key, row)?;
                }
            }
        }
        Ok(found.into_response(horizon.revision, request))
    }

    /// Adds these prefetched rows to the row cache `rows`, if the cache admits them. The cache must belong to the same view of the state
    /// that they were read from.
    pub fn keep(&self, rows: &mut Rows, request: &RangeRequest) {
        let (start, end) = bounds(&request.range);
        let size = match self {
            PrefetchedRows::One(row) => rows::size(&start, row.as_ref().map_or(0, Bytes::len)),
            PrefetchedRows::Many(few) => few.iter().map(|(key, row)| rows::size(key, row.len())).sum(),
        };
        if !rows.wants(&start, end.as_deref(), size) {
            return;
        }
        match self {
            PrefetchedRows::One(row) => rows.learn(&request.range.key, row.clone()),
            PrefetchedRows::Many(few) => rows.fill(&start, end.as_deref(), few),
        }
    }
}

fn is_historical(horizon: RevisionBounds, request: &RangeRequest) -> bool {
    request.revision > 0 && request.revision < horizon.revision
}

/// Checks that `revision` can be read. Fails if it is newer than the store's current revision, or if it has been compacted.
pub fn check_revision(horizon: RevisionBounds, revision: i64) -> Result<(), Error> {
    if revision > horizon.revision {
        return Err(Error::FutureRevision { revision: horizon.revision });
    }
    if revision > 0 && revision < horizon.compacted {
        return Err(Error::Compacted { compact_revision: horizon.compacted });
    }
    Ok(())
}

/// Reads the current state of one key. Returns `None` if the key does not exist.
pub fn current(view: &dyn Read, key: &[u8]) -> Result<Option<Current>, EngineError> {
    let raw = view.get(Family::Current, key)?;
    raw.map(Current::decode).transpose().map_err(EngineError::damaged(Family::Current))
}

/// Reads the current state of one key like [`current`], but without its value.
pub fn head(view: &dyn Read, key: &[u8]) -> Result<Option<Current>, EngineError> {
    let head = view.head(key)?.map(|raw| Current::decode_head(&raw).map(|(head, _)| head));
    head.transpose().map_err(EngineError::damaged(Family::Current))
}

/// The change made at `revision`, if history still holds it.
pub fn change(view: &dyn Read, revision: Revision) -> Result<Option<Change>, EngineError> {
    let raw = view.get(Family::Rev, &keys::revision_key(revision))?;
    raw.map(Change::decode).transpose().map_err(EngineError::damaged(Family::Rev))
}

/// Returns the inclusive start key and the exclusive end key of `range`, both unescaped. The end is `None` if the range has no upper bound.
pub fn bounds(range: &KeyRange) -> (Vec<u8>, Option<Vec<u8>>) {
    let start = range.key.to_vec();
    let end = match &range.end {
        RangeEnd::Single => {
            let mut end = start.clone();
            end.push(0);
            Some(end)
        }
        RangeEnd::Before(end) => Some(end.to_vec()),
        RangeEnd::Unbounded => None,
    };
    (start, end)
}

/// Collects the results of a scan: it counts all keys, and keeps those that the response needs.
struct Collector {
    /// A buffer into which keys and values are copied, so that many of them share one allocation.
    room: BytesMut,
    kvs: Vec<KeyValue>,
    count: i64,
    /// The maximum number of keys to collect for a range response. It is one more than the request's limit, which reveals whether the range
    /// has more keys.
    keep: usize,
    values: bool,
    /// Whether the scanned keys and values are copied into the range response. If `false`, the response is only being measured.
    copies: bool,
    /// How many more bytes the range read may scan, and how many more it may add to its response.
    left: ReadBudget,
}

impl Collector {
    fn new(request: &RangeRequest) -> Self {
        let needs_all =
            request.sort_target != SortTarget::Key || request.sort_order == SortOrder::Descend || has_filters(request);
        let keep = match request.limit {
            _ if request.count_only => 0,
            limit if limit > 0 && !needs_all => limit as usize + 1,
            _ => usize::MAX,
        };
        // Values are left out early only when nothing looks at them.
        let values = !request.keys_only || request.sort_target == SortTarget::Value;
        Self {
            room: BytesMut::new(),
            kvs: Vec::new(),
            count: 0,
            keep,
            values,
            copies: true,
            left: ReadBudget::default(),
        }
    }

    /// Counts one more key of the range. Returns whether the key's key-value pair must be read too, which is the case until enough pairs
    /// have been collected.
    fn count(&mut self) -> bool {
        self.count += 1;
        self.kvs.len() < self.keep
    }

    /// Returns how a scan goes on: without values, if the response needs no further one. A limited scan reads them all, because
    /// [`measure`] must find the same bytes as the transaction later does, whose view has other rows whole.
    fn next_step(&self) -> Step {
        let needs_values = self.values && self.kvs.len() < self.keep;
        if needs_values || self.left.limits_scans() { Step::Next } else { Step::NextHead }
    }

    /// Adds a row to the result of the range. The result shares the buffers of `key` and `row` instead of copying them.
    fn take(&mut self, key: &Bytes, row: &Bytes) -> Result<(), EngineError> {
        if self.count() {
            let (mut head, at) = Current::decode_head(row).map_err(EngineError::damaged(Family::Current))?;
            if self.values {
                head.value = row.slice(at..);
            }
            self.kvs.push(head.into_key_value(key.clone()));
        }
        Ok(())
    }

    /// Copies a key and its value, from `row` of the column family `current`, into the response to a range request. If the response is only
    /// being measured, their size is charged to the read budget and nothing is copied.
    fn copy_row(&mut self, key: &[u8], row: &[u8]) -> Result<(), EngineError> {
        let (mut head, at) = Current::decode_head(row).map_err(EngineError::damaged(Family::Current))?;
        let value = if self.values { &row[at..] } else { &[] };
        if !self.copies {
            self.left.keep(key.len() + value.len());
            self.kvs.push(KeyValue::default());
            return Ok(());
        }
        head.value = self.copy(value);
        let key = self.copy(key);
        self.keep(head.into_key_value(key));
        Ok(())
    }

    fn keep(&mut self, kv: KeyValue) {
        self.left.keep(kv.key.len() + kv.value.len());
        self.kvs.push(if self.copies { kv } else { KeyValue::default() });
    }

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.room.capacity() < bytes.len() {
            self.room = BytesMut::with_capacity(bytes.len().max(limits::RANGE_BLOCK_BYTES));
        }
        self.room.extend_from_slice(bytes);
        self.room.split().freeze()
    }

    fn into_response(mut self, revision: i64, request: &RangeRequest) -> RangeResponse {
        if has_filters(request) {
            self.kvs.retain(|kv| passes_filters(kv, request));
        }
        sort(&mut self.kvs, request);
        let mut more = false;
        if request.limit > 0 && self.kvs.len() as i64 > request.limit {
            self.kvs.truncate(request.limit as usize);
            more = true;
        }
        if request.keys_only {
            self.kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
        RangeResponse { revision, kvs: self.kvs, more, count: self.count }
    }
}

fn has_filters(request: &RangeRequest) -> bool {
    let bounds =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    bounds.iter().any(|bound| *bound > 0)
}

fn passes_filters(kv: &KeyValue, request: &RangeRequest) -> bool {
    let within = |value: i64, min: i64, max: i64| (min <= 0 || value >= min) && (max <= 0 || value <= max);
    within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(kv.create_revision, request.min_create_revision, request.max_create_revision)
}

fn sort(kvs: &mut [KeyValue], request: &RangeRequest) {
    let compare = |a: &KeyValue, b: &KeyValue| -> Ordering {
        match request.sort_target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::CreateRevision => a.create_revision.cmp(&b.create_revision),
            SortTarget::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        }
    };
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => {}
        (_, SortOrder::None | SortOrder::Ascend) => kvs.sort_by(compare),
        (_, SortOrder::Descend) => kvs.sort_by(|a, b| compare(b, a)),
    }
}

fn scan_current(view: &dyn Read, range: &KeyRange, found: &mut Collector) -> Result<(), EngineError> {
    if range.end == RangeEnd::Single {
        if let Some(current) = current(view, &range.key)?
            && found.count()
        {
            found.keep(current.into_key_value(range.key.clone()));
        }
        return Ok(());
    }
    let (start, end) = bounds(range);
    view.scan(Family::Current, &start, end.as_deref(), &mut |key, raw| {
        found.left.meet(key.len() + raw.len());
        if found.count() {
            found.copy_row(key, raw)?;
        }
        Ok(if found.left.is_exceeded() { Step::Stop } else { found.next_step() })
    })
}

fn scan_history(view: &dyn Read, range: &KeyRange, revision: i64, found: &mut Collector) -> Result<(), EngineError> {
    let (start, end) = bounds(range);
    history::scan(view, &start, end.as_deref(), revision, &mut |key, past| {
        found.left.meet(key.len());
        if found.count() && !found.left.is_exceeded() {
            match past {
                Past::Still(row) => found.copy_row(key, row)?,
                Past::Before(later) => {
                    let (at, change) = history::before(view, later, revision)?;
                    found.keep(change.into_key_value(at.main));
                }
            }
        }
        Ok(found.next_step())
    })
}
