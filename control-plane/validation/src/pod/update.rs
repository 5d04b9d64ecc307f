//! Validation of updates to a pod's spec. Only a few fields may change, and some more while the pod is not yet scheduled.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt, ObjectMutExt, as_internal};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use crate::checks::Errors;
use crate::copy_field;
use crate::pod_checks::image_text;
use crate::tolerations::tolerations;

/// The end of the list of mutable fields, which earlier versions leave out of their message.
const OF_GATED_PODS: &str = ",`spec.schedulingGates` (only deletions of existing scheduling gates),`spec.nodeSelector` (only additions, \
                             and only while the pod has scheduling gates),`spec.affinity.nodeAffinity` (only while the pod has \
                             scheduling gates)";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

pub(super) fn check(spec: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    for list in ["containers", "initContainers"] {
        if !images(spec.list(&[list]), old.list(&[list]), &path.child(list), errors) {
            return;
        }
    }
    if !deadline(spec, old, &path.child("activeDeadlineSeconds"), errors) {
        return;
    }
    kept_tolerations(spec, old, &path.child("tolerations"), errors);
    no_new_gates(spec, old, &path.child("schedulingGates"), errors);
    if spec == old {
        return;
    }
    let mut allowed = spec.clone();
    for field in ["activeDeadlineSeconds", "schedulingGates", "tolerations"] {
        copy_field(&mut allowed, old, &[field]);
    }
    for list in ["containers", "initContainers"] {
        let containers = allowed.get_mut(list).and_then(Value::as_array_mut);
        let containers = containers.into_iter().flatten();
        for (container, old) in containers.zip(old.list(&[list])) {
            copy_field(container, old, &["image"]);
        }
    }
    let grace = |spec: &Value| spec.number(&["terminationGracePeriodSeconds"]);
    if grace(old).is_some_and(|seconds| seconds < 0) && grace(spec) == Some(1) {
        copy_field(&mut allowed, old, &["terminationGracePeriodSeconds"]);
    }
    if !old.list(&["schedulingGates"]).is_empty() {
        narrowed_selector(&mut allowed, old, &path.child("nodeSelector"), errors);
        let affinity = path.child("affinity");
        narrowed_affinity(&mut allowed, old, &affinity.child("nodeAffinity"), errors);
    }
    if allowed != *old {
        let diff = InternalTypes::of(features.version()).diff("core.PodSpec", old, &allowed);
        let of_gated_pods = if features.since(KubernetesVersion::V1_38) { OF_GATED_PODS } else { "" };
        let detail = format!(
            "pod updates may not change fields other than `spec.containers[*].image`,\
             `spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing \
             tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative){of_gated_pods}\n{diff}"
        );
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Validates the images of an updated container list, to which no container may be added or removed. Returns whether its length is
/// unchanged.
fn images(new: &[Value], old: &[Value], list: &FieldPath<'_>, errors: &mut Errors) -> bool {
    if new.len() != old.len() {
        let detail = "pod updates may not add or remove containers";
        errors.push(FieldError::forbidden(list, detail));
        return false;
    }
    for (i, container) in new.iter().enumerate() {
        let path = list.index(i);
        if container.text(&["image"]).is_empty() {
            errors.push(FieldError::required(&path.child("image"), ""));
        }
        image_text(container, &path, errors);
    }
    true
}

/// Checks that a pod update does not increase or remove `activeDeadlineSeconds`. Returns false if the new value is out of range or larger
/// than the old one, in which case the rest of the update is not validated.
fn deadline(spec: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let seconds = |spec: &Value| spec.number(&["activeDeadlineSeconds"]);
    let (new, old) = (seconds(spec), seconds(old));
    let detail = match (new, old) {
        (Some(new), _) if !(0..=i64::from(i32::MAX)).contains(&new) => "must be between 0 and 2147483647, inclusive",
        (Some(new), Some(old)) if new > old => "must be less than or equal to previous value",
        (None, Some(_)) => "must not update from a positive integer to nil value",
        _ => return true,
    };
    let shown = new.map_or(Value::Null, Value::from);
    errors.push(FieldError::invalid(path, shown, detail));
    new.is_none()
}

fn kept_tolerations(spec: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let what = |toleration: &'_ Value| {
        ["key", "operator", "value", "effect"].map(|field| toleration.text(&[field]).to_owned())
    };
    let new = spec.list(&["tolerations"]);
    let old = old.list(&["tolerations"]);
    if new != old {
        let known: HashSet<_> = new.iter().map(what).collect();
        if !old.iter().all(|toleration| known.contains(&what(toleration))) {
            let detail = "existing toleration can not be modified except its tolerationSeconds";
            errors.push(FieldError::forbidden(path, detail));
            return;
        }
    }
    tolerations(new, path, errors);
}

fn no_new_gates(spec: &Value, old: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let names = |spec: &'_ Value| {
        let gates = spec.list(&["schedulingGates"]).iter().enumerate();
        let named = gates.map(|(i, gate)| (gate.text(&["name"]).to_owned(), i));
        named.collect::<HashMap<_, _>>()
    };
    let known = names(old);
    let mut new: Vec<_> = names(spec).into_iter().collect();
    new.retain(|(name, _)| !known.contains_key(name));
    new.sort_by_key(|(_, i)| *i);
    for (name, i) in new {
        let path = list.index(i);
        let detail = format!("only deletion is allowed, but found new scheduling gate '{name}'");
        errors.push(FieldError::forbidden(&path.child("name"), detail));
    }
}

