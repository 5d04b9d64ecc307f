//! Validation of a Job's spec except its selector, also used for CronJobs: counts, completion mode, policies and restart policy.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use features::Features;
use serde_json::Value;

use super::{HIGH_PARALLELISM, MANY_COMPLETIONS, failure_policy, success_policy};
use crate::checks::{Errors, not_negative};
use crate::names::domain_and_path;
use crate::pod_checks;

const MODES: [&str; 2] = ["NonIndexed", "Indexed"];
/// The maximum `parallelism` and `maxFailedIndexes` of an indexed Job.
const INDEXED_LIMIT: i64 = 100_000;
const MANAGED_BY_LIMIT: usize = 63;

/// Validates a Job's spec, except its selector. `old` is the spec before an update.
pub(crate) fn check(spec: &Value, old: Option<&Value>, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        not_negative(spec, field, path, errors);
    }
    if spec.field(&["maxFailedIndexes"]).is_some() && spec.field(&["backoffLimitPerIndex"]).is_none() {
        let path = path.child("backoffLimitPerIndex");
        let detail = "when maxFailedIndexes is specified";
        errors.push(FieldError::required(&path, detail));
    }
    if let Some(manager) = spec.field(&["managedBy"]).and_then(Value::as_str) {
        managed_by(manager, &path.child("managedBy"), errors);
    }
    completion_mode(spec, path, errors);
    if spec.field(&["podFailurePolicy"]).is_some() {
        failure_policy::check(spec, &path.child("podFailurePolicy"), errors);
    }
    if let Some(policy) = spec.field(&["successPolicy"]) {
        let path = path.child("successPolicy");
        if spec.text(&["completionMode"]) == "Indexed" {
            success_policy::check(spec, &path, errors);
        } else {
            let shown = as_internal("batch.SuccessPolicy", policy);
            let detail = "requires indexed completion mode";
            errors.push(FieldError::invalid(&path, shown, detail));
        }
    }
    replacement_policy(spec, path, errors);
    let (template, template_path) = (spec.field(&["template"]), path.child("template"));
    let template = template.unwrap_or(&Value::Null);
    let old = old.and_then(|old| old.field(&["template"]));
    pod_checks::template(template, old, features, &template_path, errors);
    restart_policy(spec, path, errors);
}

/// Validates `managedBy`, which names the Job's external controller as a domain-prefixed path.
fn managed_by(manager: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    domain_and_path(manager, path, errors);
    if manager.len() > MANAGED_BY_LIMIT {
        errors.push(FieldError::too_long(path, MANAGED_BY_LIMIT));
    }
}

fn completion_mode(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mode = spec.field(&["completionMode"]).and_then(Value::as_str);
    match mode {
        Some("Indexed") => indexed(spec, path, errors),
        None | Some("NonIndexed") => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(number) = spec.number(&[field]) {
                    let detail = "requires indexed completion mode";
                    errors.push(FieldError::invalid(&path.child(field), number, detail));
                }
            }
        }
        Some(other) => {
            let path = path.child("completionMode");
            errors.push(FieldError::not_supported(&path, other, &MODES));
        }
    }
}

/// Checks the limits of an indexed Job that keep the lists of indexes in its status short enough.
fn indexed(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const TOO_MANY: &str = "must be less than or equal to 100000";
    const PARALLELISM_TOO_HIGH: &str = "must be less than or equal to 100000 when completion mode is Indexed";
    const PARALLELISM_TOO_HIGH_FOR_COMPLETIONS: &str = "must be less than or equal to 10000 when completions are above 100000 and used with backoff \
                              limit per index";
    let number = |field: &str| spec.number(&[field]);
    let required = |field: &str, detail: &str| FieldError::required(&path.child(field), detail);
    let above = |field: &str, limit: i64, detail: &str| {
        let number = number(field).filter(|number| *number > limit)?;
        Some(FieldError::invalid(&path.child(field), number, detail))
    };
    let completions = number("completions");
    let detail = "when completion mode is Indexed";
    errors.extend(completions.is_none().then(|| required("completions", detail)));
    errors.extend(above("parallelism", INDEXED_LIMIT, PARALLELISM_TOO_HIGH));
    let all = completions.unwrap_or(i64::MAX);
    let detail = "must be less than or equal to completions";
    errors.extend(above("maxFailedIndexes", all, detail));
    errors.extend(above("maxFailedIndexes", INDEXED_LIMIT, TOO_MANY));
    let many = completions.is_some_and(|completions| completions > MANY_COMPLETIONS);
    if many && number("backoffLimitPerIndex").is_some() {
        let detail = "must be specified when completions is above 100000";
        let unlimited = number("maxFailedIndexes").is_none();
        errors.extend(unlimited.then(|| required("maxFailedIndexes", detail)));
        errors.extend(above("parallelism", HIGH_PARALLELISM, PARALLELISM_TOO_HIGH_FOR_COMPLETIONS));
        errors.extend(above("maxFailedIndexes", HIGH_PARALLELISM, PARALLELISM_TOO_HIGH_FOR_COMPLETIONS));
    }
}

/// Validates `podReplacementPolicy`. With a pod failure policy, only failed pods may be replaced.
fn replacement_policy(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let supported: &[&str] = match spec.field(&["podFailurePolicy"]) {
        Some(_) => &["Failed"],
        None => &["Failed", "TerminatingOrFailed"],
    };
    let policy = spec.field(&["podReplacementPolicy"]).and_then(Value::as_str);
    if let Some(policy) = policy.filter(|policy| !supported.contains(policy)) {
        let path = path.child("podReplacementPolicy");
        errors.push(FieldError::not_supported(&path, policy, supported));
    }
}

/// Checks that the restart policy of a Job's pods lets them terminate.
fn restart_policy(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("template.spec.restartPolicy");
    match spec.text(&["template", "spec", "restartPolicy"]) {
        "" | "Always" => {
            let detail = "valid values: \"OnFailure\", \"Never\"";
            errors.push(FieldError::required(&path, detail));
        }
        "OnFailure" if spec.field(&["podFailurePolicy"]).is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(&path, "OnFailure", detail));
        }
        "OnFailure" | "Never" => {}
        other => {
            let supported = ["OnFailure", "Never"];
            errors.push(FieldError::not_supported(&path, other, &supported));
        }
    }
}
