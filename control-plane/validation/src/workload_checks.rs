//! What all workloads share: selector and template, the counts in a status, and what clients are warned of.
//!
//! Upstream: `pkg/apis/apps/validation`.

use api_machinery::{
    FieldError, FieldPath, LabelSelector, ObjectExt, as_internal, dns_label_errors,
};
use serde_json::{Map, Value};

use super::checks::{Errors, label_selector, not_negative};
use super::immutable::immutable_field;
use super::{pod_checks, pod_disabled_fields, pod_warnings};

/// How upstream shows labels and selectors.
const LABELS: &str = "{}s";
const SELECTOR: &str = "*metav1.LabelSelector";

/// The selector of a workload; none where it cannot be read. `kind` is upstream's word for the workload, `unreadable` its
/// message then.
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

/// A selector must not select everything.
pub(super) fn not_empty(selector: &Value, kind: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let labels = selector.map(&["matchLabels"]).map_or(0, Map::len);
    if labels + selector.list(&["matchExpressions"]).len() == 0 {
        let detail = format!("empty selector is invalid for {kind}");
        let shown = as_internal(SELECTOR, selector);
        errors.push(FieldError::invalid(path, shown, detail));
    }
}

/// Whose pods a workload takes for its own never changes.
pub(super) fn selector_stays(object: &Value, old: &Value, errors: &mut Errors) {
    immutable_field(SELECTOR, object, old, &["spec", "selector"], errors);
}

/// The template's labels must be selected.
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

/// The template in the spec of a workload whose pods are started again for ever. `old` is the spec that an update replaces,
/// `kind` upstream's word for the workload.
pub(super) fn template(
    spec: &Value,
    old: Option<&Value>,
    kind: &str,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let path = path.child("template");
    let Some(template) = spec.field(&["template"]) else {
        errors.push(FieldError::required(&path, ""));
        return;
    };
    let old = old.and_then(|old| old.field(&["template"]));
    pod_checks::template(template, old, &path, errors);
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

/// Takes fields out of the template that no feature uses.
pub(super) fn prepare_template(object: &mut Value, old: Option<&Value>) {
    const TEMPLATE: [&str; 2] = ["spec", "template"];
    if let Some(template) = super::values::get_mut(object, &TEMPLATE) {
        pod_disabled_fields::template(template, old.and_then(|old| old.field(&TEMPLATE)));
    }
}

/// Numbers in a status that must not be negative.
pub(super) fn counts(object: &Value, fields: &[&str], errors: &mut Errors) {
    let status = object.field(&["status"]).unwrap_or(&Value::Null);
    for field in fields {
        not_negative(status, field, &FieldPath::root("status"), errors);
    }
}

/// Numbers in a status that are parts of its `replicas`. `ready` is how upstream names the field of ready pods.
pub(super) fn parts(object: &Value, fields: &[&str], ready: &str, errors: &mut Errors) {
    let path = FieldPath::root("status");
    let count = |field: &str| object.number(&["status", field]).unwrap_or_default();
    let mut at_most = |field: &str, limit: i64, name: &str| {
        if count(field) > limit {
            let detail = format!("cannot be greater than {name}");
            errors.push(FieldError::invalid(
                &path.child(field),
                count(field),
                detail,
            ));
        }
    };
    for field in fields {
        at_most(field, count("replicas"), "status.replicas");
    }
    at_most("availableReplicas", count("readyReplicas"), ready);
}

/// The count of hash collisions never falls, or a name would be used twice.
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

/// What is said about a workload whose pods get names from its own.
pub(super) fn warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.is_none() {
        warnings.extend(name_warning(object.name()));
    }
    warnings.extend(template_warnings(object, old));
    warnings
}

/// What is said about the template, whenever something but the status has changed.
pub(super) fn template_warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let template = object.field(&["spec", "template"]);
    match template.filter(|_| old.is_none_or(|old| old.generation() != object.generation())) {
        Some(template) => pod_warnings::template(template, &FieldPath::root("spec.template")),
        None => Vec::new(),
    }
}

/// Names with dots are allowed, but pods are reached by theirs.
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
    fn parts_are_no_more_than_the_whole() {
        let errors_of = |status: Value, old: Value| -> Vec<String> {
            let (object, old) = (json!({"status": status}), json!({"status": old}));
            let mut errors = Errors::new();
            counts(&object, &["replicas", "readyReplicas"], &mut errors);
            parts(&object, &["readyReplicas"], "readyReplicas", &mut errors);
            collisions(&object, &old, &mut errors);
            errors.iter().map(ToString::to_string).collect()
        };
        let good =
            json!({"replicas": 3, "readyReplicas": 2, "availableReplicas": 2, "collisionCount": 1});
        assert_eq!(errors_of(good.clone(), good.clone()), [""; 0]);
        assert_eq!(
            errors_of(
                json!({"replicas": -1, "availableReplicas": 1}),
                good.clone()
            ),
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
    fn names_with_dots_are_warned_of() {
        assert_eq!(name_warning("a-b"), None);
        let warning = name_warning("a.b").expect("a dot");
        assert!(warning.ends_with("is recommended: [must not contain dots]"));
    }
}
