//! update: replaces an object if it is unchanged since the client read it. This module also has the code path that all changes to an object
//! share.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/update.go`.

use std::sync::Arc;

use admission::{Attributes, CommitPlan, Operation};
use api_machinery::{FieldErrors, ObjectExt, ObjectMutExt, Status, same};
use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value;
use validation::{SubresourceUpdate, copy_field};

use super::delete_steps;
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, decoding, render};
use crate::handlers::preconditions::{self, Field};
use crate::handlers::unparsed::Unparsed;
use crate::handlers::write::{ExtraOps, Outcome};
use crate::handlers::{Core, admission_chain, allocation, field_manager, write};
use crate::registry::manager_versions::Conversions;
use crate::registry::{Resource, prepare};
use crate::storage::cache::CachedObject;

/// The maximum number of attempts of a change without a resourceVersion when it conflicts with concurrent writes.
pub(super) const ATTEMPTS_LIMIT: usize = allocation::PLANS_LIMIT;

/// Which part of an object a change may touch.
#[derive(Clone, Copy)]
pub(crate) enum UpdatePath {
    /// An update of the main resource. It may change the whole object, except its status if that is a subresource.
    Main,
    /// An update through a subresource whose request body holds only a part of the object, such as `scale`. It may change the same fields
    /// as an update of the main resource.
    Body(&'static Body),
    Status,
    /// An update through the given subresource, which has its own update rules. It may change only the fields that those rules allow.
    Part(&'static SubresourceUpdate),
    /// An update of a pod that the server makes itself, to carry out a binding or an eviction. It may change any field. Admission has
    /// already checked the binding or eviction request.
    Admitted,
}

/// The functions that convert between a whole object and the body of one of its subresources, which represents only a part of the object.
/// Admission sees the subresource's body in place of the object.
pub(crate) struct Body {
    pub of: fn(&Resource, &Value) -> Result<Value, Status>,
    /// A function that applies the request body of a subresource update to the whole object, and returns the updated object.
    pub set: fn(&Resource, &Value, &Value) -> Result<Value, Status>,
}

impl UpdatePath {
    /// Returns whether this kind of update is recorded in `managedFields` under a field manager. Updates that the server makes itself are
    /// not.
    fn has_owner(self) -> bool {
        !matches!(self, Self::Admitted)
    }

    /// Returns the client's `object` without the changes that this kind of update discards, so that no field manager comes to own those
    /// fields. `current` is the stored object.
    pub fn narrowed(self, object: Value, current: &Value) -> Value {
        let Self::Part(part) = self else {
            return object;
        };
        let mut errors = FieldErrors::new();
        let narrowed = part.of(&object, current, &mut errors);
        // What is wrong is reported when the object is checked.
        if errors.is_empty() { narrowed } else { object }
    }
}

type Make<'a> = &'a (dyn Fn(&Value) -> Result<Value, Status> + Send + Sync);
type Merge<'a> = &'a (dyn Fn(&Value, &Conversions) -> Result<Value, Status> + Send + Sync);

/// A function that computes an updated object from the current one, both in the served API version. It may be called several times: again
/// after a write conflict, and again after a conversion webhook has converted the object to the API versions that its `managedFields` need.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// A change that does not need the stored object fully parsed, because its result does not depend on the parts that stay JSON text (see
    /// [`Unparsed`]).
    Update(Make<'a>),
    /// A change that applies the given JSON merge patch. As with `Update`, its result does not depend on the parts of the stored object
    /// that are left as unparsed JSON text. In addition, all fields that the patch does not mention may stay unparsed.
    MergePatch(Make<'a>, &'a Value),
    /// A change that needs the stored object fully parsed. It may read or edit the parts that other kinds of change leave as unparsed JSON
    /// text.
    Edit(Make<'a>),
    /// A server-side apply, which updates `managedFields` itself.
    Apply(Merge<'a>),
}

impl<'a> Change<'a> {
    /// Returns `None` if this change needs the stored object fully parsed. Otherwise parts of the object may stay unparsed JSON, and it
    /// returns the function that builds the new object, and the merge patch, if any, to pass to [`Unparsed::split`].
    fn on_unparsed(self, resource: &Resource, current: &CachedObject) -> Option<(Make<'a>, Option<&'a Value>)> {
        match self {
            Self::MergePatch(make, patch) if resource.is_cached_as_stored(current) => Some((make, Some(patch))),
            Self::Update(make) | Self::MergePatch(make, _) => Some((make, None)),
            Self::Edit(_) | Self::Apply(_) => None,
        }
    }
}

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let (status, json) = replace_object(core, cx, resource, UpdatePath::Main, body).await?;
    render::object(cx, resource, status, json)
}

/// Replaces the object that the request names, or a part of it. Some kinds can also be created this way.
///
/// # Errors
///
/// Returns the errors of [`update_object`], and fails if the body is not an object of the kind.
pub(crate) async fn replace_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    body: RequestBody,
) -> Result<(StatusCode, Bytes), Status> {
    let dry_run = cx.query.dry_run("UpdateOptions")?;
    let validation = cx.query.field_validation("UpdateOptions")?;
    let body = body.read().await?;
    let decode = || {
        let mut object = decoding::object(cx, resource, validation, &body)?;
        prepare::ensure_namespace(resource, &cx.info.namespace, &mut object)?;
        prepare::check_name(&object, &cx.info.name)?;
        Ok::<_, Status>(object)
    };
    // A second attempt is rare: it decodes again, so that the first needs no clone.
    let decoded = Mutex::new(Some(decode()?));
    let object = || decoded.lock().take().map_or_else(decode, Ok);
    let change = |current: &Value| {
        let mut object = object()?;
        preconditions::check_stored(resource, &object, current, Field::Uid)?;
        if cx.lacks_spec() {
            copy_field(&mut object, current, &["spec"]);
        }
        Ok(path.narrowed(object, current))
    };
    let update = || update_object(core, cx, resource, path, Change::Update(&change), dry_run);
    if !matches!(path, UpdatePath::Main) || !resource.strategy_options.creates_on_update {
        return Ok((StatusCode::OK, update().await?));
    }
    let create = || async {
        let mut object = object()?;
        // A stale copy must not bring back an object that was deleted.
        preconditions::check_stored(resource, &object, &Value::Null, Field::Uid)?;
        super::create_on_update::forget_version(&mut object, dry_run);
        super::create::create_object(core, cx, resource, object, dry_run).await
    };
    super::create_on_update::run(core, cx, resource, update, create).await
}

/// Changes an object, and returns the stored object's bytes.
///
/// # Errors
///
/// Returns 404 if the object does not exist, 409 if the new object names a resourceVersion or uid other than the current one, and the
/// rejections of admission and validation.
pub(crate) async fn update_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    change: Change<'_>,
    dry_run: bool,
) -> Result<Bytes, Status> {
    // The cache may be behind: a rejection counts only if it is about the newest state.
    let key = resource.key(&cx.info.namespace, &cx.info.name);
    let mut newest = false;
    let mut current = match resource.stored("update")?.get(&key) {
        Some(object) => object,
        None => {
            newest = true;
            super::latest(core, cx, resource).await?
        }
    };
    for _ in 0..ATTEMPTS_LIMIT {
        match attempt_update(core, cx, resource, path, change, dry_run, &current).await {
            Ok(Outcome::Done(json)) => return Ok(json),
            Ok(Outcome::Changed(Some(found))) => {
                current = resource.present_one(found).await?;
                newest = true;
            }
            Ok(Outcome::Changed(None)) => return Err(resource.not_found(&cx.info.name)),
            Ok(Outcome::ExtraCompareFailed) => newest = false,
            outcome @ (Err(_) | Ok(Outcome::Unchanged)) => {
                let found = if newest { current.clone() } else { super::latest(core, cx, resource).await? };
                if found.revision == current.revision {
                    return outcome.map(|_| current.json().into_owned());
                }
                newest = true;
                current = found;
            }
        }
    }
    Err(Status::server_timeout(&resource.kind.group, &resource.kind.plural, "update", 1))
}

/// The object as a request has changed it, before admission and validation.
struct Draft<'a> {
    old: Arc<Value>,
    served_old: Arc<Value>,
    object: Value,
    unparsed: Unparsed<'a>,
    /// Whether the update leaves the object's `managedFields` unchanged, in the case that they are kept as unparsed JSON text.
    same_owners: bool,
}

