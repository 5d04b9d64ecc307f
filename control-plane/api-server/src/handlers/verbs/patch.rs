//! patch: JSON patch, merge patch and strategic merge patch of an object's current state.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/patch.go`.

use api_machinery::{
    DecodeError, FieldError, FieldPath, JsonPatch, ObjectExt, ObjectMutExt, Status, StrictError, apply_merge_patch,
    parse_json, strict_decoding_message,
};
use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;

use super::apply;
use super::update::{Change, UpdatePath, update_object};
use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::negotiation::media_type;
use crate::endpoints::options::FieldValidation;
use crate::endpoints::{Context, Response, decoding, render};
use crate::handlers::Core;
use crate::registry::{Resource, prepare};

/// The supported patch media types, as an error message lists them.
const MEDIA_TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    apply::MEDIA_TYPE,
];

/// The supported patch media types for custom resources, which have no strategic merge patch.
pub(crate) const WITHOUT_STRATEGIC: [&str; 3] =
    ["application/json-patch+json", "application/merge-patch+json", apply::MEDIA_TYPE];

/// A parsed patch.
pub(crate) enum Patch {
    Json(JsonPatch),
    Merge(Value),
    Strategic(Value),
}

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let (status, patched) = if media_type(cx.content_type()) == apply::MEDIA_TYPE {
        apply::apply_object(core, cx, resource, UpdatePath::Main, body).await?
    } else {
        let patched = patch_object(core, cx, resource, UpdatePath::Main, body).await?;
        (StatusCode::OK, patched)
    };
    render::object(cx, resource, status, patched)
}

/// Patches the object that the request names.
///
/// # Errors
///
/// Returns the errors of an update, and fails if the patch cannot be parsed or applied.
pub(crate) async fn patch_object(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    path: UpdatePath,
    body: RequestBody,
) -> Result<Bytes, Status> {
    let dry_run = cx.query.dry_run("PatchOptions")?;
    let validation = cx.query.field_validation("PatchOptions")?;
    let content_type = media_type(cx.content_type()).to_owned();
    if content_type == apply::MEDIA_TYPE {
        let applied = apply::apply_object(core, cx, resource, path, body).await?;
        return Ok(applied.1);
    }
    let body = body.read().await?;
    let (patch, duplicates) = Patch::parse(&content_type, &body)?;
    let expected = Expected { api_version: &resource.api_version, kind: &resource.kind.kind };
    let change = |current: &Value| {
        let mut object = patch.apply(resource, current)?;
        if resource.kind.is_custom() {
            require_type_meta(&object)?;
        }
        let mut empty = Vec::new();
        let refuse = |error: &DecodeError| match &patch {
            Patch::Strategic(_) => patch.refuse(resource, current, &error.conversion_message()),
            _ => patch.refuse(resource, current, &error.to_string()),
        };
        let strict = decoding::complete_telling(resource, &mut object, &mut empty, refuse)?;
        cx.recorder.stated_empty(empty);
        let strict: Vec<StrictError> = duplicates.iter().cloned().chain(strict).collect();
        if validation == FieldValidation::Strict && !strict.is_empty() {
            return Err(patch.refuse(resource, current, &strict_decoding_message(&strict)));
        }
        decoding::report(cx, validation, &strict, &expected)?;
        decoding::check_resource_kind(resource, &mut object)?;
        prepare::ensure_namespace(resource, current.namespace(), &mut object)?;
        prepare::check_name(&object, current.name())?;
        // A patch that is silent about the version applies to whatever is there.
        if object.resource_version().is_empty() {
            object.set(&["metadata", "resourceVersion"], current.resource_version());
        }
        Ok(path.narrowed(object, current))
    };
    let change = match (&patch, path) {
        _ if patch.may_touch_unparsed(path) => Change::Edit(&change),
        (Patch::Merge(patch), UpdatePath::Main | UpdatePath::Status) => Change::MergePatch(&change, patch),
        _ => Change::Update(&change),
    };
    update_object(core, cx, resource, path, change, dry_run).await
}

/// Rejects a patched custom resource that has lost its `kind` or `apiVersion`. The two errors differ because upstream detects a missing
/// `kind` in its decoder, but a missing `apiVersion` only later, in its registry.
fn require_type_meta(patched: &Value) -> Result<(), Status> {
    let lacks = |field: &str| patched[field].is_null() || patched[field].as_str() == Some("");
    if lacks("kind") {
        let shown = patched.to_string();
        let why = format!("Object 'Kind' is missing in '{shown}'");
        return Err(invalid_patch(shown, &why));
    }
    if lacks("apiVersion") {
        return Err(Status::internal_error("Object 'apiVersion' is missing in 'object has no apiVersion field'"));
    }
    Ok(())
}

