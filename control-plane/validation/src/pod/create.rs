//! The fields that the server sets on a new pod in addition to defaults: the condition for scheduling gates, the selectors from label keys,
//! and AppArmor profiles.

use api_machinery::{FieldPath, ObjectExt, ObjectMutExt};
use serde_json::{Map, Value, json};

use crate::pod_checks::profiles::{APP_ARMOR, from_annotation};
use crate::values::{each, get_mut};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Sets the condition that says that a pod with scheduling gates is not scheduled.
pub(super) fn set_gated_condition(pod: &mut Value) {
    if pod.list(&["spec", "schedulingGates"]).is_empty() {
        return;
    }
    let condition = json!({
        "type": "PodScheduled",
        "status": "False",
        "lastProbeTime": null,
        "lastTransitionTime": pod.creation_timestamp(),
        "reason": "SchedulingGated",
        "message": "Scheduling is blocked due to non-empty scheduling gates",
    });
    pod.set(&["status", "conditions"], vec![condition]);
}

/// Adds requirements to the label selectors of the pod's affinity terms and topology spread constraints. For each key in their
/// `matchLabelKeys` and `mismatchLabelKeys`, the requirement uses the value of the pod's own label.
pub(super) fn select_by_own_labels(pod: &mut Value) {
    let Some(labels) = pod.labels().filter(|labels| !labels.is_empty()).cloned() else {
        return;
    };
    for side in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = get_mut(pod, &["spec", "affinity", side]) else {
            continue;
        };
        let preferred = each(affinity, PREFERRED);
        preferred.filter_map(|term| term.get_mut("podAffinityTerm")).for_each(|term| add_labels(term, &labels));
        each(affinity, REQUIRED).for_each(|term| add_labels(term, &labels));
    }
    if let Some(spec) = pod.get_mut("spec") {
        each(spec, "topologySpreadConstraints").for_each(|term| add_labels(term, &labels));
    }
}

fn add_labels(term: &mut Value, labels: &Map<String, Value>) {
    let mut added = Vec::new();
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term.list(&[field]).iter().filter_map(Value::as_str) {
            if let Some(value) = labels.get(key) {
                added.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
    }
    if added.is_empty() || term.field(&["labelSelector"]).is_none() {
        return;
    }
    let expressions = term.list(&["labelSelector", "matchExpressions"]).to_vec();
    let all = expressions.into_iter().chain(added);
    term.set(&["labelSelector", "matchExpressions"], all.collect::<Vec<_>>());
}

/// A container whose AppArmor profile is set only by an annotation.
struct OldProfile {
    annotation: String,
    list: &'static str,
    index: usize,
    /// The value of `appArmorProfile` that is equivalent to a container's AppArmor annotation, or `None` if the annotation is not a valid
    /// profile.
    profile: Option<Value>,
}

fn old_profiles(pod: &Value) -> Vec<OldProfile> {
    let has_any = pod.annotations().into_iter().flatten().any(|(key, _)| key.starts_with(APP_ARMOR));
    if !has_any || pod.text(&["spec", "os", "name"]) == "windows" {
        return Vec::new();
    }
    let whole = pod.field(&["spec", "securityContext", "appArmorProfile"]);
    let mut found = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for (index, container) in pod.list(&["spec", list]).iter().enumerate() {
            let annotation = format!("{APP_ARMOR}{}", container.text(&["name"]));
            let Some(stated) = pod.annotation(&annotation) else {
                continue;
            };
            let profile = from_annotation(stated);
            let is_stated = container.field(&["securityContext", "appArmorProfile"]).is_some()
                || profile.is_some() && profile.as_ref() == whole;
            if !is_stated {
                found.push(OldProfile { annotation, list, index, profile });
            }
        }
    }
    found
}

/// Copies AppArmor profiles from annotations into fields, because nodes read only the fields.
pub(super) fn write_app_armor_fields(pod: &mut Value) {
    for old in old_profiles(pod) {
        let containers = get_mut(pod, &["spec", old.list]);
        let container = containers.and_then(|containers| containers.get_mut(old.index));
        if let (Some(container), Some(profile)) = (container, old.profile) {
            container.set(&["securityContext", "appArmorProfile"], profile);
        }
    }
}

/// Returns deprecation warnings for AppArmor profiles that are set only by annotations. It must run before the `appArmorProfile` fields are
/// filled in from the annotations, because afterwards such profiles cannot be recognized.
pub(super) fn app_armor_warnings(pod: &Value) -> Vec<String> {
    let metadata = FieldPath::root("metadata");
    let path = metadata.child("annotations");
    let warning = |old: OldProfile| {
        let path = path.key(&old.annotation);
        format!(r#"{path}: deprecated since v1.30; use the "appArmorProfile" field instead"#)
    };
    old_profiles(pod).into_iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_and_mismatch_label_keys_are_merged_into_the_selectors_of_a_new_pod() {
        let constraint = json!({"matchLabelKeys": ["hash", "none"], "labelSelector": {"matchLabels": {"app": "a"}}});
        let term = json!({"mismatchLabelKeys": ["hash"], "labelSelector": {}});
        let mut pod = json!({"metadata": {"labels": {"hash": "1"}}, "spec": {
            "affinity": {"podAntiAffinity": {REQUIRED: [term], PREFERRED: [{"podAffinityTerm": {"matchLabelKeys": ["hash"]}}]}},
            "topologySpreadConstraints": [constraint]}});
        select_by_own_labels(&mut pod);
        let added = |operator: &str| json!([{"key": "hash", "operator": operator, "values": ["1"]}]);
        let spec = &pod["spec"];
        let side = &spec["affinity"]["podAntiAffinity"];
        assert_eq!(side[REQUIRED][0]["labelSelector"]["matchExpressions"], added("NotIn"));
        assert_eq!(side[PREFERRED][0]["podAffinityTerm"].get("labelSelector"), None);
        assert_eq!(spec["topologySpreadConstraints"][0]["labelSelector"]["matchExpressions"], added("In"));
    }

    #[test]
    fn app_armor_annotations_are_copied_to_fields() {
        let pod = |stated: &str, context: Value| {
            json!({"metadata": {"annotations": {format!("{APP_ARMOR}c"): stated}},
                "spec": {"containers": [{"name": "c", "securityContext": context}]}})
        };
        let unconfined = json!({"appArmorProfile": {"type": "Unconfined"}});
        for (stated, context, expect, warnings) in [
            ("unconfined", json!({}), unconfined.clone(), 1),
            ("unconfined", unconfined.clone(), unconfined, 0),
            ("none", json!({}), json!({}), 1),
        ] {
            let mut pod = pod(stated, context);
            assert_eq!(app_armor_warnings(&pod).len(), warnings, "{pod}");
            write_app_armor_fields(&mut pod);
            assert_eq!(pod["spec"]["containers"][0]["securityContext"], expect, "{stated}");
        }
    }
}
