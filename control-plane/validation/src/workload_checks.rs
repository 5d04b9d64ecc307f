//! Validation shared by all workloads: the selector and template, the counts in the status, and warnings.
//!
//! Upstream: `pkg/apis/apps/validation`.

use api_machinery::{FieldError, FieldPath, LabelSelector, ObjectExt, as_internal, dns_label_errors};
use features::Features;
use serde_json::{Map, Value};

use super::checks::{Errors, label_selector, not_negative};
use super::immutable::immutable_field;
use super::{pod_checks, pod_warnings};

/// The type name by which `as_internal` knows a map of strings. Error messages print labels and selectors as values of this type.
const LABELS: &str = "{}s";
const SELECTOR: &str = "*metav1.LabelSelector";

/// Validates and parses a workload's selector, or returns `None` if it cannot be parsed. `kind` is the workload's name in upstream's error
/// messages, and `unreadable` is upstream's message for a selector that cannot be parsed.
pub(super) fn selector(
    spec: &Value,
    kind: &str,
    unreadable: &str,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) -> Option<LabelSelector> {
    let path = path.child("selector");
    let selector = spec.field(&["selector"]);
    match selector {
        None => errors.push(FieldError::required(&path, "")),
        Some(selector) => {
            label_selector(selector, &path, errors);
            not_empty(selector, kind, &path, errors);
        }
    }
    let parsed = LabelSelector::from_object(selector);
    if parsed.is_err() {
        let shown = as_internal(SELECTOR, selector);
        errors.push(FieldError::invalid(&path, shown, unreadable));
    }
    parsed.ok()
}

/// Rejects an empty selector, which would select every pod.
pub(super) fn not_empty(selector: &Value, kind: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let labels = selector.map(&["matchLabels"]).map_or(0, Map::len);
    if labels + selector.list(&["matchExpressions"]).len() == 0 {
        let detail = format!("empty selector is invalid for {kind}");
        let shown = as_internal(SELECTOR, selector);
        errors.push(FieldError::invalid(path, shown, detail));
    }
}

/// Checks that a workload's selector has not changed.
pub(super) fn selector_stays(object: &Value, old: &Value, errors: &mut Errors) {
    immutable_field(SELECTOR, object, old, &["spec", "selector"], errors);
}

/// Checks that the workload's selector matches its template's labels.
pub(super) fn template_selected(
    spec: &Value,
    selects: impl FnOnce(Option<&Map<String, Value>>) -> bool,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let labels = &["template", "metadata", "labels"];
    if !selects(spec.map(labels)) {
        let shown = as_internal(LABELS, spec.field(labels));
        let detail = "`selector` does not match template `labels`";
        let path = path.child("template.metadata.labels");
        errors.push(FieldError::invalid(&path, shown, detail));
    }
}

