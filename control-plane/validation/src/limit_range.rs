//! Defaulting and validation of LimitRanges, which bound the resources that objects in a namespace may request.
//!
//! Upstream: `pkg/registry/core/limitrange`.

use std::collections::{BTreeSet, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Quantity, QuantityFormat, qualified_name_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, invalid_each};
use super::resources::{amount, container_resource_name, may_overcommit, resource_name};
use super::values::{each, fill_entries, get_mut};

const TYPES: [&str; 3] = ["Pod", "Container", "PersistentVolumeClaim"];
const RATIO: &str = "maxLimitRequestRatio";
/// The fields of a LimitRange item that map resources to quantities.
const FIELDS: [&str; 5] = ["max", "min", "default", "defaultRequest", RATIO];
/// The bound below which a LimitRange's quantities are compared in thousandths. Larger ones would overflow, and are compared in whole
/// units.
const MAX_MILLI_VALUE: i64 = i64::MAX / 1000;

pub(super) struct LimitRange;

impl RestStrategy for LimitRange {
    fn default(&self, object: &mut Value) {
        let Some(spec) = get_mut(object, &["spec"]) else {
            return;
        };
        for limit in each(spec, "limits").filter(|limit| limit.text(&["type"]) == "Container") {
            fill_entries(limit, "max", "default");
            fill_entries(limit, "default", "defaultRequest");
            fill_entries(limit, "min", "defaultRequest");
        }
    }

    /// Generates a name for a LimitRange that has none. No other kind may be created without a name in this way.
    fn prepare_create(&self, object: &mut Value) {
        if object.name().is_empty() {
            object.set(&["metadata", "name"], api_machinery::new_uid());
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let list = FieldPath::root("spec.limits");
        let mut seen = HashSet::new();
        for (i, limit) in object.list(&["spec", "limits"]).iter().enumerate() {
            let path = list.index(i);
            let kind = limit.text(&["type"]);
            limit_type(kind, &path.child("type"), errors);
            if !seen.insert(kind) {
                errors.push(FieldError::duplicate(&path.child("type"), kind));
            }
            names(limit, kind, &path, errors);
            for name in resources(limit, kind) {
                Amounts::of(limit, kind, name).check(&path, errors);
            }
        }
    }
}

fn limit_type(kind: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let messages = qualified_name_errors(kind);
    if messages.is_empty() && !kind.contains('/') && !TYPES.contains(&kind) {
        let why = "must be a standard limit type or fully qualified";
        errors.push(FieldError::invalid(path, kind, why));
    }
    invalid_each(path, kind, messages, errors);
}

/// Returns whether `field` applies to a LimitRange item of the type `kind`. `default` and `defaultRequest` do not apply to the type `Pod`,
/// because only containers get default resources.
fn counts(kind: &str, field: &str) -> bool {
    kind != "Pod" || !matches!(field, "default" | "defaultRequest")
}

fn names(limit: &Value, kind: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in FIELDS {
        let path = path.child(field);
        let amounts = limit.map(&[field]).filter(|amounts| !amounts.is_empty());
        if !counts(kind, field) {
            if amounts.is_some() {
                let why = "may not be specified when `type` is 'Pod'";
                errors.push(FieldError::forbidden(&path, why));
            }
            continue;
        }
        for (name, _) in amounts.into_iter().flatten() {
            let path = path.key(name);
            match kind {
                "Pod" | "Container" => container_resource_name(name, &path, errors),
                _ => {
                    resource_name(name, &path, errors);
                }
            }
        }
    }
    let has_storage = |field: &str| limit.field(&[field, "storage"]).is_some();
    if kind == "PersistentVolumeClaim" && !has_storage("min") && !has_storage("max") {
        let why = "either minimum or maximum storage value is required, but neither was provided";
        errors.push(FieldError::required(&path.child("limits"), why));
    }
}

/// Returns the names of all resources that the LimitRange item `limit` mentions. `kind` is the item's `type`.
fn resources<'l>(limit: &'l Value, kind: &str) -> BTreeSet<&'l str> {
    let fields = FIELDS.iter().filter(|field| counts(kind, field));
    let maps = fields.filter_map(|field| limit.map(&[field]));
    maps.flat_map(|map| map.keys().map(String::as_str)).collect()
}

/// The quantities that one LimitRange item sets for one resource.
struct Amounts<'l> {
    name: &'l str,
    min: Option<Quantity>,
    max: Option<Quantity>,
    default: Option<Quantity>,
    request: Option<Quantity>,
    ratio: Option<Quantity>,
}

impl<'l> Amounts<'l> {
    fn of(limit: &Value, kind: &str, name: &'l str) -> Self {
        let of = |field: &str| {
            let value = limit.field(&[field, name]).filter(|_| counts(kind, field));
            value.and_then(amount)
        };
        Self {
            name,
            min: of("min"),
            max: of("max"),
            default: of("default"),
            request: of("defaultRequest"),
            ratio: of(RATIO),
        }
    }

