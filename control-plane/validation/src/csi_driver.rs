//! Defaulting and validation of CSIDrivers, which declare a driver's requirements and capabilities.
//!
//! Upstream: `pkg/registry/storage/csidriver`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt};
use features::{Features, Gate, KubernetesVersion};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::Errors;
use super::values::{fill, get_mut, set};

const GROUP_POLICIES: [&str; 3] = ["File", "None", "ReadWriteOnceWithFSType"];
const LIFECYCLE_MODES: [&str; 2] = ["Persistent", "Ephemeral"];
/// The lowest `nodeAllocatableUpdatePeriodSeconds` that a CSIDriver may set. That field says how often a node's volume limit is refreshed.
const MIN_UPDATE_PERIOD_SECONDS: i64 = 10;

pub(super) struct CsiDriver {
    pub features: Features,
}

impl RestStrategy for CsiDriver {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill(spec, "attachRequired", true);
            for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
                fill(spec, field, false);
            }
            if self.features.enabled(Gate::VolumeLimitScaling) {
                fill(spec, "preventPodSchedulingIfMissing", false);
            }
            fill(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
            if spec.list(&["volumeLifecycleModes"]).is_empty() {
                set(spec, "volumeLifecycleModes", json!(["Persistent"]));
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        // Only changes are counted.
        object.remove_field(&["metadata", "generation"]);
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        let policy = spec.text(&["fsGroupPolicy"]);
        if spec.field(&["fsGroupPolicy"]).is_some() && !GROUP_POLICIES.contains(&policy) {
            let path = path.child("fsGroupPolicy");
            errors.push(FieldError::not_supported(&path, policy, &GROUP_POLICIES));
        }
        token_requests(spec, &path.child("tokenRequests"), errors);
        for mode in spec.list(&["volumeLifecycleModes"]) {
            if !LIFECYCLE_MODES.iter().any(|known| mode == known) {
                let path = path.child("volumeLifecycleModes");
                errors.push(FieldError::not_supported(&path, mode, &LIFECYCLE_MODES));
            }
        }
        let period = spec.number(&["nodeAllocatableUpdatePeriodSeconds"]);
        if let Some(period) = period.filter(|period| *period < MIN_UPDATE_PERIOD_SECONDS) {
            let path = path.child("nodeAllocatableUpdatePeriodSeconds");
            let detail = "must be greater than or equal to 10 seconds";
            errors.push(FieldError::invalid(&path, period, detail));
        }
        if let Some(in_secrets) = spec.field(&["serviceAccountTokenInSecrets"])
            && spec.list(&["tokenRequests"]).is_empty()
        {
            let path = path.child("serviceAccountTokenInSecrets");
            let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
            errors.push(FieldError::invalid(&path, in_secrets, detail));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        // Earlier versions misspell the field in this error.
        let attach = if self.features.since(KubernetesVersion::V1_38) { "attachRequired" } else { "attachedRequired" };
        for (field, shown) in [("attachRequired", attach), ("volumeLifecycleModes", "volumeLifecycleModes")] {
            let value = object.field(&["spec", field]);
            if value != old.field(&["spec", field]) {
                let path = FieldPath::root("spec");
                let value = value.unwrap_or(&Value::Null);
                errors.push(FieldError::immutable(&path.child(shown), value));
            }
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let requests = |object: &Value| object.list(&["spec", "tokenRequests"]).to_vec();
        let new = requests(object);
        let in_secrets = object.field(&["spec", "serviceAccountTokenInSecrets"]);
        if new.is_empty() || in_secrets.is_some() || old.is_some_and(|old| requests(old) == new) {
            return Vec::new();
        }
        vec![
            "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent possible \
             logging of tokens in volume attributes"
                .to_owned(),
        ]
    }
}

/// Validates a driver's requests for tokens of the pod's service account. Each audience may occur only once.
fn token_requests(spec: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    const MIN_TOKEN_SECONDS: i64 = 600;
    const MAX_TOKEN_SECONDS: i64 = 1 << 32;
    let mut audiences = HashSet::new();
    for (i, request) in spec.list(&["tokenRequests"]).iter().enumerate() {
        let path = list.index(i);
        let audience = request.text(&["audience"]);
        if !audiences.insert(audience) {
            errors.push(FieldError::duplicate(&path.child("audience"), audience));
            continue;
        }
        let Some(seconds) = request.number(&["expirationSeconds"]) else {
            continue;
        };
        let detail = match seconds {
            ..MIN_TOKEN_SECONDS => "may not specify a duration less than 10 minutes",
            MIN_TOKEN_SECONDS..=MAX_TOKEN_SECONDS => continue,
            _ => "may not specify a duration larger than 2^32 seconds",
        };
        let path = path.child("expirationSeconds");
        errors.push(FieldError::invalid(&path, seconds, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored, updated};

    const CSI_DRIVER: CsiDriver = CsiDriver { features: Features::NEWEST };

    #[test]
    fn csi_drivers_are_validated() {
        let driver = |field: &str, value: Value| json!({"spec": {field: value}});
        let token = |audience: &str, seconds: i64| json!({"audience": audience, "expirationSeconds": seconds});
        for (driver, expected) in [
            (driver("tokenRequests", json!([token("a", 600), token("b", 1 << 32)])), vec![]),
            (
                driver("tokenRequests", json!([token("a", 599), token("a", 600)])),
                vec![
                    "spec.tokenRequests[0].expirationSeconds: Invalid value: 599: may not specify a duration less than 10 \
                     minutes",
                    "spec.tokenRequests[1].audience: Duplicate value: \"a\"",
                ],
            ),
            (
                driver("volumeLifecycleModes", json!(["Always"])),
                vec![
                    "spec.volumeLifecycleModes: Unsupported value: \"Always\": supported values: \"Persistent\", \
                      \"Ephemeral\"",
                ],
            ),
            (
                driver("serviceAccountTokenInSecrets", json!(true)),
                vec![
                    "spec.serviceAccountTokenInSecrets: Invalid value: true: serviceAccountTokenInSecrets is set but no \
                      tokenRequests are specified",
                ],
            ),
        ] {
            assert_eq!(created(&CSI_DRIVER, driver), expected);
        }
        let old = driver("attachRequired", json!(true));
        assert_eq!(
            updated(&CSI_DRIVER, driver("attachRequired", json!(false)), &old),
            ["spec.attachRequired: Invalid value: false: field is immutable"]
        );
    }

    #[test]
    fn warning_about_csi_token_requests_is_given_on_create_but_not_on_an_unchanged_update() {
        let driver = stored(&CSI_DRIVER, json!({"spec": {"tokenRequests": [{"audience": "a"}]}}));
        assert_eq!(CSI_DRIVER.warnings(&driver, None).len(), 1);
        assert_eq!(CSI_DRIVER.warnings(&driver, Some(&driver)).len(), 0);
    }
}
