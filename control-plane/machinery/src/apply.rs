//! Server-side apply and field ownership, as functions on objects that do no I/O.
//!
//! It follows KEP-555. Every field has owners, which are recorded in `metadata.managedFields`. An apply lists the fields that its manager
//! wants. It conflicts if it changes a field that another manager owns, and it removes the manager's fields that it no longer lists. Input
//! and output objects are in the same API version. This module uses the schema table, but does not depend on kinds, requests or storage.
//! The caller passes in the current time.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/managedfields`.

mod compare;
mod fast_path;
mod field_set;
mod managed;
mod merge;
mod path;
mod reset;
mod scale;
mod shape;
mod text;
mod track;
mod updater;
mod versions;
mod walk;

use serde_json::{Map, Value};

pub use field_set::FieldSet;
pub use path::{PathElement, Scalar};
pub use reset::reset_fields;
pub use scale::ScaleHandler;
pub use shape::{Node, Shape, TypeRef, keyed_element, set_element};
pub use text::{managed_fields_after_create, managed_fields_after_update};
pub use track::update_managed_fields;
pub use versions::{OtherVersion, Versions};

use crate::lookup::same;
use crate::schema::{Form, Schema, TypeId, decode};
use crate::status::go_json;
use managed::{Manager, Managers};
use track::{strip, tracked};
use updater::{ConflictPolicy, Updater};

/// The name of the field manager that owns the fields that an object had before its first server-side apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// The field manager of kubectl's client-side apply. kubectl takes its fields over when it moves to server-side apply.
const CLIENT_SIDE_APPLY: &str = "kubectl-client-side-apply";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The maximum total size of an object's annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 * 1024;

/// The schema type of a whole API object, as server-side apply uses it.
pub trait ObjectType: Copy {
    type TypeRef: TypeRef;

    fn root(self) -> Self::TypeRef;

    /// Normalizes an object into the form in which it would be stored. Returns `false` if it does not fit the type.
    fn complete(self, object: &mut Value) -> bool;

    /// Returns an empty object of this type. To find the fields that a create sets, the new object is compared with it. No field manager
    /// owns the empty object's fields.
    fn empty(self) -> Value;
}

/// A built-in type as one version of Kubernetes defines it.
#[derive(Clone, Copy)]
pub struct BuiltInType {
    pub schema: &'static Schema,
    pub id: TypeId,
}

impl BuiltInType {
    /// Returns the type of a group (empty for core), version and kind, or `None` if `schema` has none.
    pub fn of(schema: &'static Schema, group: &str, version: &str, kind: &str) -> Option<Self> {
        Some(Self { schema, id: schema.kind(group, version, kind)? })
    }
}

impl ObjectType for BuiltInType {
    type TypeRef = Node;

    fn root(self) -> Node {
        Node::new(self.schema, self.id)
    }

    fn complete(self, object: &mut Value) -> bool {
        decode(self.schema, self.id, object, Form::Complete).is_ok()
    }

    fn empty(self) -> Value {
        let mut value = Value::Object(Map::new());
        let fits = self.complete(&mut value);
        debug_assert!(fits, "an empty object fits every type");
        value
    }
}

/// The context of one write for field ownership: the manager, the object's type and the time.
#[derive(Clone, Copy)]
pub struct FieldManager<'a, T> {
    /// The object's type in the version of the request.
    pub object_type: T,
    /// The request's `apiVersion`.
    pub api_version: &'a str,
    /// The field manager's name. It is the request's `fieldManager` parameter, or the first part of the user agent for a write that may
    /// omit that parameter and does so.
    pub manager: &'a str,
    /// The subresource that is written, or empty for the object itself.
    pub subresource: &'a str,
    /// The fields that a write to this resource never changes, such as `spec` for a `status` subresource. The write does not come to own
    /// them.
    pub reset: &'a FieldSet,
    /// The time of the write, in RFC 3339 with whole seconds, in UTC.
    pub now: &'a str,
    /// The kind's other API versions, or `None` if all versions have the same fields.
    pub versions: Option<&'a dyn Versions<T>>,
}

/// A field that an apply would change and another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The field manager that owns the conflicting field, as error messages name it, such as `"kubectl" using apps/v1`.
    pub manager: String,
    /// The path of the field, such as `.spec.replicas`.
    pub path: String,
}

/// Why an apply was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The apply conflicts with fields that other managers own. It is reported as 409 Conflict, with one cause of type
    /// `FieldManagerConflict` per conflict.
    #[error("{}", conflict_message(.0))]
    Conflicts(Vec<Conflict>),
    /// The request is invalid (400 BadRequest).
    #[error("{0}")]
    BadRequest(String),
    /// A server-side apply failed with an error for which upstream has no specific status, so it is reported as 500 Internal Server Error.
    #[error("{0}")]
    Internal(String),
}

