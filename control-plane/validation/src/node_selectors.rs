//! Validation of node selectors, with which volumes, devices and pods select nodes by labels and fields.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::checks::Errors;
use super::names;

/// The deprecated node labels, which other labels have replaced.
const DEPRECATED: [(&str, &str); 8] = [
    ("beta.kubernetes.io/arch", r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#),
    ("beta.kubernetes.io/os", r#"deprecated since v1.14; use "kubernetes.io/os" instead"#),
    (
        "failure-domain.beta.kubernetes.io/region",
        r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#,
    ),
    ("failure-domain.beta.kubernetes.io/zone", r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#),
    ("beta.kubernetes.io/instance-type", r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    ("scheduler.alpha.kubernetes.io/preferAvoidPods", "deprecated since v1.22; use Taints and Tolerations instead"),
    ("node-role.kubernetes.io/master", r#"use "node-role.kubernetes.io/control-plane" instead"#),
];

/// Returns the warning for a deprecated node label, or `None` for any other key.
pub(super) fn deprecated_node_label(key: &str) -> Option<&'static str> {
    let row = DEPRECATED.iter().find(|(label, _)| *label == key);
    row.map(|(_, message)| *message)
}

/// Validates a `NodeSelector`. `any_values` accepts values that are not valid label values.
pub(super) fn node_selector(selector: &Value, any_values: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("nodeSelectorTerms");
    let terms = selector.list(&["nodeSelectorTerms"]);
    if terms.is_empty() {
        let detail = "must have at least one node selector term";
        errors.push(FieldError::required(&path, detail));
    }
    for (i, term) in terms.iter().enumerate() {
        node_selector_term(term, any_values, &path.index(i), errors);
    }
}

/// Validates one term of a `NodeSelector`. With `any_values`, the values in its `matchExpressions` are not validated.
pub(super) fn node_selector_term(term: &Value, any_values: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let list = path.child("matchExpressions");
    for (i, requirement) in term.list(&["matchExpressions"]).iter().enumerate() {
        label_requirement(requirement, any_values, &list.index(i), errors);
    }
    let list = path.child("matchFields");
    for (i, requirement) in term.list(&["matchFields"]).iter().enumerate() {
        field_requirement(requirement, &list.index(i), errors);
    }
}

fn label_requirement(requirement: &Value, any_values: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let values = requirement.list(&["values"]);
    let values_path = path.child("values");
    match requirement.text(&["operator"]) {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(&values_path, detail));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(&values_path, detail));
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.push(FieldError::required(&values_path, detail));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => unknown_operator(other, path, errors),
    }
    names::qualified(requirement.text(&["key"]), &path.child("key"), errors);
    for (i, value) in values.iter().enumerate().filter(|_| !any_values) {
        let text = value.as_str().unwrap_or_default();
        names::label_value(text, &values_path.index(i), errors);
    }
}

fn field_requirement(requirement: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let values = requirement.list(&["values"]);
    let values_path = path.child("values");
    match requirement.text(&["operator"]) {
        "In" | "NotIn" if values.len() != 1 => {
            let detail = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            errors.push(FieldError::required(&values_path, detail));
        }
        "In" | "NotIn" => {}
        other => unknown_operator(other, path, errors),
    }
    match requirement.text(&["key"]) {
        "metadata.name" => {
            for (i, value) in values.iter().enumerate() {
                let text = value.as_str().unwrap_or_default();
                names::subdomain(text, &values_path.index(i), errors);
            }
        }
        key => errors.push(FieldError::invalid(&path.child("key"), key, "not a valid field selector key")),
    }
}

fn unknown_operator(operator: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let detail = "not a valid selector operator";
    errors.push(FieldError::invalid(&path.child("operator"), operator, detail));
}

/// Returns warnings for the deprecated node labels in a `LabelSelector` that selects nodes.
pub(super) fn label_selector_warnings(selector: &Value, path: &FieldPath<'_>) -> Vec<String> {
    let mut warnings = term_warnings(selector, path);
    let path = path.child("matchLabels");
    let labels = selector.map(&["matchLabels"]).into_iter().flatten();
    warnings.extend(labels.filter_map(|(label, _)| {
        let message = deprecated_node_label(label)?;
        Some(format!("{}: {message}", path.child(label)))
    }));
    warnings
}

/// Returns warnings for the deprecated node labels in the expressions of a node selector term.
pub(super) fn term_warnings(term: &Value, path: &FieldPath<'_>) -> Vec<String> {
    let list = path.child("matchExpressions");
    let expressions = term.list(&["matchExpressions"]).iter().enumerate();
    let warning = |(i, expression): (usize, &Value)| {
        let key = expression.text(&["key"]);
        let message = deprecated_node_label(key)?;
        Some(format!("{}: {key} is {message}", list.index(i).child("key")))
    };
    expressions.filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_selector_terms_with_invalid_operators_or_values_are_rejected() {
        for (term, any_values, expected) in [
            (json!({}), false, vec![]),
            (
                json!({"matchExpressions": [{"key": "zone", "operator": "In"}]}),
                false,
                vec![
                    "x.matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'",
                ],
            ),
            (
                json!({"matchExpressions": [{"key": "cores", "operator": "Gt", "values": ["1", "2"]}]}),
                false,
                vec![
                    "x.matchExpressions[0].values: Required value: must be specified single value when `operator` is 'Lt' or 'Gt'",
                ],
            ),
            (json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": ["a b"]}]}), true, vec![]),
            (
                json!({"matchFields": [{"key": "metadata.name", "operator": "Exists"}]}),
                false,
                vec!["x.matchFields[0].operator: Invalid value: \"Exists\": not a valid selector operator"],
            ),
            (
                json!({"matchFields": [{"key": "spec.x", "operator": "In", "values": ["a"]}]}),
                false,
                vec!["x.matchFields[0].key: Invalid value: \"spec.x\": not a valid field selector key"],
            ),
        ] {
            let mut errors = Errors::new();
            node_selector_term(&term, any_values, &FieldPath::root("x"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts, expected, "{term}");
        }
    }

    #[test]
    fn deprecated_node_labels_cause_warnings() {
        let selector = json!({"matchLabels": {"beta.kubernetes.io/os": "linux", "zone": "a"},
            "matchExpressions": [{"key": "node-role.kubernetes.io/master", "operator": "Exists"}]});
        assert_eq!(
            label_selector_warnings(&selector, &FieldPath::root("nodeTopology")),
            [
                "nodeTopology.matchExpressions[0].key: node-role.kubernetes.io/master is use \
                 \"node-role.kubernetes.io/control-plane\" instead",
                "nodeTopology.matchLabels.beta.kubernetes.io/os: deprecated since v1.14; use \"kubernetes.io/os\" instead",
            ]
        );
    }
}
