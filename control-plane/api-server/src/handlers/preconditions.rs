//! Checks a write's preconditions: the uid and the resourceVersion that it names must be those of the object that it changes.
//!
//! Upstream checks them at several stages, each with its own message, and clients match those messages.

use admission::DeleteOptions;
use api_machinery::{ObjectExt, ObjectMutExt, Status};
use serde_json::Value;

use crate::registry::{Resource, prepare};

/// A field of `metadata` that can be a precondition.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Uid,
    ResourceVersion,
}

/// Checks the uid or resourceVersion in a request's body against the current object, before any other processing of the body. `current` is
/// null if no object exists.
///
/// Upstream: `Preconditions.Check` in `staging/src/k8s.io/apiserver/pkg/storage/interfaces.go`.
pub(crate) fn check_stored(resource: &Resource, body: &Value, current: &Value, field: Field) -> Result<(), Status> {
    let (field, wanted, actual) = match field {
        Field::Uid => ("UID", body.uid(), current.uid()),
        Field::ResourceVersion => ("ResourceVersion", body.resource_version(), current.resource_version()),
    };
    if wanted.is_empty() || wanted == actual {
        return Ok(());
    }
    let object = if current.is_null() { body } else { current };
    let (kind, name) = (&resource.kind, object.name());
    let prefix = &resource.stored("update")?.prefix;
    let key = resource.key(object.namespace(), name);
    let why = format!(
        "StorageError: invalid object, Code: 4, Key: {prefix}{key}, ResourceVersion: 0, AdditionalErrorMsg: \
         Precondition failed: {field} in precondition: {wanted}, {field} in object meta: {actual}"
    );
    Err(Status::conflict(&kind.group, &kind.plural, name, why))
}

/// Rejects an object whose uid differs from the current object's. The error names the resource or subresource `plural`.
pub(crate) fn check_uid(resource: &Resource, plural: &str, object: &Value, current: &Value) -> Result<(), Status> {
    match object.uid() {
        uid if uid.is_empty() || uid == current.uid() => Ok(()),
        uid => {
            Err(Status::precondition_failed(&resource.kind.group, plural, current.name(), "UID", uid, current.uid()))
        }
    }
}

/// Checks the resourceVersion and uid of an updated object after mutating admission, which may have removed the resourceVersion. An update
/// without a resourceVersion is unconditional, if the kind allows that.
///
/// A uid that differs from the stored one gives 409, which Xebec's agents and controllers take to mean that the object was replaced. For a
/// patch, upstream responds with 422 instead.
pub(crate) fn check_update(resource: &Resource, object: &mut Value, old: &Value) -> Result<(), Status> {
    match object.resource_version() {
        "" | "0" if resource.strategy_options.updates_unconditionally => {
            object.set(&["metadata", "resourceVersion"], old.resource_version());
        }
        "" | "0" => return Err(prepare::missing_resource_version(resource, old.name())),
        version if version == old.resource_version() => {}
        version => {
            crate::endpoints::options::parse_revision(version)?;
            return Err(resource.modified(old.name()));
        }
    }
    check_uid(resource, &resource.kind.plural, object, old)
}

/// Checks the preconditions of a deletion or an eviction.
pub(crate) fn check_delete(resource: &Resource, object: &Value, options: &DeleteOptions) -> Result<(), Status> {
    let conflict = |why: String| Err(Status::conflict(&resource.kind.group, &resource.kind.kind, object.name(), why));
    if let Some(uid) = options.uid.as_deref().filter(|uid| *uid != object.uid()) {
        return conflict(format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been deleted \
             and then recreated",
            object.uid()
        ));
    }
    if let Some(version) = options.resource_version.as_deref().filter(|v| *v != object.resource_version()) {
        return conflict(format!(
            "the ResourceVersion in the precondition ({version}) does not match the ResourceVersion in record ({}). The \
             object might have been modified",
            object.resource_version()
        ));
    }
    Ok(())
}
