//! Validation of `metav1.Condition`, the condition type that most statuses use.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, qualified_name_errors};
use serde_json::Value;

use super::checks::{Errors, invalid_each, supported};

const STATUSES: [&str; 3] = ["False", "True", "Unknown"];
const REASON_LIMIT: usize = 1024;
const MESSAGE_LIMIT: usize = 32 * 1024;
const BAD_REASON: &str = "a condition reason must start with alphabetic character, optionally followed by a string of \
    alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or \
    'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is \
    '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// Validates all conditions of a status. Each type may occur only once.
pub(super) fn check(conditions: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = path.index(i);
        let kind = condition.text(&["type"]);
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(&path.child("type"), kind));
        }
        one(condition, &path, errors);
    }
}

fn one(condition: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let kind = condition.text(&["type"]);
    invalid_each(&path.child("type"), kind, qualified_name_errors(kind), errors);
    let status = condition.text(&["status"]);
    supported(status, &STATUSES, &path.child("status"), errors);
    let generation = condition.number(&["observedGeneration"]);
    if let Some(generation) = generation.filter(|generation| *generation < 0) {
        let path = path.child("observedGeneration");
        let detail = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(&path, generation, detail));
    }
    if condition.text(&["lastTransitionTime"]).is_empty() {
        errors.push(FieldError::required(&path.child("lastTransitionTime"), ""));
    }
    let (reason, reason_path) = (condition.text(&["reason"]), path.child("reason"));
    if reason.is_empty() {
        errors.push(FieldError::required(&reason_path, ""));
    } else {
        if !is_reason(reason) {
            errors.push(FieldError::invalid(&reason_path, reason, BAD_REASON));
        }
        if reason.len() > REASON_LIMIT {
            errors.push(FieldError::too_long(&reason_path, REASON_LIMIT));
        }
    }
    if condition.text(&["message"]).len() > MESSAGE_LIMIT {
        errors.push(FieldError::too_long(&path.child("message"), MESSAGE_LIMIT));
    }
}

fn is_reason(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || b"_,:".contains(&byte);
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && !text.ends_with([',', ':'])
        && text.bytes().all(inner)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_invalid_field_of_a_status_condition_is_reported() {
        let good =
            json!({"type": "Ready", "status": "True", "reason": "Fine", "lastTransitionTime": "2024-01-02T03:04:05Z"});
        for (field, value, expect) in [
            ("type", json!("a b"), "c[0].type: Invalid value: \"a b\": name part must"),
            (
                "status",
                json!(""),
                "c[0].status: Unsupported value: \"\": supported values: \"False\", \"True\", \"Unknown\"",
            ),
            ("observedGeneration", json!(-1), "c[0].observedGeneration: Invalid value: -1: must be"),
            ("lastTransitionTime", json!(null), "c[0].lastTransitionTime: Required value"),
            ("reason", json!(""), "c[0].reason: Required value"),
            ("reason", json!("1a"), "c[0].reason: Invalid value: \"1a\": a condition reason must"),
            ("reason", json!("a:"), "c[0].reason: Invalid value: \"a:\": a condition reason must"),
            ("message", json!("x".repeat(40_000)), "c[0].message: Too long: may not be more than 32768 bytes"),
        ] {
            let (mut condition, mut errors) = (good.clone(), Errors::new());
            condition[field] = value;
            check(&[condition], &FieldPath::root("c"), &mut errors);
            assert_eq!(errors.len(), 1, "{field}");
            assert!(errors[0].to_string().starts_with(expect), "{}", errors[0]);
        }
        let mut errors = Errors::new();
        check(&[good.clone(), good], &FieldPath::root("c"), &mut errors);
        assert_eq!(errors[0].to_string(), "c[1].type: Duplicate value: \"Ready\"");
    }
}
