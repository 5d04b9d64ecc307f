//! Checks that immutable fields have not changed. The error messages show the new value as upstream prints it from its internal Go type,
//! and not as in the API.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/api/validation`.

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::checks::Errors;

/// Like [`immutable_in`], for a type that is the same in all supported versions.
pub(super) fn immutable_field(go_type: &str, object: &Value, old: &Value, path: &[&str], errors: &mut Errors) {
    immutable_in(Features::of(KubernetesVersion::OLDEST), go_type, [object, old], path, errors);
}

/// Checks that the field at `path` has not changed. `go_type` is the field's type, as [`InternalTypes::show`] names it.
pub(super) fn immutable_in(
    features: Features,
    go_type: &str,
    [object, old]: [&Value; 2],
    path: &[&str],
    errors: &mut Errors,
) {
    let new = object.field(path);
    if new != old.field(path) {
        let name = path.join(".");
        let value = InternalTypes::of(features.version()).show(go_type, new);
        errors.push(FieldError::immutable(&FieldPath::root(&name), value));
    }
}
