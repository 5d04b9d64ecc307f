//! Tracks field ownership (`metadata.managedFields`) as requests change an object.
//!
//! Ownership is tracked from an object's first write on. Objects that older versions stored without managers are tracked from their first
//! server-side apply on, or once a client writes managers to them.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/managedfields`.

use api_machinery::{
    ApplyError, FieldError, FieldPath, Reason, Status, StatusCause, Timestamp, format_time, reset_fields,
};
use http::header::USER_AGENT;
use serde_json::Value;

use crate::endpoints::Context;
use crate::registry::Resource;
use crate::registry::types::ManagerOptions;

use crate::registry::manager_versions::{Conversions, ManagerVersions};

pub(super) const MANAGED_FIELDS: [&str; 2] = ["metadata", "managedFields"];

/// Returns the request's field manager: the `fieldManager` parameter, or else the client's name before the first slash.
fn manager(cx: &Context) -> &str {
    if !cx.query.field_manager.is_empty() {
        return &cx.query.field_manager;
    }
    let agent = cx.headers.get(USER_AGENT).and_then(|v| v.to_str().ok());
    agent.and_then(|a| a.split('/').next()).filter(|a| !a.is_empty()).unwrap_or("unknown")
}

/// Returns the newly created `object` with a `managedFields` entry that makes the request's field manager the owner of its fields.
pub(crate) fn created(cx: &Context, resource: &Resource, object: Value) -> Value {
    as_author(cx, resource, None, |author| resource.types.track(author, None, object))
}

/// Returns the changed object with its `managedFields` updated.
pub(crate) fn track(
    cx: &Context,
    resource: &Resource,
    conversions: &Conversions,
    current: &Value,
    object: Value,
) -> Value {
    if cx.origin.keeps_managers() {
        return object;
    }
    as_author(cx, resource, Some(conversions), |author| resource.types.track(author, Some(current), object))
}

/// Calls `act` with the field manager options of this request.
pub(super) fn as_author<T>(
    cx: &Context,
    resource: &Resource,
    conversions: Option<&Conversions>,
    act: impl FnOnce(&ManagerOptions<'_>) -> T,
) -> T {
    act(&ManagerOptions {
        versions: conversions.map(|conversions| ManagerVersions {
            resource,
            conversions,
            namespace: &cx.info.namespace,
            name: &cx.info.name,
        }),
        api_version: &resource.api_version,
        manager: manager(cx),
        subresource: &cx.info.subresource,
        reset: reset_fields(&resource.kind, &cx.info.subresource),
        now: &format_time(Timestamp::now()),
    })
}

/// Merges an apply configuration into the current object, or into an empty one if there is none.
///
/// # Errors
///
/// Returns 409 with every conflict unless the apply is forced, 400 for a configuration that does not fit the type, and 422 without a field
/// manager.
pub(crate) fn merge(
    cx: &Context,
    resource: &Resource,
    conversions: &Conversions,
    current: Option<&Value>,
    config: &Value,
) -> Result<Value, Status> {
    let force = is_forced(cx)?;
    let applied =
        as_author(cx, resource, Some(conversions), |author| resource.types.apply(author, current, config, force));
    let applied = applied.ok_or_else(|| Status::not_implemented("server-side apply of this kind"))?;
    applied.map_err(rejection)
}

/// Returns whether an apply request is forced. Fails with 422 if the request names no field manager.
pub(super) fn is_forced(cx: &Context) -> Result<bool, Status> {
    if cx.query.field_manager.is_empty() {
        let path = FieldPath::root("fieldManager");
        let error = FieldError::required(&path, "is required for apply patch");
        return Err(Status::invalid("meta.k8s.io", "PatchOptions", "", &[error]));
    }
    Ok(cx.query.force == Some(true))
}

/// Returns the response to an apply that has failed.
pub(super) fn rejection(error: ApplyError) -> Status {
    let message = error.to_string();
    match error {
        ApplyError::Conflicts(conflicts) => {
            let causes = conflicts.iter().map(|conflict| StatusCause {
                cause_type: "FieldManagerConflict".into(),
                message: conflict.cause(),
                field: conflict.path.clone(),
            });
            Status::apply_conflict(causes.collect(), message)
        }
        ApplyError::BadRequest(_) => Status::bad_request(message),
        ApplyError::Internal(_) => Status::new(500, Reason::Unknown, message),
    }
}
