//! The last step of every write: one transaction that changes an object if it is still as it was read.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/etcd3/store.go`.

use std::sync::Arc;

use api_machinery::{ObjectExt, ObjectMutExt, Status, same, scan};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;

use crate::endpoints::Context;
use crate::handlers::Core;
use crate::handlers::extension::Write;
use crate::registry::Resource;
use crate::registry::conversion::Conversion;
use crate::storage::cache::{CachedObject, with_resource_version};
use crate::storage::codec::{decode, encode};
use crate::storage::errors::from_store;
use crate::storage::event_ttl::EVENTS_PREFIX;
use crate::storage::store::{Compare, Op, Revision, StoreError, Txn};

/// The size below which an object's managed fields cannot be what makes its write too large.
const SMALL_BYTES: usize = 64 << 10;
/// The deepest nesting of a new object, with its managed fields. The JSON parser reads 127 levels, and lists, tables and reviews add some.
const MAX_DEPTH: usize = 120;

/// Additional conditions and operations that are committed in the same transaction as an object, such as address allocations.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtraOps {
    pub compares: Vec<Compare>,
    pub ops: Vec<Op>,
    /// The locks that are held until the transaction has ended, and not while a webhook converts the response.
    pub locks: Vec<Arc<OwnedMutexGuard<()>>>,
}

impl ExtraOps {
    /// Adds an update of `object` to the transaction that writes the request's own object. The transaction then succeeds only if `object`
    /// is still stored at its resourceVersion.
    pub fn change(&mut self, resource: &Resource, object: &Value) -> Result<(), Status> {
        let key = storage_key(resource, &resource.key(object.namespace(), object.name()))?;
        self.compares.push(Compare::ModRevision {
            key: key.clone(),
            revision: crate::endpoints::options::parse_revision(object.resource_version())?,
        });
        let mut object = object.clone();
        object.remove_field(&["metadata", "resourceVersion"]);
        self.ops.push(Op::Put { key, value: encode(&object)?, lease: 0 });
        Ok(())
    }
}

/// The outcome of a write's transaction.
pub(crate) enum Outcome {
    /// The write succeeded. Holds the object for the response.
    Done(Bytes),
    /// Nothing needs to be written, provided that the object is still as it was read.
    Unchanged,
    /// The object has changed since it was read. Holds its current state, or `None` if it does not exist.
    Changed(Option<Arc<CachedObject>>),
    /// Nobody else has changed the object since it was read, but one of the additional conditions in the transaction's `ExtraOps` failed.
    ExtraCompareFailed,
}

/// The reason why a write has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The store has not committed the transaction, or does not know whether it has.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Other(#[from] Status),
}

impl From<WriteError> for Status {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Store(error) => from_store(error),
            WriteError::Other(status) => status,
        }
    }
}

fn storage_key(resource: &Resource, key: &str) -> Result<Bytes, Status> {
    let cache = resource.stored("write")?;
    Ok([&cache.prefix, key].concat().into())
}

/// Returns whether the store already holds `value` for the object, ignoring the order of fields.
pub(crate) async fn is_stored(
    core: &Core,
    resource: &Resource,
    object: &CachedObject,
    value: &[u8],
) -> Result<bool, Status> {
    let key = storage_key(resource, &object.key)?;
    match core.store.get(&key).await.map_err(from_store)?.0 {
        Some(entry) if entry.mod_revision == object.revision => {
            Ok(entry.value == value || same(&decode(&entry.value)?, &decode(value)?))
        }
        _ => Ok(false),
    }
}

/// Returns the JSON of a custom resource in the storage version, if it is stored in an earlier one in which this write could not be undone.
/// A deleted object keeps its version, with the fields that only that has, while it is served.
fn undoable_form(resource: &Resource, object: &CachedObject, is_deleted: bool) -> Option<Vec<u8>> {
    let Some(conversion @ Conversion::Custom { stored, .. }) = &resource.conversion else {
        return None;
    };
    let own = object.field("apiVersion").filter(|own| **own != *stored.api_version)?;
    if is_deleted && resource.versions.as_ref()?.find(&own).is_some_and(|version| version.served) {
        return None;
    }
    let mut value = object.parse();
    conversion.to_stored(&mut value);
    Some(value.to_string().into_bytes())
}

/// Returns the store operations that the API server's extensions add to the transaction of a write. `current` is the object before the
/// write, and `after` is its JSON after the write.
async fn recorded(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    current: Option<&CachedObject>,
    after: Option<&[u8]>,
) -> Result<Vec<Op>, Status> {
    let cached = current.map(CachedObject::json);
    let converted = current.and_then(|current| undoable_form(resource, current, after.is_none()));
    let write = Write {
        user: &cx.user,
        origin: &cx.origin,
        info: &cx.info,
        headers: &cx.headers,
        kind: &resource.kind,
        before: converted.as_deref().or(cached.as_ref().map(|json| &json[..])),
        after,
    };
    let extensions = || core.extensions.iter();
    // A webhook has converted `current`. If the store has a newer object by now, the transaction fails anyway.
    let unconverted = match current.filter(|_| resource.view.is_some()) {
        Some(_) if !extensions().any(|extension| extension.records(&write)) => {
            return Ok(Vec::new());
        }
        Some(current) => {
            let key = storage_key(resource, &current.key)?;
            core.store.get(&key).await.map_err(from_store)?.0
        }
        None => None,
    };
    let write = Write { before: unconverted.as_ref().map(|entry| &*entry.value).or(write.before), ..write };
    Ok(extensions().flat_map(|extension| extension.record(&write)).collect())
}

