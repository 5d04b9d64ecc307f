//! Validation of one device in a ResourceSlice.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::attributes::{LISTS, attribute};
use super::capacity::{capacity, not_negative};
use super::names::{ATTRIBUTE_BYTES, attribute as attribute_name, shortened};
use super::status::binding_conditions;
use super::taints::taint;
use super::{by, each, each_once, flag};
use crate::checks::Errors;
use crate::names;
use crate::node_selectors::node_selector;

/// The maximum number of attributes and capacities of one device, together.
const PROPERTIES_LIMIT: usize = 32;
const ATTRIBUTE_VALUES_LIMIT: usize = 48;
const TAINTS_LIMIT: usize = 16;
const CONSUMED_SETS_LIMIT: usize = 2;
const COUNTERS_LIMIT: usize = 32;

/// Checks that a node selector in a ResourceSlice has exactly one term. That is required because the selectors of all devices allocated to
/// a claim are combined into one.
pub(super) fn one_term(selector: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if selector.list(&["nodeSelectorTerms"]).len() != 1 {
        let shown = as_internal("[]core.NodeSelectorTerm", selector.field(&["nodeSelectorTerms"]));
        let detail = "must have exactly one node selector term";
        errors.push(FieldError::invalid(&path.child("nodeSelectorTerms"), shown, detail));
    }
}

/// Validates one device of a ResourceSlice, except for [`node_selection`]. Taints that are the same as those of `old` are accepted.
pub(super) fn device(
    device: &Value,
    old: Option<&Value>,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    names::label(device.text(&["name"]), &path.child("name"), errors);
    properties(device, features, path, errors);
    let taints = device.list(&["taints"]);
    if old.is_none_or(|old| old.list(&["taints"]) != taints) {
        each(taints, TAINTS_LIMIT, &path.child("taints"), errors, taint);
    }
    each_once(
        device.list(&["consumesCounters"]),
        CONSUMED_SETS_LIMIT,
        by("counterSet"),
        &path.child("consumesCounters"),
        errors,
        |set, path, errors| counters(set, "counterSet", features, path, errors),
    );
    binding_conditions(device, path, errors);
}

/// Returns whether the device has taints, counters or lists of values, with which fewer devices fit into a ResourceSlice.
pub(super) fn is_advanced(device: &Value) -> bool {
    let mut attributes = device.map(&["attributes"]).into_iter().flatten();
    ["taints", "consumesCounters"].iter().any(|field| !device.list(&[field]).is_empty())
        || attributes.any(|(_, attribute)| LISTS.iter().any(|list| attribute.field(&[list]).is_some()))
}

/// Checks that a device says from which nodes it can be used if `own_nodes` is set, and only then.
pub(super) fn node_selection(
    device: &Value,
    own_nodes: bool,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    if own_nodes {
        nodes(device, features, path, errors);
    } else if ["nodeName", "nodeSelector", "allNodes"].iter().any(|field| device.field(&[field]).is_some()) {
        let detail = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true \
                      in the ResourceSlice spec";
        errors.push(FieldError::invalid(path, Value::Null, detail));
    }
}

/// Validates a device's attributes and capacities.
fn properties(device: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let map = |field: &str| device.map(&[field]).into_iter().flatten();
    let count = map("attributes").chain(map("capacity")).count();
    if count > PROPERTIES_LIMIT {
        let detail = format!("the total number of attributes and capacities must not exceed {PROPERTIES_LIMIT}");
        errors.push(FieldError::invalid(path, count, detail));
    }
    let values = map("attributes").map(|(_, attribute)| {
        let lists = LISTS.iter().map(|list| attribute.list(&[list]).len());
        lists.sum::<usize>().max(1)
    });
    let count: usize = values.sum();
    if count > ATTRIBUTE_VALUES_LIMIT {
        let detail = format!("the total number of attribute values must not exceed {ATTRIBUTE_VALUES_LIMIT}");
        errors.push(FieldError::invalid(path, count, detail));
    }
    let is_shared = device.flag(&["allowMultipleAllocations"]);
    for field in ["attributes", "capacity"] {
        let path = path.child(field);
        for (name, value) in map(field) {
            attribute_name(name, features, &path, errors);
            let shown = shortened(name, ATTRIBUTE_BYTES);
            match field {
                "attributes" => attribute(value, features, &path.key(&shown), errors),
                _ => capacity(value, is_shared, features, &path.key(&shown), errors),
            }
        }
    }
}

/// Validates a counter set in a ResourceSlice, or a device's consumption of one. `name` is the field that holds the set's name.
pub(super) fn counters(set: &Value, name: &str, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    match set.text(&[name]) {
        "" => errors.push(FieldError::required(&path.child(name), "")),
        text => names::label(text, &path.child(name), errors),
    }
    let path = path.child("counters");
    let counters = set.map(&["counters"]);
    match counters.map_or(0, serde_json::Map::len) {
        0 => errors.push(FieldError::required(&path, "")),
        count if count > COUNTERS_LIMIT => {
            errors.push(FieldError::too_many(&path, count, COUNTERS_LIMIT));
        }
        _ => {
            for (counter, _) in counters.into_iter().flatten() {
                names::label(counter, &path, errors);
            }
        }
    }
    for (key, counter) in counters.into_iter().flatten().filter(|_| features.since(KubernetesVersion::V1_38)) {
        let (path, is_consumed) = (path.key(key), name == "counterSet");
        match counter.field(&["value"]) {
            Some(value) => not_negative(value, &path.child("value"), errors),
            None if is_consumed && counter.field(&["valueFrom"]).is_none() => {
                errors.push(FieldError::invalid(&path, "", "must specify one of: `value`, `valueFrom`"));
            }
            None => {}
        }
    }
}

fn nodes(device: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    const ONE_OF: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when \
                          `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    let mut reported = Vec::new();
    match device.field(&["nodeName"]).and_then(Value::as_str) {
        None => {}
        Some("") => {
            let path = path.child("nodeName");
            errors.push(FieldError::invalid(&path, "", "must not be empty"));
        }
        Some(name) => {
            reported.push("`nodeName`");
            names::subdomain(name, &path.child("nodeName"), errors);
        }
    }
    if let Some(selector) = device.field(&["nodeSelector"]) {
        reported.push("`nodeSelector`");
        node_selector(selector, false, &path.child("nodeSelector"), errors);
        if features.since(KubernetesVersion::V1_37) {
            one_term(selector, &path.child("nodeSelector"), errors);
        }
    }
    match flag(device, "allNodes") {
        None => {}
        Some(true) => reported.push("`allNodes`"),
        Some(false) => {
            let path = path.child("allNodes");
            let detail = "must be either unset or set to true";
            errors.push(FieldError::invalid(&path, false, detail));
        }
    }
    match reported.len() {
        0 => errors.push(FieldError::required(path, ONE_OF)),
        1 => {}
        _ => {
            let reported = format!("{{{}}}", reported.join(", "));
            errors.push(FieldError::invalid(path, reported, ONE_OF));
        }
    }
}
