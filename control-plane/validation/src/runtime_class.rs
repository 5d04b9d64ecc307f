//! Runtime classes: how a node runs the containers of a pod.
//!
//! Upstream: `pkg/registry/node/runtimeclass`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, dns_label_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, immutable_text, invalid_each, labels};
use super::node_selectors::deprecated_node_label;
use super::resources::{container_amounts, huge_pages_alone};
use super::tolerations::tolerations;

pub(super) struct RuntimeClass;

impl RestStrategy for RuntimeClass {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("handler");
        match object.text(&["handler"]) {
            "" => errors.push(FieldError::required(&path, "")),
            handler => invalid_each(&path, handler, dns_label_errors(handler), errors),
        }
        if let Some(overhead) = object.field(&["overhead"]) {
            // As if it were what a container may use.
            let path = FieldPath::root("overhead");
            let amounts = overhead.map(&["podFixed"]);
            container_amounts(amounts, &path.child("limits"), errors);
            huge_pages_alone(&[amounts], &path, errors);
        }
        if let Some(scheduling) = object.field(&["scheduling"]) {
            let path = FieldPath::root("scheduling");
            let selector = scheduling.map(&["nodeSelector"]);
            labels(selector, &path.child("nodeSelector"), errors);
            let list = scheduling.list(&["tolerations"]);
            let path = path.child("tolerations");
            tolerations(list, &path, errors);
            unique(list, &path, errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        immutable_text(object, old, &["handler"], errors);
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let selector = object.map(&["scheduling", "nodeSelector"]);
        let old_names = selector.into_iter().flatten();
        let warnings = old_names.filter_map(|(key, _)| deprecated_node_label(key));
        warnings.map(|why| format!("scheduling.nodeSelector: {why}")).collect()
    }
}

/// Rejects duplicate tolerations of a RuntimeClass, which pods get in addition to their own. `tolerationSeconds` is ignored in the
/// comparison.
fn unique(tolerations: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, toleration) in tolerations.iter().enumerate() {
        let key = ["key", "operator", "value", "effect"].map(|field| toleration.text(&[field]));
        if !seen.insert(key) {
            let shown = as_internal("core.Toleration", toleration);
            errors.push(FieldError::duplicate(&path.index(i), shown));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    #[test]
    fn runtime_class_validation_errors_match_upstream() {
        let toleration = json!({"key": "a", "operator": "Exists"});
        for (object, expected) in [
            (json!({"handler": "a", "scheduling": {"tolerations": [toleration]}}), ""),
            (json!({}), "handler: Required value"),
            (
                json!({"handler": "a", "overhead": {"podFixed": {"cpu": "-1"}}}),
                "overhead.limits[cpu]: Invalid value: \"-1\": must be greater than or equal to 0",
            ),
            (
                json!({"handler": "a", "scheduling": {"tolerations": [toleration, toleration]}}),
                "scheduling.tolerations[1]: Duplicate value: {\"Key\":\"a\",\"Operator\":\"Exists\",\"Value\":\"\",\"Effect\":\"\",\
                 \"TolerationSeconds\":null}",
            ),
        ] {
            assert_eq!(created(&RuntimeClass, object).concat(), expected);
        }
        let errors = updated(&RuntimeClass, json!({"handler": "b"}), &json!({"handler": "a"}));
        assert_eq!(errors, ["handler: Invalid value: \"b\": field is immutable"]);
    }
}
