//! Validation of a horizontal pod autoscaler's `behavior`, which limits how fast it scales up and down.

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity};
use serde_json::Value;

use super::super::checks::Errors;

const SELECT_POLICIES: [&str; 3] = ["Disabled", "Max", "Min"];
const POLICY_TYPES: [&str; 2] = ["Percent", "Pods"];
const WINDOW_SECONDS_LIMIT: i64 = 3600;
const PERIOD_SECONDS_LIMIT: i64 = 1800;

pub(super) fn validate(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("behavior");
    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = spec.field(&["behavior", direction]) {
            scaling_rules(rules, &path.child(direction), errors);
        }
    }
}

fn scaling_rules(rules: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let window_path = path.child("stabilizationWindowSeconds");
    let window = rules.number(&["stabilizationWindowSeconds"]).unwrap_or(0);
    if window < 0 {
        let why = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(&window_path, window, why));
    }
    if window > WINDOW_SECONDS_LIMIT {
        let why = format!("must be less than or equal to {WINDOW_SECONDS_LIMIT}");
        errors.push(FieldError::invalid(&window_path, window, why));
    }
    let select = rules.text(&["selectPolicy"]);
    if rules.field(&["selectPolicy"]).is_some() && !SELECT_POLICIES.contains(&select) {
        let path = path.child("selectPolicy");
        errors.push(FieldError::not_supported(&path, select, &SELECT_POLICIES));
    }
    let policies_path = path.child("policies");
    let policies = rules.list(&["policies"]);
    if policies.is_empty() {
        let why = "must specify at least one Policy";
        errors.push(FieldError::required(&policies_path, why));
    }
    for (i, policy) in policies.iter().enumerate() {
        scaling_policy(policy, &policies_path.index(i), errors);
    }
    let tolerance = rules.text(&["tolerance"]);
    if Quantity::parse(tolerance).is_ok_and(|tolerance| tolerance.sign() < 0) {
        let why = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(&path.child("tolerance"), tolerance, why));
    }
}

fn scaling_policy(policy: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let kind = policy.text(&["type"]);
    if !POLICY_TYPES.contains(&kind) {
        errors.push(FieldError::not_supported(&path.child("type"), kind, &POLICY_TYPES));
    }
    for field in ["value", "periodSeconds"] {
        let number = policy.number(&[field]).unwrap_or(0);
        if number <= 0 {
            let why = "must be greater than zero";
            errors.push(FieldError::invalid(&path.child(field), number, why));
        }
    }
    let period = policy.number(&["periodSeconds"]).unwrap_or(0);
    if period > PERIOD_SECONDS_LIMIT {
        let why = format!("must be less than or equal to {PERIOD_SECONDS_LIMIT}");
        errors.push(FieldError::invalid(&path.child("periodSeconds"), period, why));
    }
}
