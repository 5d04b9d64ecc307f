//! Validation of a device's capacities, and of the request policies by which several claims share them.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity};
use component_helpers::QuantityFormat;
use features::{Features, Gate, KubernetesVersion};
use serde_json::Value;

use crate::checks::Errors;

const NEGATIVE: &str = "must be greater than or equal to 0";
const OPTIONS_LIMIT: usize = 10;
/// The maximum number of capacities that one request can ask for.
const AMOUNTS_LIMIT: usize = 32;

/// Validates the amounts that a request asks of a device's capacities, or that an allocation consumes. `field` is the map that has them.
pub(super) fn amounts(holder: &Value, field: &str, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(amounts) = holder.map(&[field]).filter(|_| features.since(KubernetesVersion::V1_38)) else {
        return;
    };
    let path = path.child(field);
    for name in amounts.keys() {
        super::names::attribute(name, features, &path, errors);
    }
    if amounts.len() > AMOUNTS_LIMIT {
        errors.push(FieldError::too_many(&path, amounts.len(), AMOUNTS_LIMIT));
        return;
    }
    for (name, amount) in amounts {
        not_negative(amount, &path.key(name), errors);
    }
}

pub(super) fn not_negative(amount: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(amount) = parse(amount).filter(|amount| amount.sign() < 0) {
        reject(path, amount, NEGATIVE, errors);
    }
}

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
                options(values, default, most, features, &path.child("validValues"), errors);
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
    parse(holder.field(&[field])?)
}

fn parse(amount: &Value) -> Option<Quantity> {
    Quantity::parse(amount.as_str()?).ok()
}

fn integer(value: i64) -> Quantity {
    Quantity::from_integer(value, QuantityFormat::DecimalSi)
}

fn reject(path: &FieldPath<'_>, amount: Quantity, detail: impl Into<String>, errors: &mut Errors) {
    errors.push(FieldError::invalid(path, amount.to_string(), detail));
}

/// Validates the allowed values of a capacity's request policy, which must be in ascending order.
fn options(
    values: &[Value],
    default: Quantity,
    most: Quantity,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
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
            let key = if features.enabled(Gate::DRAFractionalCapacityRange) {
                // A sum has the format of its first operand, so equal amounts get the same decimal text.
                (integer(1) + *value - integer(1)).to_string()
            } else {
                value.value().to_string()
            };
            if !seen.insert(key.clone()) {
                errors.push(FieldError::duplicate(&path, key));
            }
        }
    }
    if !values.contains(&default) || values.len() > OPTIONS_LIMIT {
        let detail = "default value is not valid according to the requestPolicy".to_owned();
        reject(path, default, detail, errors);
    }
}

/// The amounts of a request policy that has a range.
struct Range {
    default: Quantity,
    min: Quantity,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

fn range(
    range: &Value,
    default: Quantity,
    capacity: Quantity,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let Some(min) = amount(range, "min") else {
        let detail = "required when validRange is defined";
        errors.push(FieldError::required(&path.child("min"), detail));
        return;
    };
    let range = Range { default, min, max: amount(range, "max"), step: amount(range, "step") };
    range.check_order(capacity, features, path, errors);
    let is_fractional =
        |amount: Quantity| amount.value().saturating_abs() < i64::MAX && amount != integer(amount.value());
    let in_millis =
        features.enabled(Gate::DRAFractionalCapacityRange) && range.amounts().any(|(_, a)| is_fractional(a));
    let too_fine = |amount: Quantity| {
        let is_exact = amount == Quantity::from_milli(amount.milli_value(), amount.format());
        (!is_exact).then_some("value cannot be represented as a milli value")
    };
    if !in_millis || range.check_each(too_fine, path, errors) {
        range.check_step(capacity, in_millis, features, path, errors);
    }
}

impl Range {
    fn amounts(&self) -> impl Iterator<Item = (&'static str, Quantity)> {
        let all = [("default", Some(self.default)), ("min", Some(self.min)), ("max", self.max), ("step", self.step)];
        all.into_iter().filter_map(|(field, amount)| Some((field, amount?)))
    }

    /// Rejects each amount in which `fault` finds one. Returns whether it found none.
    fn check_each(
        &self,
        fault: impl Fn(Quantity) -> Option<&'static str>,
        path: &FieldPath<'_>,
        errors: &mut Errors,
    ) -> bool {
        let before = errors.len();
        for (field, amount) in self.amounts() {
            if let Some(detail) = fault(amount) {
                reject(&path.child(field), amount, detail, errors);
            }
        }
        errors.len() == before
    }

