//! The rules of webhooks and admission policies: which operations on which resources.
//!
//! Upstream: `pkg/apis/admissionregistration/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::checks::{Errors, one_of_if_set};

const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: [&str; 3] = ["*", "Cluster", "Namespaced"];

pub(super) fn rule_with_operations(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    names(rule, "operations", "operations", path, errors);
    let operations = path.child("operations");
    for (i, operation) in texts(rule, "operations").enumerate() {
        if !OPERATIONS.contains(&operation) {
            let error = FieldError::not_supported(&operations.index(i), operation, &OPERATIONS);
            errors.push(error);
        }
    }
    names(rule, "apiGroups", "API groups", path, errors);
    names(rule, "apiVersions", "API versions", path, errors);
    let versions = path.child("apiVersions");
    for (i, version) in texts(rule, "apiVersions").enumerate() {
        if version.is_empty() {
            errors.push(FieldError::required(&versions.index(i), ""));
        }
    }
    resources(rule, &path.child("resources"), errors);
    one_of_if_set(rule, "scope", &SCOPES, path, errors);
}

fn texts<'a>(rule: &'a Value, field: &str) -> impl Iterator<Item = &'a str> {
    let list = rule.list(&[field]).iter();
    list.map(|text| text.as_str().unwrap_or_default())
}

/// Validates the list in the field `field` of a rule. The list must not be empty, and if it contains `*`, that must be its only entry.
/// `what` names the entries in the error message.
fn names(rule: &Value, field: &str, what: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let (list, path) = (rule.list(&[field]), path.child(field));
    if list.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    if list.len() > 1 && texts(rule, field).any(|text| text == "*") {
        let why = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(&path, list, why));
    }
}

fn resources(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = rule.list(&["resources"]);
    if list.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let (mut with_all_subresources, mut of_all_resources) = (HashSet::new(), HashSet::new());
    let mut has_plain_resource = false;
    for (i, text) in texts(rule, "resources").enumerate() {
        let path = path.index(i);
        if text.is_empty() {
            errors.push(FieldError::required(&path, ""));
            continue;
        }
        let Some((resource, subresource)) = text.split_once('/') else {
            has_plain_resource = text != "*";
            continue;
        };
        let mut covered = |by: String| {
            let why = format!("if '{by}' is present, must not specify {text}");
            errors.push(FieldError::invalid(&path, text, why));
        };
        if with_all_subresources.contains(resource) {
            covered(format!("{resource}/*"));
        }
        if of_all_resources.contains(subresource) {
            covered(format!("*/{subresource}"));
        }
        if subresource == "*" {
            with_all_subresources.insert(resource);
        }
        if resource == "*" {
            of_all_resources.insert(subresource);
        }
    }
    let has = |expected: &str| texts(rule, "resources").any(|text| text == expected);
    if list.len() > 1 && has("*/*") {
        let why = "if '*/*' is present, must not specify other resources";
        errors.push(FieldError::invalid(path, list, why));
    }
    if has("*") && has_plain_resource {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path, list, why));
    }
}