/// Stores an object on the condition that `current` is unchanged or, without `current`, that no object exists. As upstream, an
/// object that is too large for the store is stored without its managed fields, unless it was applied.
pub(crate) async fn put(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    key: &str,
    current: Option<&CachedObject>,
    value: Bytes,
    extra_ops: ExtraOps,
) -> Result<Outcome, WriteError> {
    check_depth(&value, current)?;
    let is_applied =
        || cx.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/apply-patch"));
    // The second attempt goes without the locks, which only avoid conflicts.
    let again = (value.len() >= SMALL_BYTES && !is_applied())
        .then(|| (value.clone(), ExtraOps { locks: Vec::new(), ..extra_ops.clone() }));
    match (put_whole(core, cx, resource, key, current, value, extra_ops).await, again) {
        (Err(WriteError::Store(StoreError::TooLarge)), Some((value, extra_ops))) => {
            let mut object = decode(&value)?;
            object.remove_field(&["metadata", "managedFields"]);
            Box::pin(put_whole(core, cx, resource, key, current, encode(&object)?, extra_ops)).await
        }
        (outcome, _) => outcome,
    }
}

/// Rejects an object that is nested too deeply to be read, unless it was as deep before, so that its finalizers can still be removed.
fn check_depth(value: &[u8], current: Option<&CachedObject>) -> Result<(), Status> {
    let depth = scan::depth(value).unwrap_or_default();
    if depth <= MAX_DEPTH || current.is_some_and(|current| scan::depth(&current.json()) >= Some(depth)) {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the object is nested too deeply: with its managed fields it has {depth} levels, and at most {MAX_DEPTH} can be stored"
    )))
}

async fn put_whole(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    key: &str,
    current: Option<&CachedObject>,
    value: Bytes,
    mut extra_ops: ExtraOps,
) -> Result<Outcome, WriteError> {
    let stored_at = storage_key(resource, key)?;
    let expected = current.map_or(0, |current| current.revision);
    extra_ops.ops.extend(recorded(core, cx, resource, current, Some(&value)).await?);
    let lease = if resource.stored("write")?.prefix == EVENTS_PREFIX {
        core.event_leases.current(core.store.as_ref()).await.map_err(from_store)?
    } else {
        0
    };
    let op = Op::Put { key: stored_at.clone(), value: value.clone(), lease };
    if let Some(crd_state) = &resource.crd_state {
        extra_ops.compares.push(crd_state.unchanged());
    }
    let result = commit(core, cx, stored_at, expected, op, extra_ops).await?;
    if result.succeeded {
        let json = with_resource_version(&value, result.revision)
            .ok_or_else(|| Status::internal_error("the object has no metadata"))?;
        return Ok(Outcome::Done(resource.shown(json).await?));
    }
    let outcome = failed(key, expected, result.gets.into_iter().next().flatten());
    if let (Outcome::ExtraCompareFailed, Some(crd_state)) = (&outcome, &resource.crd_state) {
        crd_state.refresh(&core.registry, &core.caches, resource).await?;
    }
    Ok(outcome)
}

/// Deletes the object on the condition that it is still at the revision at which it was read.
pub(crate) async fn delete(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    object: &CachedObject,
    mut extra_ops: ExtraOps,
) -> Result<Outcome, Status> {
    extra_ops.ops.extend(recorded(core, cx, resource, Some(object), None).await?);
    let stored_at = storage_key(resource, &object.key)?;
    let op = Op::Delete { key: stored_at.clone() };
    let result = commit(core, cx, stored_at, object.revision, op, extra_ops).await?;
    if result.succeeded {
        return Ok(Outcome::Done(object.json_at(result.revision)));
    }
    Ok(failed(&object.key, object.revision, result.gets.into_iter().next().flatten()))
}

async fn commit(
    core: &Core,
    cx: &Context,
    key: Bytes,
    expected: Revision,
    op: Op,
    extra_ops: ExtraOps,
) -> Result<crate::storage::store::TxnResult, WriteError> {
    // A webhook with `failurePolicy: Ignore` that the deadline cut off has not allowed the write.
    cx.deadline.map(crate::endpoints::deadline::left).transpose()?;
    let mut compares = vec![Compare::ModRevision { key: key.clone(), revision: expected }];
    compares.extend(extra_ops.compares);
    let mut then = vec![op];
    then.extend(extra_ops.ops);
    let txn = Txn { compares, then, otherwise: vec![Op::Get { key }], fence: cx.fence.clone() };
    let result = core.store.txn(txn).await.inspect_err(|error| {
        if matches!(error, StoreError::Unavailable(_) | StoreError::Unknown(_) | StoreError::Internal(_)) {
            core.failed_writes.fail(format!("all writes through this master fail: {error}"));
        }
    })?;
    drop(extra_ops.locks);
    core.failed_writes.clear();
    if result.succeeded {
        cx.recorder.written();
    }
    Ok(result)
}

fn failed(key: &str, expected: Revision, found: Option<crate::storage::store::Entry>) -> Outcome {
    if found.as_ref().map_or(0, |e| e.mod_revision) == expected {
        return Outcome::ExtraCompareFailed;
    }
    Outcome::Changed(found.and_then(|entry| CachedObject::new(key.into(), &entry)).map(Arc::new))
}
