//! Validation of a Job's `podFailurePolicy`, whose rules match exit codes and pod conditions.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, qualified_name_errors};
use serde_json::Value;

use crate::checks::{Errors, invalid_each, supported};

const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const STATUSES: [&str; 3] = ["False", "True", "Unknown"];
const RULES_LIMIT: usize = 20;
const VALUES_LIMIT: usize = 255;
const PATTERNS_LIMIT: usize = 20;

/// Validates the pod failure policy of a Job's spec.
pub(super) fn check(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("rules");
    let rules = spec.list(&["podFailurePolicy", "rules"]);
    at_most(rules.len(), RULES_LIMIT, &path, errors);
    for (i, rule) in rules.iter().enumerate() {
        self::rule(spec, rule, &path.index(i), errors);
    }
}

fn rule(spec: &Value, rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if rule.text(&["action"]) != "FailIndex" {
        one_of_listing_values(rule, "action", &ACTIONS, path, errors);
    } else if spec.field(&["backoffLimitPerIndex"]).is_none() {
        let detail = "requires the backoffLimitPerIndex to be set";
        errors.push(FieldError::invalid(&path.child("action"), "FailIndex", detail));
    }
    let codes = rule.field(&["onExitCodes"]);
    if let Some(codes) = codes {
        exit_codes(spec, codes, &path.child("onExitCodes"), errors);
    }
    let patterns = rule.list(&["onPodConditions"]);
    let list = path.child("onPodConditions");
    at_most(patterns.len(), PATTERNS_LIMIT, &list, errors);
    for (i, pattern) in patterns.iter().enumerate() {
        let path = list.index(i);
        let kind = pattern.text(&["type"]);
        invalid_each(&path.child("type"), kind, qualified_name_errors(kind), errors);
        one_of_listing_values(pattern, "status", &STATUSES, &path, errors);
    }
    let detail = match (codes.is_some(), patterns.is_empty()) {
        (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    errors.push(FieldError::invalid(path, "", detail).without_value());
}

fn exit_codes(spec: &Value, codes: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    one_of_listing_values(codes, "operator", &OPERATORS, path, errors);
    if let Some(name) = codes.field(&["containerName"]).and_then(Value::as_str) {
        let of_pod = |field: &str| spec.list(&["template", "spec", field]).iter();
        let mut containers = of_pod("containers").chain(of_pod("initContainers"));
        if !containers.any(|container| container.text(&["name"]) == name) {
            let path = path.child("containerName");
            let detail = "must be one of the container or initContainer names in the pod template";
            errors.push(FieldError::invalid(&path, name, detail));
        }
    }
    let path = path.child("values");
    let values = codes.list(&["values"]);
    let shown = || as_internal("[]n", codes.field(&["values"]));
    if values.is_empty() {
        let detail = "at least one value is required";
        errors.push(FieldError::invalid(&path, shown(), detail));
    }
    at_most(values.len(), VALUES_LIMIT, &path, errors);
    let numbers: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    let mut seen = HashSet::new();
    for (i, number) in numbers.iter().enumerate() {
        let path = path.index(i);
        if *number == 0 && codes.text(&["operator"]) == "In" {
            let detail = "must not be 0 for the In operator";
            errors.push(FieldError::invalid(&path, *number, detail));
        }
        if !seen.insert(*number) {
            errors.push(FieldError::duplicate(&path, *number));
        }
    }
    if !numbers.is_sorted() {
        errors.push(FieldError::invalid(&path, shown(), "must be ordered"));
    }
}

/// Checks that the string in `field` is one of `known`. The error lists the values even if the field is missing.
fn one_of_listing_values(object: &Value, field: &str, known: &[&str], path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child(field);
    match object.text(&[field]) {
        "" => {
            let detail = format!("valid values: [\"{}\"]", known.join("\" \""));
            errors.push(FieldError::required(&path, detail));
        }
        text => supported(text, known, &path, errors),
    }
}

fn at_most(count: usize, limit: usize, path: &FieldPath<'_>, errors: &mut Errors) {
    if count > limit {
        errors.push(FieldError::too_many(path, count, limit));
    }
}
