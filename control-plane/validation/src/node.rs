//! Defaulting and validation of nodes. A node reports its own resources, so it may be created with a status.
//!
//! Upstream: `pkg/registry/core/node`.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, as_internal, go_quote, qualified_name_errors,
};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::RestStrategy;
use super::addresses::{cidr_warnings, legacy_cidr, parse_cidr};
use super::checks::{Errors, invalid_each};
use super::node_annotations::annotations;
use super::resources::resource_amount;
use super::taints::taints;
use super::values::{fill, get_mut};

pub(super) struct Node {
    pub features: Features,
}

impl RestStrategy for Node {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            first_network(spec);
        }
        if let Some(status) = get_mut(object, &["status"])
            && let Some(capacity) = status.field(&["capacity"]).cloned()
        {
            fill(status, "allocatable", capacity);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.remove_field(&["spec", "configSource"]);
        object.remove_field(&["status", "config"]);
    }

    fn prepare_update(&self, object: &mut Value, old: &Value) {
        if old.field(&["spec", "configSource"]).is_none() {
            object.remove_field(&["spec", "configSource"]);
        }
    }

    fn prepare_status_update(&self, object: &mut Value, old: &Value, _now: Timestamp) {
        if old.field(&["status", "config"]).is_none() {
            object.remove_field(&["status", "config"]);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        annotations(object, errors);
        node_taints(object, errors);
        amounts(object, errors);
        let swap = object.number(&["status", "nodeInfo", "swap", "capacity"]);
        if let Some(swap) = swap.filter(|swap| *swap <= 0) {
            let path = FieldPath::root("metadata.nodeSwapStatus.capacity");
            errors.push(FieldError::invalid(&path, swap, "must be greater than zero"));
        }
        declared_features(object, errors);
        networks(object.list(&["spec", "podCIDRs"]), errors);
        preemption_policy(object, errors);
    }

    /// Validates an update of a node. Like upstream, it reports some errors twice: once for the new node, and once for the change.
    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        change(object, old, self.features, errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        change(object, old, self.features, errors);
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if object.field(&["spec", "configSource"]).is_some() {
            warnings.push("spec.configSource: the feature is removed".to_owned());
        }
        if !object.text(&["spec", "externalID"]).is_empty() {
            let why = "this field is deprecated, and is unused by Kubernetes";
            warnings.push(format!("spec.externalID: {why}"));
        }
        let list = FieldPath::root("spec.podCIDRs");
        for (i, cidr) in object.list(&["spec", "podCIDRs"]).iter().enumerate() {
            let text = cidr.as_str().unwrap_or_default();
            warnings.extend(cidr_warnings(&list.index(i), text));
        }
        warnings
    }
}

/// Keeps `podCIDR` equal to the first of `podCIDRs`. Clients may set either, and if they disagree, the older field `podCIDR` wins.
fn first_network(spec: &mut Value) {
    let first = spec.list(&["podCIDRs"]).first().cloned();
    match (spec.text(&["podCIDR"]).to_owned(), first) {
        (single, first) if !single.is_empty() => {
            if first != Some(Value::from(&*single)) {
                spec.set(&["podCIDRs"], vec![single]);
            }
        }
        (_, Some(first)) => spec.set(&["podCIDR"], first),
        (_, None) => {}
    }
}