impl<'a> Draft<'a> {
    /// Builds the updated object without parsing the parts that the update does not read, which stay JSON text. Returns `None` if that is
    /// not possible. It also returns `None` after an error, because the error's message may need the fully parsed object.
    fn unparsed(
        cx: &Context,
        resource: &Resource,
        path: UpdatePath,
        make: Make<'_>,
        patch: Option<&Value>,
        current: &'a [u8],
    ) -> Option<Self> {
        let (old, mut unparsed) = Unparsed::split(cx, resource, current, patch)?;
        let old = Arc::new(old);
        let served_old = served(resource, &old);
        let mut object = make(&served_old).ok()?;
        let same_owners = !path.has_owner() || unparsed.track(cx, resource, &served_old, &mut object)?;
        Some(Self { old, served_old, object, unparsed, same_owners })
    }

    async fn parsed(
        cx: &Context,
        resource: &Resource,
        path: UpdatePath,
        change: Change<'_>,
        current: &CachedObject,
    ) -> Result<Self, Status> {
        let old = Arc::new(resource.parse(current));
        let served_old = served(resource, &old);
        let make = |conversions: &Conversions| match change {
            Change::Apply(merge) => merge(&served_old, conversions),
            Change::Update(make) | Change::MergePatch(make, _) | Change::Edit(make) => {
                make(&served_old).map(|object| {
                    if path.has_owner() {
                        field_manager::track(cx, resource, conversions, &served_old, object)
                    } else {
                        object
                    }
                })
            }
        };
        let object = Conversions::resolve(resource, make).await?;
        Ok(Self { old, served_old, object, unparsed: Unparsed::default(), same_owners: true })
    }
}

