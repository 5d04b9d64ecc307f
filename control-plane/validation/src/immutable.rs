//! Immutable fields, of which messages show the value in upstream's own types.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/api/validation`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::checks::Errors;

/// `go_type` is the type of the field, as [`as_internal`] names it.
pub(super) fn immutable_field(
    go_type: &str,
    object: &Value,
    old: &Value,
    path: &[&str],
    errors: &mut Errors,
) {
    let new = object.field(path);
    if new != old.field(path) {
        let name = path.join(".");
        let value = as_internal(go_type, new);
        errors.push(FieldError::immutable(&FieldPath::root(&name), value));
    }
}
