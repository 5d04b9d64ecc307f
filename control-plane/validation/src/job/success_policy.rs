//! Validation of a Job's `successPolicy`, which says which indexes suffice for an indexed Job to succeed.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::indexes;
use crate::checks::{Errors, not_negative};

const RULES_LIMIT: usize = 20;
/// The maximum length of `succeededIndexes` in a Job's success policy, in bytes.
const INDEXES_LIMIT: usize = 64 * 1024;

/// Validates the success policy of an indexed Job's spec.
pub(super) fn check(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("rules");
    let rules = spec.list(&["successPolicy", "rules"]);
    if rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(&path, detail));
    }
    if rules.len() > RULES_LIMIT {
        errors.push(FieldError::too_many(&path, rules.len(), RULES_LIMIT));
    }
    // A job without completions is rejected for that.
    let completions = spec.number(&["completions"]).unwrap_or_default();
    for (i, rule) in rules.iter().enumerate() {
        self::rule(rule, completions, &path.index(i), errors);
    }
}

fn rule(rule: &Value, completions: i64, path: &FieldPath<'_>, errors: &mut Errors) {
    let text = rule.field(&["succeededIndexes"]).and_then(Value::as_str);
    let count = rule.number(&["succeededCount"]);
    if text.is_none() && count.is_none() {
        let detail = "at least one of succeededCount or succeededIndexes must be specified";
        errors.push(FieldError::required(path, detail));
    }
    let listed = text.map(|text| {
        let path = path.child("succeededIndexes");
        listed(text, completions, &path, errors)
    });
    not_negative(rule, "succeededCount", path, errors);
    let whole = "the number of specified completions";
    let part = "the number of indexes in the specified succeededIndexes field";
    for (limit, what) in [(Some(completions), whole), (listed, part)] {
        if let (Some(count), Some(limit)) = (count, limit)
            && count > limit
        {
            let path = path.child("succeededCount");
            let detail = format!("must be less than or equal to {limit} ({what})");
            errors.push(FieldError::invalid(&path, count, detail));
        }
    }
}

/// Validates `succeededIndexes` in a Job's success policy, such as `1,3-5`. Returns how many indexes it lists, or 0 if it cannot be parsed.
fn listed(text: &str, completions: i64, path: &FieldPath<'_>, errors: &mut Errors) -> i64 {
    if text.len() > INDEXES_LIMIT {
        errors.push(FieldError::too_long(path, INDEXES_LIMIT));
    }
    indexes::count(text, completions).unwrap_or_else(|error| {
        let detail = format!("error parsing succeededIndexes: {error}");
        errors.push(FieldError::invalid(path, text, detail));
        0
    })
}