async fn attempt_update(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    change: Change<'_>,
    dry_run: bool,
    current: &Arc<CachedObject>,
) -> Result<Outcome, Status> {
    let mut attributes = admission_chain::attributes(cx, resource, Operation::Update, None, None, dry_run);
    let json = current.json();
    let draft = change
        .on_unparsed(resource, current)
        .filter(|_| !core.reads_whole_object(&attributes) && !cx.origin.keeps_managers())
        .and_then(|(make, patch)| Draft::unparsed(cx, resource, path, make, patch, &json));
    let Draft { old, served_old, object, unparsed, same_owners } = match draft {
        Some(draft) => draft,
        None => Draft::parsed(cx, resource, path, change, current).await?,
    };
    let mut object = match path {
        UpdatePath::Admitted => stored(resource, object),
        _ => admitted(core, cx, resource, path, &mut attributes, object, &old, served_old.clone()).await?,
    };
    let is_finished = delete_steps::is_finished(resource, &object, &old);
    let mut extra_ops = if is_finished {
        ExtraOps::default()
    } else {
        allocation::plan(core, resource, Some(&old), &mut object).await?
    };
    let (mut object, settled) = validated(core, resource, path, attributes, object).await?;
    if is_finished {
        let outcome = delete_steps::finish(core, cx, resource, current, &old, dry_run).await?;
        if !matches!(outcome, Outcome::Done(_)) {
            return Ok(outcome);
        }
        // The response shows the object as the request has left it, although that was never stored.
        object.remove_field(&["metadata", "resourceVersion"]);
        let value = unparsed.encode(resource, &mut object).await?;
        let json = write_dry(&value, current.revision)?;
        return Ok(Outcome::Done(resource.shown(json).await?));
    }
    core.add_extra_ops(&mut extra_ops, settled)?;
    if matches!(change, Change::Apply(_)) {
        keep_timestamps(&mut object, &old);
    }
    let looks_same = same_owners && same(&object, &old);
    if looks_same && resource.is_cached_as_stored(current) {
        return Ok(Outcome::Unchanged);
    }
    object.remove_field(&["metadata", "resourceVersion"]);
    let value = unparsed.encode(resource, &mut object).await?;
    if looks_same && Box::pin(write::is_stored(core, resource, current, &value)).await? {
        return Ok(Outcome::Unchanged);
    }
    // While they are in the processor's cache, and their memory can serve the next request.
    drop((object, old, served_old, unparsed));
    if dry_run {
        let json = write_dry(&value, current.revision)?;
        return Ok(Outcome::Done(resource.shown(json).await?));
    }
    Ok(write::put(core, cx, resource, &current.key, Some(current), value, extra_ops).await?)
}

