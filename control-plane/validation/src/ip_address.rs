//! Validation of IPAddresses, which record that a Service holds an address.
//!
//! Upstream: `pkg/registry/networking/ipaddress`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, dns_subdomain_errors, path_segment_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, invalid_each};

pub(super) struct IpAddress;

impl RestStrategy for IpAddress {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec.parentRef");
        let Some(parent) = object.field(&["spec", "parentRef"]) else {
            errors.push(FieldError::required(&path, ""));
            return;
        };
        let text = |field: &str| parent.text(&[field]);
        let group = text("group");
        if !group.is_empty() {
            invalid_each(&path.child("group"), group, dns_subdomain_errors(group), errors);
        }
        for field in ["resource", "name", "namespace"] {
            let path = path.child(field);
            match text(field) {
                "" if field == "namespace" => {}
                "" => errors.push(FieldError::required(&path, "")),
                text => invalid_each(&path, text, path_segment_errors(text), errors),
            }
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        let parent = |object: &Value| object["spec"]["parentRef"].clone();
        if parent(object) != parent(old) {
            let shown = as_internal("*networking.ParentReference", &parent(object));
            let path = FieldPath::root("spec.parentRef");
            errors.push(FieldError::immutable(&path, shown));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn ip_address_parent_reference_is_required_and_immutable() {
        let address = |parent: Value| json!({"metadata": {"name": "10.0.0.1"}, "spec": {"parentRef": parent}});
        let parent = json!({"resource": "services", "namespace": "a", "name": "b"});
        assert_eq!(created(&IpAddress, address(parent.clone())), [""; 0]);
        assert_eq!(
            created(&IpAddress, address(json!({"resource": "a/b"}))),
            [
                "spec.parentRef.resource: Invalid value: \"a/b\": may not contain '/'",
                "spec.parentRef.name: Required value"
            ]
        );
        let mut other = parent.clone();
        other["name"] = "c".into();
        let errors = updated(&IpAddress, address(other), &address(parent)).concat();
        assert!(errors.ends_with("\"Name\":\"c\"}: field is immutable"), "{errors}");
    }
}
