//! Validation of ControllerRevisions, which are immutable snapshots of a template.
//!
//! Upstream: `pkg/registry/apps/controllerrevision`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, not_negative};

pub(super) struct ControllerRevision;

impl RestStrategy for ControllerRevision {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        not_negative(object, "revision", &FieldPath::root(""), errors);
        let detail = match object.field(&["data"]) {
            Some(Value::Object(_)) => return,
            Some(_) => "data must be a valid JSON object",
            None => "data is mandatory",
        };
        errors.push(FieldError::required(&FieldPath::root("data"), detail));
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        not_negative(object, "revision", &FieldPath::root(""), errors);
        if object.field(&["data"]) != old.field(&["data"]) {
            let data = object.get("data").unwrap_or(&Value::Null);
            errors.push(FieldError::immutable(&FieldPath::root("data"), data));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn controller_revision_data_must_be_an_object_and_is_immutable() {
        let revision = |data: Value| json!({"revision": 1, "data": data});
        let good = revision(json!({"spec": {}}));
        assert_eq!(created(&ControllerRevision, good.clone()), [""; 0]);
        for (object, expect) in [
            (revision(Value::Null), "data: Required value: data is mandatory"),
            (revision("text".into()), "data: Required value: data must be a valid JSON object"),
            (json!({"revision": -1, "data": {}}), "revision: Invalid value: -1: must be greater than or equal to 0"),
        ] {
            assert_eq!(created(&ControllerRevision, object), [expect]);
        }
        assert_eq!(
            updated(&ControllerRevision, revision(json!({})), &good),
            ["data: Invalid value: {}: field is immutable"]
        );
    }
}
