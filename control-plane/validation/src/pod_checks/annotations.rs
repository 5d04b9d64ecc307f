//! Validates the pod annotations that affect the cluster's behaviour: their values, and that the immutable ones do not change.
//!
//! The mirror pod annotation is part of what prevents a node from reading objects that its pods do not need. So no kind of write may change
//! it after the pod is created.

use api_machinery::{FieldError, FieldPath, ObjectExt, TOTAL_ANNOTATION_SIZE_LIMIT, parse_json, qualified_name_errors};
use features::{Features, Gate};
use serde_json::{Map, Value};

use super::profiles::{self, APP_ARMOR};
use crate::checks::{Errors, invalid_each};
use crate::tolerations::tolerations;
use api_machinery::MIRROR_ANNOTATION as MIRROR;

const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Validates the keys and the total size of a template's annotations.
pub(super) fn annotation_keys(holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut bytes = 0;
    for (key, value) in holder.annotations().into_iter().flatten() {
        invalid_each(path, key, qualified_name_errors(&key.to_lowercase()), errors);
        bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if bytes > TOTAL_ANNOTATION_SIZE_LIMIT {
        errors.push(FieldError::too_long(path, TOTAL_ANNOTATION_SIZE_LIMIT));
    }
}

/// Validates the annotations that have a meaning to Kubernetes on a pod or pod template, such as the mirror pod annotation.
pub(super) fn check(holder: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    if holder.annotations().is_none() {
        return;
    }
    if let Some(value) = holder.annotation(MIRROR)
        && holder.text(&["spec", "nodeName"]).is_empty()
    {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errors.push(FieldError::invalid(&path.key(MIRROR), value, detail));
    }
    if let Some(text) = holder.annotation(TOLERATIONS).filter(|text| !text.is_empty()) {
        match parse_json(text.as_bytes()) {
            Ok(parsed) => {
                let list = parsed.value.as_array().map_or(&[][..], Vec::as_slice);
                tolerations(list, &path.child(TOLERATIONS), errors);
            }
            Err(error) => errors.push(FieldError::invalid(path, TOLERATIONS, error.0)),
        }
    }
    if let Some(cost) =
        holder.annotation(DELETION_COST).filter(|cost| !is_cost(cost) && features.enabled(Gate::PodDeletionCost))
    {
        let detail = "must be a 32bit integer";
        errors.push(FieldError::invalid(&path.key(DELETION_COST), cost, detail));
    }
    profiles::annotations(holder, path, errors);
}

/// Returns whether the text is a valid pod deletion cost: a 32-bit integer without a plus sign or leading zeros.
fn is_cost(text: &str) -> bool {
    let has_more = text.starts_with('+') || (text.starts_with('0') && text != "0");
    !has_more && text.parse::<i32>().is_ok()
}

/// Checks that the immutable annotations are unchanged. It applies to every update of a pod, including through `/status`.
pub(crate) fn check_update(pod: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let none = Map::new();
    let new = pod.annotations().unwrap_or(&none);
    let old = old.annotations().unwrap_or(&none);
    let metadata = FieldPath::root("metadata");
    let path = metadata.child("annotations");
    for (key, value) in old {
        if let Some(what) = immutable_annotation(key).filter(|_| new.get(key) != Some(value)) {
            let detail = format!("may not remove or update {what}");
            errors.push(FieldError::forbidden(&path.key(key), detail));
        }
    }
    for key in new.keys().filter(|key| !old.contains_key(*key)) {
        if let Some(what) = immutable_annotation(key) {
            errors.push(FieldError::forbidden(&path.key(key), format!("may not add {what}")));
        }
    }
    check(pod, features, &path, errors);
}

/// Returns the phrase by which upstream's error messages refer to the immutable annotation `key`, or `None` if that annotation is mutable.
fn immutable_annotation(key: &str) -> Option<&'static str> {
    match key {
        MIRROR => Some("mirror pod annotation"),
        _ => key.starts_with(APP_ARMOR).then_some("AppArmor annotations"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::RestStrategy;
    use crate::pod::Pod;

    const POD: Pod = Pod { features: Features::NEWEST };

    fn pod(annotations: Value) -> Value {
        let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}]});
        let mut pod = json!({"metadata": {"name": "p", "annotations": annotations}, "spec": spec});
        POD.default(&mut pod);
        pod
    }

    /// Asserts that every way of updating a pod gives the expected errors for this change of annotations.
    fn changed(new: Value, old: Value, expect: &[&str]) {
        let (new, old) = (pod(new), pod(old));
        let ways: [fn(&Pod, &Value, &Value, &mut Errors); 2] = [Pod::validate_update, Pod::validate_status_update];
        for validate in ways {
            let mut errors = Errors::new();
            validate(&POD, &new, &old, &mut errors);
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(errors, expect, "{new} {old}");
        }
    }

    #[test]
    fn mirror_annotation_can_be_neither_added_nor_removed() {
        let removed = "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not remove or update mirror pod annotation";
        let added = "metadata.annotations[kubernetes.io/config.mirror]: Forbidden: may not add mirror pod annotation";
        let profile = format!("{APP_ARMOR}c");
        let app_armor = format!("metadata.annotations[{profile}]: Forbidden: may not add AppArmor annotations");
        changed(json!({MIRROR: "a"}), json!({MIRROR: "a"}), &[]);
        changed(json!({"x": "y"}), json!({"x": "z"}), &[]);
        changed(json!({"x": "y"}), json!({MIRROR: "a"}), &[removed]);
        changed(json!({MIRROR: "b"}), json!({MIRROR: "a"}), &[removed]);
        changed(json!({MIRROR: ""}), json!({}), &[added]);
        changed(json!({profile: "unconfined"}), json!({}), &[&app_armor]);
    }

    #[test]
    fn mirror_pod_must_have_a_node_name() {
        let mut errors = Errors::new();
        let path = FieldPath::root("a");
        let mut pod = pod(json!({MIRROR: "a"}));
        check(&pod, Features::NEWEST, &path, &mut errors);
        assert_eq!(errors.len(), 0);
        pod["spec"]["nodeName"] = "".into();
        check(&pod, Features::NEWEST, &path, &mut errors);
        assert_eq!(
            errors[0].to_string(),
            "a[kubernetes.io/config.mirror]: Invalid value: \"a\": must set spec.nodeName if mirror pod annotation is set"
        );
    }

    #[test]
    fn annotation_values_that_the_cluster_interprets_are_validated() {
        for (key, value, expect) in [
            (DELETION_COST, "-5", ""),
            (DELETION_COST, "0", ""),
            (DELETION_COST, "+5", "must be a 32bit integer"),
            (DELETION_COST, "4294967296", "must be a 32bit integer"),
            (TOLERATIONS, r#"[{"operator": "Exists"}]"#, ""),
            (
                TOLERATIONS,
                r#"[{"key": "a", "operator": "Exists", "value": "b"}]"#,
                "value must be empty when `operator` is 'Exists'",
            ),
        ] {
            let pod = json!({"metadata": {"annotations": {key: value}}});
            let mut errors = Errors::new();
            check(&pod, Features::NEWEST, &FieldPath::root("a"), &mut errors);
            let details: Vec<&str> = errors.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(details.concat(), expect, "{pod}");
        }
    }
}