/// Restores the `managedFields` timestamps of `old` in `object` if the two objects differ in nothing else, so that no write is needed. This
/// happens when defaulting undoes the only change that an apply made, for example in an atomic struct.
///
/// Upstream: `IgnoreManagedFieldsTimestampsTransformer`.
fn keep_timestamps(object: &mut Value, old: &Value) {
    const MANAGED: &[&str] = &["metadata", "managedFields"];
    const FIELDS: [&str; 5] = ["manager", "operation", "apiVersion", "subresource", "fieldsV1"];
    let (now, before) = (object.list(MANAGED), old.list(MANAGED));
    let is_known = |entry: &Value| before.iter().any(|known| FIELDS.iter().all(|&field| known[field] == entry[field]));
    if now == before || now.len() != before.len() || !now.iter().all(is_known) {
        return;
    }
    let stamped = object["metadata"]["managedFields"].take();
    object.set(MANAGED, before.to_vec());
    if !same(object, old) {
        object.set(MANAGED, stamped);
    }
}

/// Runs mutating admission, preparation and validation on the requested object.
async fn admitted(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    attributes: &mut Attributes,
    mut object: Value,
    old: &Value,
    served_old: Arc<Value>,
) -> Result<Value, Status> {
    let body = match path {
        UpdatePath::Body(body) => Some(body),
        _ => None,
    };
    let (shown, shown_old) = match body {
        Some(body) => ((body.of)(resource, &object)?, Arc::new((body.of)(resource, &served_old)?)),
        None => (std::mem::take(&mut object), served_old.clone()),
    };
    (attributes.object, attributes.old) = (Some(shown), Some(shown_old));
    core.admit(attributes).await?;
    let admitted = attributes.object.take().unwrap_or_default();
    object = match body {
        Some(body) => (body.set)(resource, &object, &admitted)?,
        None => admitted,
    };
    // Who changed it may have put anything there.
    prepare::ensure_namespace(resource, served_old.namespace(), &mut object)?;
    preconditions::check_update(resource, &mut object, old)?;
    object = stored(resource, object);
    let empty = cx.recorder.empty_fields();
    for field in &empty {
        field.put_back(&mut object, Some(old));
    }
    prepared(cx, resource, path, &mut object, old)?;
    resource.forget_empty(&mut object, &empty);
    Ok(object)
}

/// Runs validating admission on the object to store, and returns it with the plans for its commit.
async fn validated(
    core: &Core,
    resource: &Resource,
    path: UpdatePath,
    mut attributes: Attributes,
    object: Value,
) -> Result<(Value, Vec<CommitPlan>), Status> {
    let kept = match path {
        UpdatePath::Admitted => return Ok((object, Vec::new())),
        UpdatePath::Body(body) => {
            attributes.object = Some((body.of)(resource, &object)?);
            Some(resource.types.restored(object))
        }
        _ => admission_chain::show(&mut attributes, resource, object),
    };
    core.validate(&attributes).await?;
    let settled = core.settle(&attributes).await?;
    Ok((kept.or(attributes.object).unwrap_or_default(), settled))
}

/// Prepares and validates an updated object. `path` selects the rules, such as those for the whole object or those for its status. The
/// client gets the validation warnings even if the object is rejected.
fn prepared(
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    object: &mut Value,
    old: &Value,
) -> Result<(), Status> {
    let mut warnings = Vec::new();
    let outcome = match path {
        UpdatePath::Main | UpdatePath::Body(_) => prepare::update(resource, object, old, &mut warnings),
        UpdatePath::Status => prepare::update_status(resource, object, old, &mut warnings),
        UpdatePath::Part(part) => prepare::update_part(resource, part, object, old),
        UpdatePath::Admitted => Ok(()),
    };
    warnings.into_iter().for_each(|sentence| cx.warn(sentence));
    outcome
}

/// Converts an object from the served version to the stored version.
fn stored(resource: &Resource, mut object: Value) -> Value {
    if let Some(conversion) = resource.before_rules() {
        conversion.to_stored(&mut object);
        resource.strategy().default(&mut object);
    }
    object
}

/// Converts a stored object to the served version.
pub(super) fn served(resource: &Resource, stored: &Arc<Value>) -> Arc<Value> {
    let Some(conversion) = resource.before_rules() else {
        return stored.clone();
    };
    let mut served = Value::clone(stored);
    conversion.to_served(&mut served);
    Arc::new(served)
}

/// Returns the response to a dry-run write: the new object `value`, with the stored object's `revision` as its resourceVersion.
pub(super) fn write_dry(value: &[u8], revision: u64) -> Result<Bytes, Status> {
    crate::storage::cache::with_resource_version(value, revision)
        .ok_or_else(|| Status::internal_error("the object has no metadata"))
}