/// Checks that a pod update only adds labels to `nodeSelector`. `allowed` is a copy of the new spec. Its `nodeSelector` is then reset to
/// the old value, so that the caller does not report it as a forbidden change.
fn narrowed_selector(allowed: &mut Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const FIELD: &[&str] = &["nodeSelector"];
    let new = allowed.map(FIELD);
    let mut labels = old.map(FIELD).into_iter().flatten();
    if !labels.all(|(key, value)| new.is_some_and(|new| new.get(key) == Some(value))) {
        let shown = as_internal("{}s", allowed.field(FIELD));
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid(path, shown, detail));
    }
    copy_field(allowed, old, FIELD);
}

/// Checks that an update of a pod only narrows its required node affinity. `allowed` is a copy of the new spec, and `old` is the old spec.
/// The node affinity in `allowed` is then reset to the old value, so that the later comparison of the two specs does not report it as a
/// forbidden change.
fn narrowed_affinity(allowed: &mut Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const FIELD: &[&str] = &["affinity", "nodeAffinity"];
    if allowed.field(FIELD) == old.field(FIELD) {
        return;
    }
    let terms = ["affinity", "nodeAffinity", REQUIRED, "nodeSelectorTerms"];
    let (new_terms, old_terms) = (allowed.list(&terms), old.list(&terms));
    let required = path.child(REQUIRED);
    let list = required.child("nodeSelectorTerms");
    if !old_terms.is_empty() && new_terms.len() != old_terms.len() {
        let shown = as_internal("[]core.NodeSelectorTerm", allowed.field(&terms));
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.push(FieldError::invalid(&list, shown, detail));
    } else {
        for (i, (new, old)) in new_terms.iter().zip(old_terms).enumerate() {
            if !has_only_additions(new, old) {
                let shown = as_internal("core.NodeSelectorTerm", new);
                let detail = "only additions are allowed (no mutations or deletions)";
                errors.push(FieldError::invalid(&list.index(i), shown, detail));
            }
        }
    }
    copy_field(allowed, old, FIELD);
    // A change that is validated leaves no trace.
    let is_empty = allowed.map(&["affinity"]).is_some_and(|affinity| affinity.is_empty());
    if is_empty && old.field(&["affinity"]).is_none() {
        allowed.remove_field(&["affinity"]);
    }
}

