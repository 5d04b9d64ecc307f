//! Validation of tolerations.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, label_value_errors, qualified_name_errors};
use serde_json::Value;

use super::checks::{Errors, invalid_each, supported};

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn taint_effect(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    supported(text, &EFFECTS, path, errors);
}

pub(super) fn tolerations(list: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    for (i, toleration) in list.iter().enumerate() {
        let path = path.index(i);
        let text = |field: &str| toleration.text(&[field]);
        let (key, effect) = (text("key"), text("effect"));
        if !key.is_empty() {
            invalid_each(&path.child("key"), key, qualified_name_errors(key), errors);
        } else if text("operator") != "Exists" {
            let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            let path = path.child("operator");
            errors.push(FieldError::invalid(&path, text("operator"), detail));
        }
        if toleration.field(&["tolerationSeconds"]).is_some() && effect != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.push(FieldError::invalid(&path.child("effect"), effect, detail));
        }
        value(text("operator"), text("value"), &path, errors);
        if !effect.is_empty() {
            taint_effect(effect, &path.child("effect"), errors);
        }
    }
}

/// Validates a toleration's value against its operator. As in upstream, an error in either the operator or the value is reported at the
/// field `operator`.
fn value(operator: &str, value: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("operator");
    match operator {
        "" | "Equal" => {
            let wrong = label_value_errors(value);
            if !wrong.is_empty() {
                errors.push(FieldError::invalid(&path, value, wrong.join(";")));
            }
        }
        "Exists" if value.is_empty() => {}
        "Exists" => {
            let detail = "value must be empty when `operator` is 'Exists'";
            errors.push(FieldError::invalid(&path, value, detail));
        }
        // They compare numbers, and wait for a release that turns them on.
        "Lt" | "Gt" => {
            let known = ["Equal", "Exists", "Lt", "Gt"];
            errors.push(FieldError::not_supported(&path, operator, &known));
        }
        other => {
            let known = ["Equal", "Exists"];
            errors.push(FieldError::not_supported(&path, other, &known));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn toleration_validation_reports_errors_at_the_same_fields_as_upstream() {
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), ""),
            (json!({"key": "a", "value": "b", "effect": "NoExecute", "tolerationSeconds": 1}), ""),
            (json!({"key": "a/b/c", "operator": "Exists"}), "key"),
            (json!({"operator": "Equal"}), "operator"),
            (json!({"key": "a", "value": "b c"}), "operator"),
            (json!({"key": "a", "operator": "Exists", "value": "b"}), "operator"),
            (json!({"key": "a", "operator": "Lt", "value": "1"}), "operator"),
            (json!({"key": "a", "operator": "In"}), "operator"),
            (json!({"key": "a", "effect": "Never"}), "effect"),
            (json!({"key": "a", "effect": "NoSchedule", "tolerationSeconds": 1}), "effect"),
        ] {
            let mut errors = Errors::new();
            tolerations(std::slice::from_ref(&toleration), &FieldPath::root("x"), &mut errors);
            let fields = errors.iter().map(|error| error.field.replace("x[0].", ""));
            assert_eq!(fields.collect::<Vec<_>>().concat(), expected, "{toleration}");
        }
    }
}
