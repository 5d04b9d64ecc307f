//! Validation of Leases.
//!
//! Upstream: `pkg/registry/coordination/lease`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, not_negative};

pub(super) struct Lease;

impl RestStrategy for Lease {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec");
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let seconds = spec.number(&["leaseDurationSeconds"]);
        if let Some(seconds) = seconds.filter(|seconds| *seconds <= 0) {
            let path = path.child("leaseDurationSeconds");
            errors.push(FieldError::invalid(&path, seconds, "must be greater than 0"));
        }
        not_negative(spec, "leaseTransitions", &path, errors);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    #[test]
    fn lease_duration_must_be_positive() {
        assert_eq!(
            created(&Lease, json!({"spec": {"leaseDurationSeconds": 0}})),
            ["spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0"]
        );
    }
}