/// Validates the pod template of a workload whose pods are always restarted. `old` is the spec that an update replaces, and `kind` is
/// upstream's word for the workload.
pub(super) fn template(
    spec: &Value,
    old: Option<&Value>,
    kind: &str,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let path = path.child("template");
    let Some(template) = spec.field(&["template"]) else {
        errors.push(FieldError::required(&path, ""));
        return;
    };
    let old = old.and_then(|old| old.field(&["template"]));
    pod_checks::template(template, old, features, &path, errors);
    let path = path.child("spec");
    let policy = template.text(&["spec", "restartPolicy"]);
    if policy != "Always" {
        let path = path.child("restartPolicy");
        errors.push(FieldError::not_supported(&path, policy, &["Always"]));
    }
    if template.field(&["spec", "activeDeadlineSeconds"]).is_some() {
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        let path = path.child("activeDeadlineSeconds");
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Checks that the given counts in a workload's status are not negative.
pub(super) fn counts(object: &Value, fields: &[&str], errors: &mut Errors) {
    let status = object.field(&["status"]).unwrap_or(&Value::Null);
    for field in fields {
        not_negative(status, field, &FieldPath::root("status"), errors);
    }
}

/// Checks that the counts `fields` in a workload's status do not exceed its `replicas`, and that `availableReplicas` does not exceed
/// `readyReplicas`. `ready` is how upstream's error message names the `readyReplicas` field.
pub(super) fn parts(object: &Value, fields: &[&str], ready: &str, errors: &mut Errors) {
    let path = FieldPath::root("status");
    let count = |field: &str| object.number(&["status", field]).unwrap_or_default();
    let mut at_most = |field: &str, limit: i64, name: &str| {
        if count(field) > limit {
            let detail = format!("cannot be greater than {name}");
            errors.push(FieldError::invalid(&path.child(field), count(field), detail));
        }
    };
    for field in fields {
        at_most(field, count("replicas"), "status.replicas");
    }
    at_most("availableReplicas", count("readyReplicas"), ready);
}

/// Checks that `status.collisionCount` does not decrease. The count goes into generated names, so a lower one would reuse a name.
pub(super) fn collisions(object: &Value, old: &Value, errors: &mut Errors) {
    let count = |object: &Value| object.number(&["status", "collisionCount"]);
    if let Some(before) = count(old)
        && count(object).is_none_or(|now| now < before)
    {
        let now = count(object).unwrap_or_default();
        let path = FieldPath::root("status.collisionCount");
        errors.push(FieldError::invalid(&path, now, "cannot be decremented"));
    }
}

/// Returns the warnings about a workload's name and pod template. It is used for the workload kinds whose pods get names that are derived
/// from the workload's name.
pub(super) fn warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.is_none() {
        warnings.extend(name_warning(object.name()));
    }
    warnings.extend(template_warnings(object, old));
    warnings
}

/// Returns the warnings for a workload's pod template, if anything but the status has changed.
pub(super) fn template_warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let template = object.field(&["spec", "template"]);
    match template.filter(|_| old.is_none_or(|old| old.generation() != object.generation())) {
        Some(template) => pod_warnings::template(template, &FieldPath::root("spec.template")),
        None => Vec::new(),
    }
}

/// Returns a warning for a workload name with dots. It is allowed, but is used in the host names of the pods.
pub(super) fn name_warning(name: &str) -> Option<String> {
    let errors = dns_label_errors(name);
    (!errors.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label \
             is recommended: [{}]",
            errors.join(" ")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_counts_may_not_exceed_the_total_replicas() {
        let errors_of = |status: Value, old: Value| -> Vec<String> {
            let (object, old) = (json!({"status": status}), json!({"status": old}));
            let mut errors = Errors::new();
            counts(&object, &["replicas", "readyReplicas"], &mut errors);
            parts(&object, &["readyReplicas"], "readyReplicas", &mut errors);
            collisions(&object, &old, &mut errors);
            errors.iter().map(ToString::to_string).collect()
        };
        let good = json!({"replicas": 3, "readyReplicas": 2, "availableReplicas": 2, "collisionCount": 1});
        assert_eq!(errors_of(good.clone(), good.clone()), [""; 0]);
        assert_eq!(
            errors_of(json!({"replicas": -1, "availableReplicas": 1}), good.clone()),
            [
                "status.replicas: Invalid value: -1: must be greater than or equal to 0",
                "status.readyReplicas: Invalid value: 0: cannot be greater than status.replicas",
                "status.availableReplicas: Invalid value: 1: cannot be greater than readyReplicas",
                "status.collisionCount: Invalid value: 0: cannot be decremented",
            ]
        );
        assert_eq!(errors_of(json!({"collisionCount": -1}), json!({})), [""; 0]);
    }

    #[test]
    fn workload_names_with_dots_cause_a_warning() {
        assert_eq!(name_warning("a-b"), None);
        let warning = name_warning("a.b").expect("a dot");
        assert!(warning.ends_with("is recommended: [must not contain dots]"));
    }
}
