//! Checks that immutable fields have not changed. The error messages show the new value as upstream prints it from its internal Go type,
//! and not as in the API.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/api/validation`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::checks::Errors;

/// Checks that the field at `path` has not changed. `go_type` is the field's type, as [`as_internal`] names it.
pub(super) fn immutable_field(go_type: &str, object: &Value, old: &Value, path: &[&str], errors: &mut Errors) {
    let new = object.field(path);
    if new != old.field(path) {
        let name = path.join(".");
        let value = as_internal(go_type, new);
        errors.push(FieldError::immutable(&FieldPath::root(&name), value));
    }
}
