//! Validation of StorageVersionMigrations, which ask for all objects of a resource to be written again.
//!
//! Upstream: `pkg/apis/storagemigration/validation`.

use api_machinery::{FieldError, FieldPath, ObjectExt, dns_1035_label_errors, dns_subdomain_errors};
use serde_json::Value;

use super::checks::{Errors, immutable, immutable_text};
use super::{RestStrategy, conditions};

const RESOURCE_VERSION: [&str; 2] = ["status", "resourceVersion"];

pub(super) struct StorageVersionMigration;

impl RestStrategy for StorageVersionMigration {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec.resource");
        let [group, resource] = ["group", "resource"].map(|field| object.text(&["spec", "resource", field]));
        if resource.is_empty() {
            errors.push(FieldError::required(&path.child("resource"), "resource is required to be set"));
        }
        for (field, text, messages) in
            [("resource", resource, dns_1035_label_errors(resource)), ("group", group, dns_subdomain_errors(group))]
        {
            if !text.is_empty() && !messages.is_empty() {
                errors.push(FieldError::invalid(&path.child(field), text, messages.join(",")));
            }
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable(object, old, &["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let version = object.text(&RESOURCE_VERSION);
        if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
            let why = format!("resource version is not well formed: {version}");
            errors.push(FieldError::invalid(&FieldPath::root("status.resourceVersion"), version, why));
        }
        let (list, path) = (object.list(&["status", "conditions"]), FieldPath::root("status.conditions"));
        conditions::check(list, &path, errors);
        if !old.text(&RESOURCE_VERSION).is_empty() {
            immutable_text(object, old, &RESOURCE_VERSION, errors);
        }
        let is_reverted = |kind| is_true(old, kind) && !is_true(object, kind);
        let is_both = is_true(object, "Succeeded") && is_true(object, "Failed");
        for (is_wrong, why) in [
            (is_both, "Both success and failed conditions cannot be true at the same time"),
            (is_reverted("Succeeded"), "Success condition cannot be set to false once it is true"),
            (is_reverted("Failed"), "Failed condition cannot be set to false once it is true"),
        ] {
            if is_wrong {
                errors.push(FieldError::invalid(&path, list, why));
            }
        }
    }
}

fn is_true(migration: &Value, kind: &str) -> bool {
    let mut conditions = migration.list(&["status", "conditions"]).iter();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn storage_version_migration_needs_a_valid_resource_that_is_immutable() {
        let of = |resource: &str| json!({"spec": {"resource": {"group": "", "resource": resource}}});
        assert_eq!(created(&StorageVersionMigration, of("secrets")), [""; 0]);
        assert_eq!(
            created(&StorageVersionMigration, of("")),
            ["spec.resource.resource: Required value: resource is required to be set"]
        );
        assert_eq!(created(&StorageVersionMigration, of("Secrets")).len(), 1);
        let errors = updated(&StorageVersionMigration, of("pods"), &of("secrets"));
        assert!(errors[0].ends_with("field is immutable"), "{errors:?}");
    }

    #[test]
    fn outcome_and_resource_version_of_a_storage_version_migration_are_final_once_set() {
        let status = |version: &str, kinds: &[&str]| {
            let condition = |kind| json!({"type": kind, "status": "True", "reason": "A", "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let conditions: Vec<Value> = kinds.iter().map(condition).collect();
            json!({"status": {"resourceVersion": version, "conditions": conditions}})
        };
        #[rustfmt::skip]
        let cases = [
            (status("", &[]), status("7", &["Running"]), ""),
            (status("7", &["Running"]), status("7", &["Succeeded"]), ""),
            (status("", &[]), status("x", &[]), "resource version is not well formed: x"),
            (status("7", &[]), status("8", &[]), "field is immutable"),
            (status("7", &[]), status("7", &["Succeeded", "Failed"]), "cannot be true at the same time"),
            (status("7", &["Failed"]), status("7", &["Running"]), "Failed condition cannot be set to false once it is true"),
        ];
        for (old, new, expected) in cases {
            let mut errors = Errors::new();
            StorageVersionMigration.validate_status_update(&new, &old, &mut errors);
            assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{errors:?}");
            assert!(errors.iter().all(|error| error.to_string().ends_with(expected)));
        }
    }
}
