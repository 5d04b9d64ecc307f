//! Validation of the metadata of a claim template, which may have only labels and annotations.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, qualified_name_errors};
use serde_json::Value;

use super::checks::{Errors, invalid_each, labels};

pub(super) fn template_metadata(metadata: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let keys = path.child("annotations");
    for (key, _) in metadata.map(&["annotations"]).into_iter().flatten() {
        let messages = qualified_name_errors(&key.to_lowercase());
        invalid_each(&keys, key, messages, errors);
    }
    labels(metadata.map(&["labels"]), &path.child("labels"), errors);
    let fields = metadata.as_object().into_iter().flatten();
    for (field, _) in fields.filter(|(_, value)| !value.is_null()) {
        let shown = match field.as_str() {
            "annotations" | "labels" => continue,
            "uid" => "uID",
            other => other,
        };
        errors.push(FieldError::forbidden(&path.child(shown), "cannot be set"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn claim_template_metadata_may_not_set_a_name() {
        let metadata =
            json!({"labels": {"a": "b"}, "annotations": {"A": "x y"}, "name": "x", "creationTimestamp": null});
        let mut errors = Errors::new();
        template_metadata(&metadata, &FieldPath::root("metadata"), &mut errors);
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["metadata.name: Forbidden: cannot be set"]);
    }
}