    fn check_order(&self, capacity: Quantity, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
        let Self { default, min, max, .. } = *self;
        let mut check = |is_wrong: bool, field: &str, amount: Quantity, detail: String| {
            if is_wrong {
                reject(&path.child(field), amount, detail, errors);
            }
        };
        let blamed = |bound| if features.since(KubernetesVersion::V1_37) { "default" } else { bound };
        check(min > capacity, "min", min, format!("min is larger than capacity value: {capacity}"));
        check(default < min, blamed("min"), default, format!("default is less than min: {min}"));
        if let Some(max) = max {
            check(min > max, "max", min, format!("min is larger than max: {max}"));
            check(max > capacity, "max", max, format!("max is larger than capacity value: {capacity}"));
            check(default > max, blamed("max"), default, format!("default is more than max: {max}"));
        }
    }

    /// Checks that whole steps lead from the minimum to the default and to the maximum. They are counted in thousandths if `in_millis` is
    /// set, and else in whole units.
    fn check_step(
        &self,
        capacity: Quantity,
        in_millis: bool,
        features: Features,
        path: &FieldPath<'_>,
        errors: &mut Errors,
    ) {
        let Self { default, min, max, step: Some(step) } = *self else {
            return;
        };
        let (step_path, is_strict) = (path.child("step"), features.since(KubernetesVersion::V1_37));
        if is_strict && step.sign() <= 0 {
            return reject(&step_path, step, "must be greater than zero", errors);
        }
        let next = min + step;
        if next > capacity {
            reject(&step_path, step, format!("one step {next} is larger than capacity value: {capacity}"), errors);
        }
        let uncountable = |amount: Quantity| match amount.sign() {
            ..0 => Some(NEGATIVE),
            _ => (amount > integer(i64::MAX)).then_some("must not be larger than 9223372036854775807"),
        };
        if is_strict && !in_millis && !self.check_each(uncountable, path, errors) {
            return;
        }
        let units = if in_millis { Quantity::milli_value } else { Quantity::value };
        for amount in [Some(default), max].into_iter().flatten() {
            if units(amount).saturating_sub(units(min)).checked_rem(units(step)) != Some(0) {
                let detail = format!("value is not a multiple of a given step ({step}) from ({min})");
                reject(&step_path, amount, detail, errors);
            }
        }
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

    #[test]
    fn fractions_in_a_request_policy_count_from_kubernetes_1_38_on() {
        let range =
            |default: &str, step: &str| json!({"default": default, "validRange": {"min": "100m", "step": step}});
        let no_multiple =
            r#"validRange.step: Invalid value: "250m": value is not a multiple of a given step (100m) from (100m)"#;
        let too_fine = r#"validRange.step: Invalid value: "100u": value cannot be represented as a milli value"#;
        let negative = r#"validRange.min: Invalid value: "-1": must be greater than or equal to 0"#;
        let options = |values: [&str; 2]| json!({"default": values[0], "validValues": values});
        for (policy, before, since) in [
            (range("300m", "100m"), "", ""),
            (range("250m", "100m"), "", no_multiple),
            (range("100m", "100u"), "", too_fine),
            (json!({"default": "1", "validRange": {"min": "-1", "step": "1"}}), negative, negative),
            (options(["100m", "200m"]), r#"validValues[1]: Duplicate value: "1""#, ""),
            (
                options(["1024", "1Ki"]),
                r#"validValues[1]: Duplicate value: "1024""#,
                r#"validValues[1]: Duplicate value: "1024""#,
            ),
        ] {
            for (version, expected) in [(KubernetesVersion::V1_37, before), (KubernetesVersion::V1_38, since)] {
                let mut errors = Errors::new();
                let value = json!({"value": "8Ki", "requestPolicy": policy});
                capacity(&value, true, Features::of(version), &FieldPath::root("x"), &mut errors);
                let found: String = errors.iter().map(ToString::to_string).collect();
                assert_eq!(found.trim_start_matches("x.requestPolicy."), expected, "{version:?}");
            }
        }
    }

    #[test]
    fn requested_capacities_are_validated_from_kubernetes_1_38_on() {
        let many: serde_json::Map<_, _> = (0..33).map(|i| (format!("c{i}"), json!("-1"))).collect();
        for (requests, expected) in [
            (json!({"a.io/b": "0"}), ""),
            (json!({"b": "-1"}), r#"x.requests[b]: Invalid value: "-1": must be greater than or equal to 0"#),
            (json!({"a/b/c": "1"}), r#"x.requests: Invalid value: "a/b/c": must not contain more than one slash"#),
            (json!(many), "x.requests: Too many: 33: must have at most 32 items"),
        ] {
            for (version, expected) in [(KubernetesVersion::V1_37, ""), (KubernetesVersion::V1_38, expected)] {
                let (holder, mut errors) = (json!({"requests": requests}), Errors::new());
                amounts(&holder, "requests", Features::of(version), &FieldPath::root("x"), &mut errors);
                assert_eq!(errors.iter().map(ToString::to_string).collect::<String>(), expected);
            }
        }
    }
}
