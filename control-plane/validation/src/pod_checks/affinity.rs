//! Validation of node affinity, pod affinity and pod anti-affinity.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::{Errors, label_selector};
use crate::names;
use crate::node_selectors::{node_selector, node_selector_term};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(super) fn check(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(affinity) = spec.field(&["affinity"]) else {
        return;
    };
    let nodes = path.child("nodeAffinity");
    if let Some(selector) = affinity.field(&["nodeAffinity", REQUIRED]) {
        node_selector(selector, false, &nodes.child(REQUIRED), errors);
    }
    weighted(
        affinity.list(&["nodeAffinity", PREFERRED]),
        "preference",
        &nodes.child(PREFERRED),
        errors,
        // Nodes with such labels do not exist, but others will do.
        |term, path, errors| node_selector_term(term, true, path, errors),
    );
    for side in ["podAffinity", "podAntiAffinity"] {
        let path = path.child(side);
        let list = path.child(REQUIRED);
        for (i, term) in affinity.list(&[side, REQUIRED]).iter().enumerate() {
            pod_term(term, &list.index(i), errors);
        }
        let terms = affinity.list(&[side, PREFERRED]);
        weighted(terms, "podAffinityTerm", &path.child(PREFERRED), errors, pod_term);
    }
}

fn weighted(
    terms: &[Value],
    field: &str,
    list: &FieldPath<'_>,
    errors: &mut Errors,
    check: impl Fn(&Value, &FieldPath<'_>, &mut Errors),
) {
    for (i, term) in terms.iter().enumerate() {
        let path = list.index(i);
        let weight = term.number(&["weight"]).unwrap_or_default();
        if !(1..=100).contains(&weight) {
            let detail = "must be in the range 1-100";
            errors.push(FieldError::invalid(&path.child("weight"), weight, detail));
        }
        let inner = term.field(&[field]).unwrap_or(&Value::Null);
        check(inner, &path.child(field), errors);
    }
}

fn pod_term(term: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = term.field(&[field]) {
            label_selector(selector, &path.child(field), errors);
        }
    }
    for name in term.list(&["namespaces"]).iter().filter_map(Value::as_str) {
        names::label(name, &path.child("namespace"), errors);
    }
    label_keys(term, path, errors);
    let key = term.text(&["topologyKey"]);
    let path = path.child("topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(&path, "can not be empty"));
    }
    names::qualified(key, &path, errors);
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`. The server adds these keys to the selector when the pod is created, so the selector
/// may not already have them.
pub(super) fn label_keys(term: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let selector = term.field(&["labelSelector"]);
    let keys = |field: &str| term.list(&[field]).iter().filter_map(Value::as_str);
    for field in ["matchLabelKeys", "mismatchLabelKeys"] {
        let list = path.child(field);
        if selector.is_none() && keys(field).next().is_some() {
            let detail = "must not be specified when labelSelector is not set";
            errors.push(FieldError::forbidden(&list, detail));
            continue;
        }
        for (i, key) in keys(field).enumerate() {
            names::qualified(key, &list.index(i), errors);
        }
    }
    if let Some(selector) = selector {
        let locations: HashMap<&str, usize> = keys("matchLabelKeys").zip(0..).collect();
        let labels = selector.map(&["matchLabels"]).into_iter().flatten();
        let mut named: HashSet<&str> = labels.map(|(key, _)| key.as_str()).collect();
        for expression in selector.list(&["matchExpressions"]) {
            let key = expression.text(&["key"]);
            let is_twice = !named.insert(key);
            if let Some(location) = locations.get(key).filter(|_| is_twice) {
                let detail = "exists in both matchLabelKeys and labelSelector";
                errors.push(FieldError::invalid(&path.index(*location), key, detail));
            }
        }
    }
    let other: HashSet<&str> = keys("mismatchLabelKeys").collect();
    let list = path.child("matchLabelKeys");
    for (i, key) in keys("matchLabelKeys").enumerate() {
        if other.contains(key) {
            let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
            errors.push(FieldError::invalid(&list.index(i), key, detail));
        }
    }
}
