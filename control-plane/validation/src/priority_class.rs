//! Defaulting and validation of PriorityClasses.
//!
//! Upstream: `pkg/registry/scheduling/priorityclass`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, immutable, one_of};
use super::values::fill;

/// The highest priority that users may give.
const HIGHEST_USER_PRIORITY: i64 = 1_000_000_000;
/// The name prefix that is reserved for the system's own priority classes, whose names and values are fixed.
const SYSTEM_PREFIX: &str = "system-";
const SYSTEM_CLASSES: [(&str, i64); 2] =
    [("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];

pub(super) struct PriorityClass;

impl RestStrategy for PriorityClass {
    fn default(&self, object: &mut Value) {
        fill(object, "preemptionPolicy", "PreemptLowerPriority");
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let value = object.number(&["value"]).unwrap_or_default();
        if object.name().starts_with(SYSTEM_PREFIX) {
            if let Some(why) = system_error(object, value) {
                let reserved = "priority class names with 'system-' prefix are reserved for system use only";
                let path = FieldPath::root("metadata.name");
                errors.push(FieldError::forbidden(&path, format!("{reserved}. error: {why}")));
            }
        } else if value > HIGHEST_USER_PRIORITY {
            let why = format!("maximum allowed value of a user defined priority is {HIGHEST_USER_PRIORITY}");
            errors.push(FieldError::forbidden(&FieldPath::root("value"), why));
        }
        let policies = ["PreemptLowerPriority", "Never"];
        let root = FieldPath::root("");
        one_of(object, "preemptionPolicy", &policies, &root, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let value = |object: &Value| object.number(&["value"]).unwrap_or_default();
        if value(object) != value(old) {
            let why = "may not be changed in an update.";
            errors.push(FieldError::forbidden(&FieldPath::root("value"), why));
        }
        immutable(object, old, &["preemptionPolicy"], errors);
    }
}

/// Checks a PriorityClass whose name has the prefix that is reserved for the system. Returns an error message unless the object matches one
/// of the built-in system priority classes in its name, its `value` and its `globalDefault`.
fn system_error(object: &Value, value: i64) -> Option<String> {
    let name = object.name();
    let Some((_, expected)) = SYSTEM_CLASSES.iter().find(|(known, _)| *known == name) else {
        return Some(format!("{name} is not a known system priority class"));
    };
    if value != *expected {
        return Some(format!("value of {name} PriorityClass must be {expected}"));
    }
    let is_default = object.flag(&["globalDefault"]);
    is_default.then(|| format!("globalDefault of {name} PriorityClass must be false"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    #[test]
    fn system_prefix_is_reserved_for_the_built_in_priority_classes() {
        for (name, value, expected) in [
            ("mine", 5, ""),
            ("system-node-critical", 2_000_001_000, ""),
            ("system-mine", 5, "system-mine is not a known system priority class"),
            ("system-node-critical", 5, "value of system-node-critical PriorityClass must be 2000001000"),
            ("mine", 2_000_000_000, "maximum allowed value of a user defined priority is 1000000000"),
        ] {
            let errors = created(&PriorityClass, json!({"metadata": {"name": name}, "value": value})).concat();
            assert!(errors.ends_with(expected) && errors.is_empty() == expected.is_empty(), "{errors}");
        }
    }
}
