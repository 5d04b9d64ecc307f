//! Validation of a container's own restart policy and restart rules, which override its pod's.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::{Errors, supported};

const POLICIES: [&str; 3] = ["Always", "Never", "OnFailure"];
const ACTIONS: [&str; 2] = ["Restart", "RestartAllContainers"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

/// Validates the restart policy and rules of an init container. Rules require a policy.
pub(super) fn check_init(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match container.field(&["restartPolicy"]) {
        None => policy_for_rules(container, path, errors),
        Some(_) => check(container, path, errors),
    }
}

fn policy_for_rules(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if !container.list(&["restartPolicyRules"]).is_empty() {
        let detail = "must specify restartPolicy when restart rules are used";
        errors.push(FieldError::required(&path.child("restartPolicy"), detail));
    }
}

pub(super) fn check(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match container.field(&["restartPolicy"]).and_then(Value::as_str) {
        None => policy_for_rules(container, path, errors),
        Some(policy) => supported(policy, &POLICIES, &path.child("restartPolicy"), errors),
    }
    let rules = container.list(&["restartPolicyRules"]);
    let list = path.child("restartPolicyRules");
    if rules.len() > MAX_RULES {
        errors.push(FieldError::too_many(&list, rules.len(), MAX_RULES));
    }
    for (i, rule) in rules.iter().enumerate() {
        let path = list.index(i);
        let action = rule.text(&["action"]);
        supported(action, &ACTIONS, &path.child("action"), errors);
        let path = path.child("exitCodes");
        let Some(codes) = rule.field(&["exitCodes"]) else {
            errors.push(FieldError::required(&path, "must be specified"));
            continue;
        };
        let operator = codes.text(&["operator"]);
        supported(operator, &OPERATORS, &path.child("operator"), errors);
        let count = codes.list(&["values"]).len();
        if count > MAX_EXIT_CODES {
            let path = path.child("values");
            errors.push(FieldError::too_many(&path, count, MAX_EXIT_CODES));
        }
    }
}