    fn check(&self, path: &FieldPath<'_>, errors: &mut Errors) {
        let (min, max) = (("min", self.min), ("max", self.max));
        let (default, request) = (("default", self.default), ("default request", self.request));
        let of_limit = ("default limit", self.default);
        // The field at error, the value that upstream shows, and which amount must not be above which.
        for (field, shown, lower, upper) in [
            ("min", self.min, min, max),
            ("defaultRequest", self.request, min, request),
            ("defaultRequest", self.request, request, max),
            ("defaultRequest", self.request, request, of_limit),
            ("default", self.min, min, default),
            ("default", self.max, default, max),
        ] {
            if let ((low, Some(lower)), (high, Some(upper)), Some(shown)) = (lower, upper, shown)
                && lower > upper
            {
                let why = format!("{low} value {lower} is greater than {high} value {upper}");
                self.reject(field, shown, why, path, errors);
            }
        }
        if let Some(ratio) = self.ratio {
            self.check_ratio(ratio, path, errors);
        }
        if let (Some(default), Some(request)) = (self.default, self.request)
            && default != request
            && !may_overcommit(self.name)
        {
            let name = self.name;
            let why = format!("default value {default} must equal to defaultRequest value {request} in {name}");
            self.reject("defaultRequest", request, why, path, errors);
        }
    }

    /// Validates `maxLimitRequestRatio`, the largest allowed ratio of a limit to its request.
    fn check_ratio(&self, ratio: Quantity, path: &FieldPath<'_>, errors: &mut Errors) {
        if ratio < Quantity::from_integer(1, QuantityFormat::DecimalSi) {
            let why = format!("ratio {ratio} is less than 1");
            self.reject(RATIO, ratio, why, path, errors);
        }
        let (Some(min), Some(max)) = (self.min, self.max) else {
            return;
        };
        let are_small = [ratio, min, max].iter().all(|amount| amount.value() < MAX_MILLI_VALUE);
        let (given, most) = if are_small {
            (ratio.milli_value() as f64 / 1000.0, max.milli_value() as f64 / min.milli_value() as f64)
        } else {
            (ratio.value() as f64, max.value() as f64 / min.value() as f64)
        };
        if given > most {
            let why = format!("ratio {ratio} is greater than max/min = {}", go_float(most));
            self.reject(RATIO, ratio, why, path, errors);
        }
    }

    fn reject(&self, field: &str, shown: Quantity, why: String, path: &FieldPath<'_>, errors: &mut Errors) {
        let path = path.child(field);
        errors.push(FieldError::invalid(&path.key(self.name), shown.to_string(), why));
    }
}

/// Formats a number like Go's `%f`.
fn go_float(number: f64) -> String {
    if !number.is_infinite() {
        format!("{number:.6}")
    } else if number > 0.0 {
        "+Inf".to_owned()
    } else {
        "-Inf".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored};

    fn range(limit: Value) -> Value {
        json!({"metadata": {"name": "r"}, "spec": {"limits": [limit]}})
    }

    #[test]
    fn limit_range_defaults_are_derived_from_max_and_min() {
        let limit = json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}});
        assert_eq!(
            stored(&LimitRange, range(limit))["spec"]["limits"][0],
            json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}, "default": {"cpu": "2"},
                "defaultRequest": {"cpu": "2", "memory": "1Mi"}})
        );
        let nameless = stored(&LimitRange, json!({"spec": {}}));
        assert_eq!(nameless.name().len(), 36);
    }

    #[test]
    fn limit_range_validation_errors_match_upstream() {
        for (limit, expected) in [
            (json!({"type": "Pod", "max": {"cpu": "2"}, "min": {"cpu": "1"}}), ""),
            (
                json!({"type": "Other"}),
                "type: Invalid value: \"Other\": must be a standard limit type or fully qualified",
            ),
            (
                json!({"type": "Pod", "default": {"cpu": "2"}}),
                "default: Forbidden: may not be specified when `type` is 'Pod'",
            ),
            (
                json!({"type": "PersistentVolumeClaim"}),
                "limits: Required value: either minimum or maximum storage value is required, but neither was provided",
            ),
            (
                json!({"type": "Container", "min": {"cpu": "2"}, "default": {"cpu": "1"}}),
                "defaultRequest[cpu]: Invalid value: \"1\": min value 2 is greater than default request value 1\
                 default[cpu]: Invalid value: \"2\": min value 2 is greater than default value 1",
            ),
            (
                json!({"type": "Container", "defaultRequest": {"cpu": "2"}, "default": {"cpu": "1"}}),
                "defaultRequest[cpu]: Invalid value: \"2\": default request value 2 is greater than default limit value 1",
            ),
            (
                json!({"type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "2"}, "maxLimitRequestRatio": {"cpu": "10"}}),
                "maxLimitRequestRatio[cpu]: Invalid value: \"10\": ratio 10 is greater than max/min = 2.000000",
            ),
            (
                json!({"type": "Container", "defaultRequest": {"example.com/gpu": "1"}, "default": {"example.com/gpu": "2"}}),
                "defaultRequest[example.com/gpu]: Invalid value: \"1\": default value 2 must equal to defaultRequest value 1 in \
                 example.com/gpu",
            ),
        ] {
            let errors = created(&LimitRange, range(limit)).concat();
            assert_eq!(errors.replace("spec.limits[0].", ""), expected);
        }
    }
}