/// Validates an update of a Node against the rules that apply to all updates, including those of its status alone.
fn change(object: &Value, old: &Value, features: Features, errors: &mut Errors) {
    annotations(object, errors);
    amounts(object, errors);
    declared_features(object, errors);
    let list = FieldPath::root("status.addresses");
    let mut seen = HashSet::new();
    for (i, address) in object.list(&["status", "addresses"]).iter().enumerate() {
        if !seen.insert((address.text(&["type"]), address.text(&["address"]))) {
            let shown = as_internal("core.NodeAddress", address);
            errors.push(FieldError::duplicate(&list.index(i), shown));
        }
    }
    let spec = FieldPath::root("spec");
    let cidrs = |object: &Value| object.list(&["spec", "podCIDRs"]).to_vec();
    let (new, before) = (cidrs(object), cidrs(old));
    let is_cleared = new.is_empty() && !before.is_empty() && features.since(KubernetesVersion::V1_38);
    if is_cleared {
        let why = "field cannot be cleared once set";
        errors.push(FieldError::invalid(&spec.child("podCIDRs"), Value::Null, why));
    }
    let mut keep = |field: &str, name: &str| {
        let why = format!("node updates may not change {name} except from \"\" to valid");
        errors.push(FieldError::forbidden(&spec.child(field), why));
    };
    // Unlike upstream, a node may gain the second family, so that a running cluster can become dual-stack.
    let gains_family = before.len() == 1 && new.len() == 2 && new[0] == before[0] && new[1] != new[0];
    if !before.is_empty() && new.len() != before.len() && !gains_family && !is_cleared {
        keep("podCIDRs", "podCIDR");
    } else {
        let changed = new.iter().zip(&before).filter(|(new, old)| new != old);
        changed.for_each(|_| keep("podCIDRs", "podCIDR"));
    }
    let provider = |object: &Value| object.text(&["spec", "providerID"]).to_owned();
    if !provider(old).is_empty() && provider(object) != provider(old) {
        keep("providerID", "providerID");
    }
    node_taints(object, errors);
    if object.text(&["spec", "externalID"]) != old.text(&["spec", "externalID"]) {
        errors.push(FieldError::forbidden(&spec.child("externalID"), "may not be updated"));
    }
}

/// Validates a node's taints. Like upstream, it reports errors at `metadata.taints`, the field's former location.
/// Validates the list of those who have switched off preemption for resizes on this node.
fn preemption_policy(object: &Value, errors: &mut Errors) {
    const MOST: usize = 20;
    let owners = object.list(&["spec", "podPreemptionPolicy", "disableResizePreemption"]);
    let list = FieldPath::root("spec.podPreemptionPolicy.disableResizePreemption");
    if owners.len() > MOST {
        return errors.push(FieldError::too_many(&list, owners.len(), MOST));
    }
    for (i, owner) in owners.iter().enumerate() {
        let name = owner.as_str().unwrap_or_default();
        invalid_each(&list.index(i), name, qualified_name_errors(name), errors);
    }
    for (i, owner) in owners.iter().enumerate().filter(|(i, owner)| owners[..*i].contains(owner)) {
        errors.push(FieldError::duplicate(&list.index(i), owner));
    }
}

fn node_taints(object: &Value, errors: &mut Errors) {
    let path = FieldPath::root("metadata.taints");
    taints(object.list(&["spec", "taints"]), &path, errors);
}

fn amounts(object: &Value, errors: &mut Errors) {
    let status = FieldPath::root("status");
    for field in ["capacity", "allocatable"] {
        let path = status.child(field);
        for (name, amount) in object.map(&["status", field]).into_iter().flatten() {
            resource_amount(name, amount, &path.child(name), errors);
        }
    }
}

/// Validates the features that a node declares. Their names must be sorted and unique.
fn declared_features(object: &Value, errors: &mut Errors) {
    let list = FieldPath::root("status.declaredFeatures");
    let names = object.list(&["status", "declaredFeatures"]).iter();
    let mut before: Option<&str> = None;
    for (i, name) in names.map(|name| name.as_str().unwrap_or_default()).enumerate() {
        let path = list.index(i);
        match before {
            Some(before) if before == name => errors.push(FieldError::duplicate(&path, name)),
            Some(before) if before > name => {
                errors.push(FieldError::invalid(&path, name, "list must be sorted alphabetically"));
            }
            _ => {}
        }
        if let Some(why) = feature_error(name) {
            errors.push(FieldError::invalid(&path, name, why));
        }
        before = Some(name);
    }
}

