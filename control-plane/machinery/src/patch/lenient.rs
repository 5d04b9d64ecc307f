//! Handles the cases in which upstream's JSON patch library is more lenient than RFC 6902. Clients rely on them: for example, operators use
//! a `test` for null to check that a field is absent.

use std::borrow::Cow;

use json_patch::jsonptr::Pointer;
use json_patch::{AddOperation, PatchOperation};
use serde_json::Value;

/// Translates a JSON patch operation that upstream's library accepts into the operation that has the same effect on `object` under strict
/// RFC 6902. Returns `None` if the operation can be skipped, which is the case for a `test` for null on a missing field.
pub(super) fn strict<'o>(object: &Value, operation: &'o PatchOperation) -> Option<Cow<'o, PatchOperation>> {
    let add = |path: &Pointer, value: &Value| {
        let path = path.to_buf();
        let value = value.clone();
        Some(Cow::Owned(PatchOperation::Add(AddOperation { path, value })))
    };
    match operation {
        PatchOperation::Test(step) if step.value.is_null() && is_free(object, &step.path) => None,
        PatchOperation::Replace(step) if is_free(object, &step.path) => add(&step.path, &step.value),
        PatchOperation::Copy(step) if is_free(object, &step.from) => add(&step.path, &Value::Null),
        _ => Some(Cow::Borrowed(operation)),
    }
}

/// Returns whether `path` names a missing key of an existing JSON object.
pub(super) fn is_free(object: &Value, path: &Pointer) -> bool {
    let parent = path.parent().and_then(|parent| object.pointer(parent.as_str()));
    parent.is_some_and(Value::is_object) && object.pointer(path.as_str()).is_none()
}
