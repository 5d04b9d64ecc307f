//! Validation of IngressClasses, which say which controller serves an Ingress.
//!
//! Upstream: `pkg/registry/networking/ingressclass`.

use api_machinery::{FieldError, FieldPath, ObjectExt, dns_label_errors, dns_subdomain_errors, path_segment_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, immutable_text, invalid_each, supported};
use super::names::domain_and_path;
use super::values::{fill, get_mut};

const MAX_CONTROLLER: usize = 250;

pub(super) struct IngressClass;

impl RestStrategy for IngressClass {
    fn default(&self, object: &mut Value) {
        if let Some(parameters) = get_mut(object, &["spec", "parameters"]) {
            fill(parameters, "scope", "Cluster");
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec");
        let controller = object.text(&["spec", "controller"]);
        let location = path.child("controller");
        if controller.len() > MAX_CONTROLLER {
            errors.push(FieldError::too_long(&location, MAX_CONTROLLER));
        }
        domain_and_path(controller, &location, errors);
        if let Some(given) = object.field(&["spec", "parameters"]) {
            parameters(given, &path.child("parameters"), errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable_text(object, old, &["spec", "controller"], errors);
        self.validate_create(object, errors);
    }
}

/// Validates a reference to another object by group, kind and name.
pub(super) fn typed_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(group) = reference.field(&["apiGroup"]).and_then(Value::as_str) {
        invalid_each(&path.child("apiGroup"), group, dns_subdomain_errors(group), errors);
    }
    for field in ["kind", "name"] {
        let path = path.child(field);
        match reference.text(&[field]) {
            "" => errors.push(FieldError::required(&path, "")),
            text => invalid_each(&path, text, path_segment_errors(text), errors),
        }
    }
}

fn parameters(parameters: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    typed_reference(parameters, path, errors);
    let namespace = parameters.field(&["namespace"]).and_then(Value::as_str);
    let location = path.child("namespace");
    match (parameters.text(&["scope"]), namespace) {
        ("Namespace", None) => {
            let why = "`parameters.scope` is set to 'Namespace'";
            errors.push(FieldError::required(&location, why));
        }
        ("Namespace", Some(name)) => invalid_each(&location, name, dns_label_errors(name), errors),
        ("Cluster", None) => {}
        ("Cluster", Some(_)) => {
            let why = "`parameters.scope` is set to 'Cluster'";
            errors.push(FieldError::forbidden(&location, why));
        }
        (scope, _) => supported(scope, &["Cluster", "Namespace"], &path.child("scope"), errors),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    #[test]
    fn ingress_class_validation_errors_match_upstream() {
        let parameters = |more: Value| {
            let mut all = json!({"kind": "K", "name": "n"});
            all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            json!({"controller": "a.io/b", "parameters": all})
        };
        for (spec, expected) in [
            (json!({"controller": "a.io/b"}), ""),
            (parameters(json!({})), ""),
            (json!({}), "controller: Required value"),
            (
                json!({"controller": "a.io"}),
                "controller: Invalid value: \"a.io\": must be a domain-prefixed path (such as \"acme.io/foo\")",
            ),
            (parameters(json!({"name": ""})), "parameters.name: Required value"),
            (
                parameters(json!({"namespace": "a"})),
                "parameters.namespace: Forbidden: `parameters.scope` is set to 'Cluster'",
            ),
            (
                parameters(json!({"scope": "Namespace"})),
                "parameters.namespace: Required value: `parameters.scope` is set to 'Namespace'",
            ),
            (
                parameters(json!({"scope": ""})),
                "parameters.scope: Unsupported value: \"\": supported values: \"Cluster\", \"Namespace\"",
            ),
        ] {
            let object = json!({"metadata": {"name": "c"}, "spec": spec});
            let errors = created(&IngressClass, object).concat();
            assert_eq!(errors.replace("spec.", ""), expected);
        }
    }
}