impl Conflict {
    /// Returns the `message` of the cause that reports this server-side apply conflict in a Status. The `field` of that cause is the
    /// conflict's `path`.
    pub fn cause(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

fn conflict_message(conflicts: &[Conflict]) -> String {
    if let [only] = conflicts {
        return format!("Apply failed with 1 conflict: {}: {}", only.cause(), only.path);
    }
    let mut lines = Vec::new();
    let mut last = None;
    for conflict in conflicts {
        if last != Some(&conflict.manager) {
            lines.push(format!("conflicts with {}:", conflict.manager));
            last = Some(&conflict.manager);
        }
        lines.push(format!("- {}", conflict.path));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}

/// Performs a server-side apply of `config`, and returns the new object with its `managedFields`. The caller must still decode and default
/// that object.
///
/// `live` is the stored object in the request's version, or `None` if the apply creates the object.
///
/// # Errors
///
/// Fails on conflicts with other field managers, unless `force` is set. Also fails if `config` does not fit its type or has
/// `managedFields`.
pub fn apply<T: ObjectType>(
    writer: &FieldManager<'_, T>,
    live: Option<&Value>,
    config: &Value,
    force: bool,
) -> Result<Value, ApplyError> {
    let version = config["apiVersion"].as_str().unwrap_or_default();
    if version != writer.api_version {
        return Err(ApplyError::BadRequest(format!(
            "Incorrect version specified in apply patch. Specified patch version: {version}, expected: {}",
            writer.api_version
        )));
    }
    if config.pointer("/metadata/managedFields").is_some_and(|list| !list.is_null()) {
        return Err(ApplyError::BadRequest("metadata.managedFields must be nil".to_owned()));
    }
    walk::validate(writer.object_type.root(), config).map_err(|error| {
        let text = |pointer: &str| config.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let object = format!("{}/{}", text("/metadata/namespace"), text("/metadata/name"));
        let kind = format!("{version}, Kind={}", text("/kind"));
        ApplyError::Internal(format!("failed to create typed patch object ({object}; {kind}): {error}"))
    })?;
    let mut old = live.cloned().unwrap_or_else(|| writer.object_type.empty());
    let list = take_managed_fields(&mut old);
    let mut managers = managed::decode(list.as_ref())
        .map_err(|error| ApplyError::Internal(format!("failed to decode managed fields: {error}")))?;
    if managers.is_empty() {
        managers = first_owners(writer, &old)?;
    }
    let nothing = FieldSet::default();
    let may_take = if force { ConflictPolicy::All } else { ConflictPolicy::Only(&nothing) };
    let mut applied = try_apply(writer, &old, config, &managers, may_take);
    if writer.manager == "kubectl" {
        applied = allow_last_applied(writer, &old, config, &managers, applied);
    }
    let (mut new, managers) = applied?;
    if writer.manager == "kubectl" {
        sync_last_applied(&mut new, config);
    }
    put_managed_fields(&mut new, &managers);
    Ok(new)
}

/// Merges a configuration into `live`, following the type's merge strategy for each list and map, without recording field ownership.
/// Admission policies write this way.
///
/// # Errors
///
/// Fails if the configuration does not fit the type, or sets a part of an atomic value.
pub fn merge_configuration(object_type: impl ObjectType, live: &Value, config: &Value) -> Result<Value, String> {
    let node = object_type.root();
    walk::validate(node, config).map_err(|error| format!("failed to convert patch object to typed object: {error}"))?;
    let atomic = walk::atomic_paths(node, config);
    if !atomic.is_empty() {
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
            atomic.join(", ")
        ));
    }
    merge::merge(node, live, config).map_err(|error| format!("failed to merge patch: {error}"))
}

fn try_apply(
    writer: &FieldManager<'_, impl ObjectType>,
    live: &Value,
    config: &Value,
    managers: &Managers,
    may_take: ConflictPolicy<'_>,
) -> Result<(Value, Managers), ApplyError> {
    let manager = Manager::new(writer.manager, true, writer.api_version, writer.subresource);
    let merge = || Updater(writer).apply(live, config, managers.clone(), &manager, may_take);
    let (mut new, mut managers) = merge()?;
    strip(&mut managers, &manager);
    // The merged object in the form of the live one says whether anything changed.
    if !writer.object_type.complete(&mut new) {
        // The caller reports the error, and needs the object as it was for that.
        new = merge()?.0;
    }
    if !same(&new, live)
        && let Some(owned) = managers.get_mut(&manager)
    {
        owned.time = Some(writer.now.to_owned());
    }
    Ok((new, managers))
}

/// Retries an apply that failed with conflicts, so that kubectl can migrate an object from client-side to server-side apply. The retry may
/// take ownership of the fields that the last-applied annotation lists and that nobody has changed since.
fn allow_last_applied(
    writer: &FieldManager<'_, impl ObjectType>,
    live: &Value,
    config: &Value,
    managers: &Managers,
    applied: Result<(Value, Managers), ApplyError>,
) -> Result<(Value, Managers), ApplyError> {
    if !matches!(applied, Err(ApplyError::Conflicts(_))) {
        return applied;
    }
    match last_applied_fields(writer, live) {
        Some(own) => try_apply(writer, live, config, managers, ConflictPolicy::Only(&own)),
        None => applied,
    }
}

/// Returns the initial field owners of an object that has no `managedFields` yet.
///
/// If the object has kubectl's last-applied annotation, kubectl owns the fields listed there, and nobody owns the other fields. Those other
/// fields were set by the server or a controller, such as a Job's selector or a pod's token volume. They must survive an apply that takes
/// over all fields.
fn first_owners(writer: &FieldManager<'_, impl ObjectType>, live: &Value) -> Result<Managers, ApplyError> {
    let owners = |name| {
        let empty = writer.object_type.empty();
        tracked(writer, &empty, live, Managers::new(), name)
    };
    let Some(last) = last_applied(writer, live) else {
        return owners(BEFORE_FIRST_APPLY);
    };
    let mut managers = owners(CLIENT_SIDE_APPLY)?;
    let annotation = FieldSet::of_fields(&[&["metadata", "annotations"], &["metadata", "annotations", LAST_APPLIED]]);
    let applied = walk::fields_of(writer.object_type.root(), &last).union(annotation);
    for owned in managers.values_mut() {
        owned.fields = owned.fields.intersection(&applied);
    }
    Ok(managers)
}

/// Returns the configuration in kubectl's last-applied annotation on `live`. Returns `None` unless that configuration has the request's API
/// version and matches the object's type.
fn last_applied(writer: &FieldManager<'_, impl ObjectType>, live: &Value) -> Option<Value> {
    let text = live.pointer("/metadata/annotations")?.get(LAST_APPLIED)?.as_str()?;
    let last: Value = serde_json::from_str(text).ok()?;
    if last["apiVersion"].as_str() != Some(writer.api_version) {
        return None;
    }
    walk::validate(writer.object_type.root(), &last).ok()?;
    Some(last)
}

fn last_applied_fields(writer: &FieldManager<'_, impl ObjectType>, live: &Value) -> Option<FieldSet> {
    let last = last_applied(writer, live)?;
    let node = writer.object_type.root();
    let changed = compare::compare(node, &last, live).ok()?;
    let fields = walk::fields_of(node, &last);
    Some(fields.difference(&changed.modified).difference(&changed.added).difference(&changed.removed))
}

/// Sets kubectl's last-applied annotation of the object `new` to the applied configuration `config`, if the object already has that
/// annotation.
fn sync_last_applied(new: &mut Value, config: &Value) {
    let Some(Value::Object(annotations)) = new.pointer_mut("/metadata/annotations") else {
        return;
    };
    if annotations.get(LAST_APPLIED).and_then(Value::as_str).is_none_or(str::is_empty) {
        return;
    }
    let mut config = config.clone();
    if let Some(Value::Object(own)) = config.pointer_mut("/metadata/annotations") {
        own.shift_remove(LAST_APPLIED);
    }
    // To the byte as Go writes it: keys in order, and a line's end.
    config.sort_all_objects();
    let text = format!("{}\n", go_json(&config));
    annotations.insert(LAST_APPLIED.to_owned(), text.into());
    let size = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(size).sum::<usize>() > MAX_ANNOTATIONS_BYTES {
        annotations.shift_remove(LAST_APPLIED);
    }
}

fn take_managed_fields(value: &mut Value) -> Option<Value> {
    value.get_mut("metadata")?.as_object_mut()?.shift_remove("managedFields")
}

fn put_managed_fields(value: &mut Value, managers: &Managers) {
    put_list(value, managed::encode(managers));
}

fn put_list(value: &mut Value, list: Option<Value>) {
    let metadata = value.get_mut("metadata").and_then(Value::as_object_mut);
    if let (Some(metadata), Some(list)) = (metadata, list) {
        metadata.insert("managedFields".to_owned(), list);
    }
}

#[cfg(test)]
mod tests;
