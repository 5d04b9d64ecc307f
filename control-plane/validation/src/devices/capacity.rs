//! Validation of a device's capacities, and of the request policies by which several claims share them.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use crate::checks::Errors;

const OPTIONS_LIMIT: usize = 10;

pub(super) fn capacity(
    capacity: &Value,
    is_shared: bool,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let Some(policy) = capacity.field(&["requestPolicy"]) else {
        return;
    };
    let path = path.child("requestPolicy");
    if !is_shared {
        let detail = "allowMultipleAllocations must be true";
        errors.push(FieldError::forbidden(&path, detail));
        return;
    }
    let most = amount(capacity, "value").unwrap_or(Quantity::ZERO);
    let (values, range) = (policy.list(&["validValues"]), policy.field(&["validRange"]));
    let mut default = |field: &str| {
        let default = amount(policy, "default");
        if default.is_none() {
            let detail = format!("required when {field} is defined");
            errors.push(FieldError::required(&path.child("default"), detail));
        }
        default
    };
    match (values.is_empty(), range) {
        (true, None) => {}
        (false, Some(_)) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the \
                          same time";
            errors.push(FieldError::forbidden(&path, detail));
        }
        (false, None) => {
            if let Some(default) = default("validValues") {
                options(values, default, most, &path.child("validValues"), errors);
            }
        }
        (true, Some(range)) => {
            if let Some(default) = default("validRange") {
                self::range(range, default, most, features, &path.child("validRange"), errors);
            }
        }
    }
}

fn amount(holder: &Value, field: &str) -> Option<Quantity> {
    Quantity::parse(holder.field(&[field])?.as_str()?).ok()
}

fn reject(path: &FieldPath<'_>, amount: Quantity, detail: String, errors: &mut Errors) {
    errors.push(FieldError::invalid(path, amount.to_string(), detail));
}

/// Validates the allowed values of a capacity's request policy, which must be in ascending order.
fn options(values: &[Value], default: Quantity, most: Quantity, path: &FieldPath<'_>, errors: &mut Errors) {
    let parse = |value: &Value| Quantity::parse(value.as_str()?).ok();
    let values: Vec<Quantity> = values.iter().filter_map(parse).collect();
    for (i, pair) in values.windows(2).enumerate() {
        if pair[0] > pair[1] {
            let detail = "values must be sorted in ascending order".to_owned();
            reject(&path.index(i + 1), pair[1], detail, errors);
        }
    }
    if values.len() > OPTIONS_LIMIT {
        errors.push(FieldError::too_many(path, values.len(), OPTIONS_LIMIT));
    } else {
        let mut seen = HashSet::new();
        for (i, value) in values.iter().enumerate() {
            let path = path.index(i);
            if *value > most {
                let detail = format!("option is larger than capacity value: {most}");
                reject(&path, *value, detail, errors);
            }
            if !seen.insert(value.value()) {
                errors.push(FieldError::duplicate(&path, value.value().to_string()));
            }
        }
    }
    if !values.contains(&default) || values.len() > OPTIONS_LIMIT {
        let detail = "default value is not valid according to the requestPolicy".to_owned();
        reject(path, default, detail, errors);
    }
}

/// Checks that the `min`, `max` and `step` of a capacity's valid range are not negative and fit in 64 bits, and that `step` is not zero.
/// Returns whether all of that holds.
fn has_countable_bounds(range: &Value, path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let before = errors.len();
    let most = Quantity::parse(&i64::MAX.to_string()).expect("an integer is a quantity");
    for field in ["min", "max", "step"] {
        let (amount, detail) = match amount(range, field) {
            Some(step) if field == "step" && step.sign() <= 0 => (step, "must be greater than zero".to_owned()),
            Some(bound) if bound.sign() < 0 => (bound, "must not be negative".to_owned()),
            Some(bound) if bound > most => (bound, format!("must not be greater than {most}")),
            _ => continue,
        };
        reject(&path.child(field), amount, detail, errors);
    }
    errors.len() == before
}

fn range(
    range: &Value,
    default: Quantity,
    capacity: Quantity,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let (min_path, max_path) = (path.child("min"), path.child("max"));
    let Some(min) = amount(range, "min") else {
        let detail = "required when validRange is defined";
        errors.push(FieldError::required(&min_path, detail));
        return;
    };
    if features.since(KubernetesVersion::V1_37) && !has_countable_bounds(range, path, errors) {
        return;
    }
    let max = amount(range, "max");
    let mut check = |is_wrong: bool, path: &FieldPath<'_>, amount: Quantity, detail: String| {
        if is_wrong {
            reject(path, amount, detail, errors);
        }
    };
    let above = |what: &str| format!("{what} is larger than capacity value: {capacity}");
    check(min > capacity, &min_path, min, above("min"));
    check(default < min, &min_path, default, format!("default is less than min: {min}"));
    if let Some(max) = max {
        check(min > max, &max_path, min, format!("min is larger than max: {max}"));
        check(max > capacity, &max_path, max, above("max"));
        check(default > max, &max_path, default, format!("default is more than max: {max}"));
    }
    let Some(step) = amount(range, "step") else {
        return;
    };
    let step_path = path.child("step");
    let next = min + step;
    check(next > capacity, &step_path, step, above(&format!("one step {next}")));
    for amount in [Some(default), max].into_iter().flatten() {
        let distance = amount.value().saturating_sub(min.value());
        let is_wrong = distance.checked_rem(step.value()) != Some(0);
        let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
        check(is_wrong, &step_path, amount, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_in_a_device_capacitys_request_policy_must_fit_the_capacity() {
        for (policy, fields) in [
            (json!({"default": "1Gi", "validValues": ["1Gi", "2Gi"]}), vec![]),
            (json!({"validValues": ["1Gi"]}), vec!["x.requestPolicy.default"]),
            (
                json!({"default": "3Gi", "validValues": ["2Gi", "1Gi", "9Gi"]}),
                vec!["x.requestPolicy.validValues[1]", "x.requestPolicy.validValues[2]", "x.requestPolicy.validValues"],
            ),
            (json!({"default": "2Gi", "validRange": {"min": "1Gi", "max": "4Gi", "step": "1Gi"}}), vec![]),
            (json!({"default": "9223372036854775807", "validRange": {"min": "-1", "step": "1"}}), vec![]),
            (
                json!({"default": "2Gi", "validRange": {"min": "1Gi", "step": "0"}}),
                vec!["x.requestPolicy.validRange.step"],
            ),
            (
                json!({"default": "9Gi", "validRange": {"min": "1Gi", "max": "4Gi"}}),
                vec!["x.requestPolicy.validRange.max"],
            ),
        ] {
            let mut errors = Errors::new();
            let value = json!({"value": "8Gi", "requestPolicy": policy});
            // Later versions reject a negative minimum before it can overflow the count of steps.
            capacity(&value, true, Features::of(KubernetesVersion::V1_36), &FieldPath::root("x"), &mut errors);
            let found: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(found, fields, "{value}");
        }
    }
}
