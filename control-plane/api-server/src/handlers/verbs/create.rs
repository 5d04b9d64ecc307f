//! The handler of the verb `create`, which stores a new object under its own name or under a name generated from `generateName`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/create.go`.

use admission::{Attributes, Operation};
use api_machinery::{ObjectExt, ObjectMutExt, Reason, Status, generate_name};
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, decoding, render};
use crate::handlers::unparsed::Unparsed;
use crate::handlers::write::Outcome;
use crate::handlers::{Core, admission_chain, allocation, field_manager, write};
use crate::registry::{Resource, prepare};
use crate::storage::cache::CachedObject;
use crate::storage::scope::ReadRevision;

/// The maximum number of names that are tried for a `generateName`.
const GENERATED_NAMES_LIMIT: usize = 8;

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let dry_run = cx.query.dry_run("CreateOptions")?;
    let validation = cx.query.field_validation("CreateOptions")?;
    let body = body.read().await?;
    let object = decoding::object(cx, resource, validation, &body)?;
    let created = create_object(core, cx, resource, object, dry_run).await?;
    render::object(cx, resource, StatusCode::CREATED, created)
}

/// Creates a decoded object of the served version, and returns the stored object's bytes.
///
/// # Errors
///
/// Returns the rejections of admission and validation, and 409 if the name is taken.
pub(super) async fn create_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    mut object: Value,
    dry_run: bool,
) -> Result<Bytes, Status> {
    if cx.origin.keeps_managers() {
        return Box::pin(create_applied(core, cx, resource, object, dry_run)).await;
    }
    let attributes = admission_chain::attributes(cx, resource, Operation::Create, None, None, dry_run);
    let has_inherited = resource.strategy().inherit_labels(&mut object);
    let unparsed =
        if core.reads_whole_object(&attributes) { None } else { Unparsed::created(cx, resource, &mut object) };
    if unparsed.is_none() {
        object = field_manager::created(cx, resource, object);
    }
    if has_inherited {
        object.remove_field(&["metadata", "labels"]);
    }
    admit(core, cx, resource, attributes, object, unparsed.unwrap_or_default()).await
}

/// Creates the object that results from a server-side apply, which already has its `managedFields`.
pub(super) async fn create_applied(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    object: Value,
    dry_run: bool,
) -> Result<Bytes, Status> {
    let attributes = admission_chain::attributes(cx, resource, Operation::Create, None, None, dry_run);
    admit(core, cx, resource, attributes, object, Unparsed::default()).await
}

async fn admit(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    mut attributes: Attributes,
    mut object: Value,
    unparsed: Unparsed<'_>,
) -> Result<Bytes, Status> {
    prepare::ensure_namespace(resource, &cx.info.namespace, &mut object)?;
    attributes.name = object.name().to_owned();
    let inherited = resource.strategy().inherit_labels(&mut object).then(|| object["metadata"]["labels"].clone());
    attributes.object = Some(object);
    if resource.is("", "namespaces") {
        attributes.namespace = attributes.name.clone();
    }
    core.admit(&mut attributes).await?;
    let mut object = attributes.object.take().unwrap_or_default();
    if inherited.is_some_and(|labels| labels == object["metadata"]["labels"]) {
        object.remove_field(&["metadata", "labels"]);
    }
    // Who changed it may have put anything there.
    prepare::ensure_namespace(resource, &cx.info.namespace, &mut object)?;
    let base = generated_base(&object);
    if let Some(conversion) = resource.before_rules() {
        conversion.to_stored(&mut object);
        resource.strategy().default(&mut object);
    }
    insert(core, cx, resource, attributes, object, base, unparsed).await
}

/// Rejects a new object that has a resourceVersion above 0. Upstream checks this only when it stores the object, so any other error is
/// reported first, and a dry run is not rejected.
fn require_no_version(object: &mut Value, dry_run: bool) -> Result<(), Status> {
    if matches!(object.resource_version().parse::<u64>(), Ok(0) | Err(_)) {
        object.remove_field(&["metadata", "resourceVersion"]);
    } else if !dry_run {
        let why = "resourceVersion should not be set on objects to be created";
        return Err(Status::new(500, Reason::Unknown, why));
    }
    Ok(())
}

/// Returns the object's `generateName` prefix, if it has no name.
fn generated_base(object: &Value) -> Option<String> {
    let base = object.text(&["metadata", "generateName"]);
    (object.name().is_empty() && !base.is_empty()).then(|| base.to_owned())
}

