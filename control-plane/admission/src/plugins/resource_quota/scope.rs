//! Quota scopes, which select the pods and claims that a quota applies to.

use api_machinery::ObjectExt;
use component_helpers::{Operator, QosClass, pod_qos};
use features::Features;
use serde_json::{Value, json};

/// Returns whether an object matches all scopes of a quota. Pods can match scopes, and PersistentVolumeClaims can match only the scope
/// `VolumeAttributesClass`. Any other object matches only a quota without scopes.
pub(super) fn matches(quota: &Value, group: &str, resource: &str, object: &Value, features: Features) -> bool {
    of_quota(quota).all(|scope| selects_object(&scope, group, resource, object, features))
}

/// Returns the scopes of a quota, all in the form of a selector's expression.
pub(super) fn of_quota(quota: &Value) -> impl Iterator<Item = Value> {
    let plain = quota.list(&["spec", "scopes"]).iter().map(|s| json!({"scopeName": s, "operator": "Exists"}));
    plain.chain(quota.list(&["spec", "scopeSelector", "matchExpressions"]).iter().cloned())
}

pub(super) fn selects_object(scope: &Value, group: &str, resource: &str, object: &Value, features: Features) -> bool {
    match (group, resource) {
        ("", "pods") => pod_matches(scope, object, features),
        ("", "persistentvolumeclaims") => {
            scope.text(&["scopeName"]) == "VolumeAttributesClass" && claim_selected(scope, object)
        }
        _ => false,
    }
}

fn pod_matches(scope: &Value, pod: &Value, features: Features) -> bool {
    let terminating = pod.number(&["spec", "activeDeadlineSeconds"]).is_some_and(|s| s >= 0);
    match scope.text(&["scopeName"]) {
        "Terminating" => terminating,
        "NotTerminating" => !terminating,
        "BestEffort" => is_best_effort(pod, features),
        "NotBestEffort" => !is_best_effort(pod, features),
        "PriorityClass" => selects(scope, pod.text(&["spec", "priorityClassName"])),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(pod),
        _ => false,
    }
}

/// Returns whether a claim matches a scope by its volume attributes class. A claim that is moving between two classes matches both.
fn claim_selected(scope: &Value, claim: &Value) -> bool {
    let classes = [
        &["spec", "volumeAttributesClassName"][..],
        &["status", "currentVolumeAttributesClassName"],
        &["status", "modifyVolumeStatus", "targetVolumeAttributesClassName"],
    ]
    .map(|path| claim.text(path));
    if classes.iter().all(|class| class.is_empty()) {
        selects(scope, "")
    } else {
        classes.iter().any(|class| !class.is_empty() && selects(scope, class))
    }
}

fn selects(scope: &Value, value: &str) -> bool {
    let value = Some(value).filter(|value| !value.is_empty());
    let values = scope.list(&["values"]).iter().filter_map(Value::as_str);
    Operator::of_label_selector(scope.text(&["operator"])).is_some_and(|o| o.matches(value, values))
}

fn is_best_effort(pod: &Value, features: Features) -> bool {
    pod_qos(pod, features) == QosClass::BestEffort
}

fn has_cross_namespace_affinity(pod: &Value) -> bool {
    let crosses = |term: &Value| !term.list(&["namespaces"]).is_empty() || !term["namespaceSelector"].is_null();
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let affinity = &pod["spec"]["affinity"][kind];
        affinity.list(&["requiredDuringSchedulingIgnoredDuringExecution"]).iter().any(crosses)
            || affinity
                .list(&["preferredDuringSchedulingIgnoredDuringExecution"])
                .iter()
                .any(|weighted| crosses(&weighted["podAffinityTerm"]))
    })
}