fn feature_error(name: &str) -> Option<String> {
    let quoted = go_quote(name);
    if name.len() > api_machinery::MAX_SUBDOMAIN_LENGTH {
        let max = api_machinery::MAX_SUBDOMAIN_LENGTH;
        return Some(format!("invalid feature name {quoted}: must be no more than {max} characters"));
    }
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic()) && word.chars().all(|c| c.is_ascii_alphanumeric())
    };
    let is_right = name.starts_with(|c: char| c.is_ascii_uppercase()) && name.split('/').all(is_word);
    (!is_right).then(|| {
        format!(
            "invalid feature name {quoted}: must start with an UpperCamelCase segment, with subsequent segments separated \
             by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"
        )
    })
}

fn networks(cidrs: &[Value], errors: &mut Errors) {
    let path = FieldPath::root("spec.podCIDRs");
    let texts = || cidrs.iter().map(|cidr| cidr.as_str().unwrap_or_default());
    for (i, text) in texts().enumerate() {
        legacy_cidr(text, &path.index(i), errors);
    }
    let families: Vec<bool> = texts().filter_map(|text| Some(parse_cidr(text)?.0.is_ipv4())).collect();
    let is_pair = matches!(families[..], [one, other] if one != other);
    if cidrs.len() > 1 && !is_pair {
        let why = "may specify no more than one CIDR for each IP family";
        errors.push(FieldError::invalid(&path, cidrs, why));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored, updated};

    const NODE: Node = Node { features: Features::NEWEST };

    #[test]
    fn node_validation_errors_match_upstream() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        for (object, expected) in [
            (json!({"spec": {"taints": [taint], "podCIDRs": ["10.0.0.0/24", "fd00::/64"]}}), ""),
            (
                json!({"spec": {"taints": [taint, taint]}}),
                "metadata.taints[1]: Duplicate value: {\"Key\":\"a\",\"Value\":\"\",\"Effect\":\"NoSchedule\",\"TimeAdded\":null}: \
                 taints must be unique by key and effect pair",
            ),
            (json!({"spec": {"taints": [{"key": "a"}]}}), "metadata.taints[0].effect: Required value"),
            (
                json!({"status": {"capacity": {"pods": "500m"}}}),
                "status.capacity.pods: Invalid value: \"500m\": must be an integer\
                 status.allocatable.pods: Invalid value: \"500m\": must be an integer",
            ),
            (
                json!({"spec": {"podCIDRs": ["10.0.0.0/24", "10.1.0.0/24"]}}),
                "spec.podCIDRs: Invalid value: [\"10.0.0.0/24\",\"10.1.0.0/24\"]: may specify no more than one CIDR for each IP family",
            ),
            (
                json!({"status": {"declaredFeatures": ["B", "A/b"]}}),
                "status.declaredFeatures[1]: Invalid value: \"A/b\": list must be sorted alphabetically",
            ),
        ] {
            assert_eq!(created(&NODE, object).concat(), expected);
        }
    }

    #[test]
    fn singular_pod_cidr_field_overrides_a_conflicting_pod_cidrs_list() {
        for (spec, expected) in [
            (json!({"podCIDR": "a"}), json!({"podCIDR": "a", "podCIDRs": ["a"]})),
            (json!({"podCIDRs": ["a", "b"]}), json!({"podCIDR": "a", "podCIDRs": ["a", "b"]})),
            (json!({"podCIDR": "a", "podCIDRs": ["b", "c"]}), json!({"podCIDR": "a", "podCIDRs": ["a"]})),
        ] {
            assert_eq!(stored(&NODE, json!({"spec": spec}))["spec"], expected);
        }
    }

    #[test]
    fn node_pod_cidr_and_provider_id_are_immutable_once_set() {
        let old = json!({"spec": {"podCIDR": "10.0.0.0/24", "providerID": "a"}});
        assert_eq!(updated(&NODE, old.clone(), &old), [""; 0]);
        assert_eq!(
            updated(&NODE, json!({"spec": {"podCIDR": "10.1.0.0/24"}}), &old),
            [
                "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid",
                "spec.providerID: Forbidden: node updates may not change providerID except from \"\" to valid",
            ]
        );
    }
}