async fn insert(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    mut attributes: Attributes,
    mut object: Value,
    base: Option<String>,
    unparsed: Unparsed<'_>,
) -> Result<Bytes, Status> {
    let dry_run = attributes.dry_run;
    for sentence in resource.strategy().prepare_warnings(&object) {
        cx.warn(sentence);
    }
    if let Some(base) = &base {
        object.set(&["metadata", "name"], generate_name(base, rand::random()));
    }
    let empty = cx.recorder.empty_fields();
    for field in &empty {
        field.put_back(&mut object, None);
    }
    prepare::create(resource, &mut object, cx.origin.uid())?.into_iter().for_each(|sentence| cx.warn(sentence));
    cx.origin.restore_state(&mut object);
    resource.forget_empty(&mut object, &empty);
    if !resource.kind.is_custom() {
        put_kind_first(&mut object);
    }
    attributes.name = object.name().to_owned();
    let mut stored = admission_chain::show(&mut attributes, resource, object);
    let mut names = 1;
    for attempt in 0..allocation::PLANS_LIMIT {
        let object = created(&mut stored, &mut attributes);
        let requested = allocation::Requested::of(resource, object);
        let mut extra_ops = allocation::plan(core, resource, None, object).await?;
        // Admission must see the addresses and ports that will be stored, and a retry may choose others.
        if attempt == 0 || requested.differs_from(object) {
            core.validate(&attributes).await?;
        }
        require_no_version(created(&mut stored, &mut attributes), dry_run)?;
        // It may call a conversion webhook, so it comes before the quota's lock.
        let value = unparsed.encode(resource, created(&mut stored, &mut attributes)).await?;
        core.add_extra_ops(&mut extra_ops, core.settle(&attributes).await?)?;
        let object = created(&mut stored, &mut attributes);
        let name = object.name().to_owned();
        let key = resource.key(&cx.info.namespace, &name);
        requested.restore(object);
        if dry_run {
            return tried(core, resource, &key, &name, value).await;
        }
        let existing = match write::put(core, cx, resource, &key, None, value, extra_ops).await? {
            Outcome::Done(json) => return Ok(json),
            Outcome::ExtraCompareFailed => continue,
            Outcome::Changed(existing) => existing,
            Outcome::Unchanged => None,
        };
        let Some(base) = &base else {
            return Err(already_exists(resource, &name, existing.as_deref()));
        };
        if names == GENERATED_NAMES_LIMIT {
            return Err(Status::generate_name_conflict(&resource.kind.group, &resource.kind.plural, &name, 1));
        }
        names += 1;
        object.set(&["metadata", "name"], generate_name(base, rand::random()));
    }
    Err(Status::server_timeout(&resource.kind.group, &resource.kind.plural, "create", 1))
}

/// Builds the 409 AlreadyExists error for a name that is taken. The message mentions it if the existing object is waiting for its
/// finalizers.
fn already_exists(resource: &Resource, name: &str, existing: Option<&CachedObject>) -> Status {
    let mut status = Status::already_exists(&resource.kind.group, &resource.kind.plural, name);
    if existing.is_some_and(|object| object.parse_without_managed_fields().is_being_deleted()) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status
}

/// Returns the object that a create will store. That is normally the object in the admission `attributes`. If admission was given a copy in
/// another API version, `stored` holds the original, which is returned instead.
fn created<'a>(stored: &'a mut Option<Value>, attributes: &'a mut Attributes) -> &'a mut Value {
    match stored {
        Some(object) => object,
        None => attributes.object.get_or_insert_default(),
    }
}

/// Begins the object with its kind, as upstream's built-in types do.
fn put_kind_first(object: &mut Value) {
    if let Some(fields) = object.as_object_mut()
        && let Some((name, kind)) = fields.shift_remove_entry("kind")
    {
        fields.shift_insert(0, name, kind);
    }
}

/// Returns the result that a create would have had, for a dry run.
async fn tried(core: &Core, resource: &Resource, key: &str, name: &str, value: Bytes) -> Result<Bytes, Status> {
    let existing = resource.read(&core.caches, ReadRevision::Newest, key).await?;
    if existing.is_some() {
        return Err(already_exists(resource, name, existing.as_deref()));
    }
    resource.shown(value).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn resource_version_that_names_no_revision_is_dropped_from_a_new_object() {
        for version in ["", "0", "x"] {
            let mut object = json!({"metadata": {"resourceVersion": version}});
            assert!(super::require_no_version(&mut object, false).is_ok());
            assert_eq!(object, json!({"metadata": {}}));
        }
    }
}