/// Returns whether the `new` node selector term only appends requirements to `old`. An empty term matches no node, so it must stay empty:
/// any requirement would widen it.
fn has_only_additions(new: &Value, old: &Value) -> bool {
    let lists = ["matchExpressions", "matchFields"];
    if lists.iter().all(|list| old.list(&[list]).is_empty()) {
        return lists.iter().all(|list| new.list(&[list]).is_empty());
    }
    lists.iter().all(|list| new.list(&[list]).starts_with(old.list(&[list])))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(new: &Value, old: &Value) -> Vec<String> {
        let mut errors = Errors::new();
        check(new, old, Features::NEWEST, &mut errors);
        errors.iter().map(|error| format!("{}: {}", error.field, error.detail)).collect()
    }

    #[test]
    fn only_a_few_pod_spec_fields_are_mutable() {
        let spec = |field: &str, value: Value| {
            let mut spec = json!({"containers": [{"name": "a", "image": "i"}], "activeDeadlineSeconds": 5,
                "tolerations": [{"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}]});
            spec[field] = value;
            spec
        };
        let old = spec("hostname", json!("web"));
        let with = |field: &str, value: Value| {
            let mut new = old.clone();
            new[field] = value;
            errors(&new, &old)
        };
        let tolerate = |seconds: i64, key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        for (field, value, expect) in [
            ("containers", json!([{"name": "a", "image": "j"}]), ""),
            ("containers", json!([]), "spec.containers: pod updates may not add or remove containers"),
            ("activeDeadlineSeconds", json!(4), ""),
            (
                "activeDeadlineSeconds",
                json!(6),
                "spec.activeDeadlineSeconds: must be less than or equal to previous value",
            ),
            ("tolerations", json!([tolerate(9, "a"), tolerate(1, "b")]), ""),
            (
                "tolerations",
                json!([tolerate(1, "b")]),
                "spec.tolerations: existing toleration can not be modified except its tolerationSeconds",
            ),
            (
                "schedulingGates",
                json!([{"name": "x"}]),
                "spec.schedulingGates[0].name: only deletion is allowed, but found new scheduling gate 'x'",
            ),
            ("hostname", json!("db"), "spec: pod updates may not change fields other than"),
        ] {
            let found = with(field, value.clone());
            assert_eq!(found.len(), usize::from(!expect.is_empty()), "{field} {value}: {found:?}");
            assert!(found.concat().starts_with(expect), "{field} {value}: {found:?}");
        }
    }

    #[test]
    fn node_selection_of_a_pod_with_scheduling_gates_may_only_be_narrowed() {
        let terms = |values: &[&str]| {
            let expressions: Vec<Value> = values.iter().map(|v| json!({"key": v, "operator": "Exists"})).collect();
            json!({"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": expressions}]}}})
        };
        let spec = |selector: Value, affinity: Value| json!({"schedulingGates": [{"name": "g"}], "nodeSelector": selector, "affinity": affinity});
        let old = spec(json!({"a": "1"}), terms(&["x"]));
        for (new, expect) in [
            (spec(json!({"a": "1", "b": "2"}), terms(&["x", "y"])), ""),
            (
                spec(json!({"a": "2"}), terms(&["x"])),
                "spec.nodeSelector: only additions to spec.nodeSelector are allowed",
            ),
            (
                spec(json!({"a": "1"}), terms(&["y", "x"])),
                "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0]: only additions",
            ),
            (
                spec(json!({"a": "1"}), json!({"podAffinity": {}, "nodeAffinity": terms(&["x"])["nodeAffinity"]})),
                "spec: pod updates may not change",
            ),
        ] {
            let found = errors(&new, &old);
            assert_eq!(found.len(), usize::from(!expect.is_empty()), "{new}: {found:?}");
            assert!(found.concat().starts_with(expect), "{new}: {found:?}");
        }
        let mut free = old.clone();
        free.remove_field(&["affinity"]);
        assert_eq!(errors(&old, &free), [""; 0]);
    }
}