/// Builds the 422 error for a patch. `shown` is the text of the patch or of its result.
fn invalid_patch(shown: String, why: &str) -> Status {
    let error = FieldError::invalid(&FieldPath::root("patch"), shown, why);
    Status::invalid("", "", "", &[error])
}

impl Patch {
    /// Parses a patch according to its content type.
    ///
    /// # Errors
    ///
    /// Returns 415 for an unsupported media type, and 400 for a body that does not parse.
    pub fn parse(content_type: &str, body: &[u8]) -> Result<(Self, Vec<StrictError>), Status> {
        match content_type {
            "application/json-patch+json" if body.trim_ascii_start().starts_with(b"{") => Err(Status::bad_request(
                "error decoding patch: json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp",
            )),
            "application/json-patch+json" => Ok((Self::Json(JsonPatch::parse(body)?), Vec::new())),
            "application/merge-patch+json" | "application/strategic-merge-patch+json" => {
                let parsed =
                    parse_json(body).map_err(|e| Status::bad_request(format!("error decoding patch: {}", e.0)))?;
                if !parsed.value.is_object() {
                    return Err(Status::bad_request("error decoding patch: the patch is not an object"));
                }
                let duplicates = parsed.duplicates.into_iter().map(StrictError::Duplicate).collect();
                let patch = match content_type {
                    "application/merge-patch+json" => Self::Merge(parsed.value),
                    _ => Self::Strategic(parsed.value),
                };
                Ok((patch, duplicates))
            }
            _ => Err(Status::unsupported_media_type(&MEDIA_TYPES)),
        }
    }

    fn may_touch_unparsed(&self, path: UpdatePath) -> bool {
        let (Self::Merge(patch) | Self::Strategic(patch)) = self else {
            return true;
        };
        // Directives end with the name of their field.
        let mut members = patch.map(&["metadata"]).into_iter().flatten();
        members.any(|(name, _)| name.ends_with("managedFields"))
            || matches!(path, UpdatePath::Status) && patch.field(&["spec"]).is_some()
    }

    /// Builds the error for a patch whose result, `patched`, is not a valid object. The message shows the patch, or its result.
    pub fn invalid(&self, patched: &Value, why: &str) -> Status {
        let shown = match self {
            Self::Strategic(patch) => go_text(patch),
            Self::Json(_) | Self::Merge(_) => patched.to_string(),
        };
        invalid_patch(shown, why)
    }

    /// Builds the error for a patch whose result is not a valid object, with [`Patch::invalid`]. That needs the result, so the patch is
    /// applied to `current` again, because decoding has modified the first result.
    fn refuse(&self, resource: &Resource, current: &Value, why: &str) -> Status {
        self.invalid(&self.apply(resource, current).unwrap_or_default(), why)
    }

    fn apply(&self, resource: &Resource, current: &Value) -> Result<Value, Status> {
        match self {
            Self::Json(patch) => patch.apply(current),
            Self::Merge(patch) => Ok(apply_merge_patch(current, patch)),
            Self::Strategic(patch) => {
                let merged = resource
                    .types
                    .strategic_merge(current, patch)
                    .ok_or_else(|| Status::unsupported_media_type(&WITHOUT_STRATEGIC))?;
                merged.map_err(|error| {
                    let text = error.to_string();
                    match error.http_status() {
                        400 => Status::bad_request(text),
                        422 => Status::new(422, api_machinery::Reason::Invalid, text),
                        _ => Status::internal_error(text),
                    }
                })
            }
        }
    }
}

/// Formats a value as Go prints it with `%+v`.
fn go_text(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(go_text).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(fields) => {
            let mut fields: Vec<String> =
                fields.iter().map(|(name, value)| format!("{name}:{}", go_text(value))).collect();
            fields.sort();
            format!("map[{}]", fields.join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::go_text;

    #[test]
    fn json_values_are_formatted_like_go_maps_and_slices() {
        let value = json!({"spec": {"replicas": "two", "a": [1, null, true]}});
        assert_eq!(go_text(&value), "map[spec:map[a:[1 <nil> true] replicas:two]]");
    }
}
