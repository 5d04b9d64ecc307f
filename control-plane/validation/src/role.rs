//! Validation of Roles and ClusterRoles.
//!
//! Upstream: `pkg/registry/rbac/role`.

use api_machinery::{FieldError, FieldPath, LabelSelector, ObjectExt};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, label_selector};

pub(super) struct Role {
    pub namespaced: bool,
}

impl RestStrategy for Role {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let list = FieldPath::root("rules");
        for (i, rule) in object.list(&["rules"]).iter().enumerate() {
            self.rule(rule, &list.index(i), errors);
        }
        if let Some(aggregation) = object.field(&["aggregationRule"]) {
            selectors(aggregation.list(&["clusterRoleSelectors"]), errors);
        }
    }
}

impl Role {
    fn rule(&self, rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
        let list = |field: &str| rule.list(&[field]);
        if list("verbs").is_empty() {
            let why = "verbs must contain at least one value";
            errors.push(FieldError::required(&path.child("verbs"), why));
        }
        let urls = list("nonResourceURLs");
        if urls.is_empty() {
            for (field, what) in [("apiGroups", "api group"), ("resources", "resource")] {
                if list(field).is_empty() {
                    let why = format!("resource rules must supply at least one {what}");
                    errors.push(FieldError::required(&path.child(field), why));
                }
            }
            return;
        }
        let path = path.child("nonResourceURLs");
        if self.namespaced {
            let why = "namespaced rules cannot apply to non-resource URLs";
            errors.push(FieldError::invalid(&path, urls, why));
        }
        let of_resources = ["apiGroups", "resources", "resourceNames"];
        if of_resources.iter().any(|field| !list(field).is_empty()) {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.push(FieldError::invalid(&path, urls, why));
        }
    }
}

/// Validates the selectors of the other roles whose rules a ClusterRole aggregates.
fn selectors(selectors: &[Value], errors: &mut Errors) {
    let list = FieldPath::root("aggregationRule.clusterRoleSelectors");
    if selectors.is_empty() {
        let why = "at least one clusterRoleSelector required if aggregationRule is non-nil";
        errors.push(FieldError::required(&list, why));
    }
    for (i, selector) in selectors.iter().enumerate() {
        let path = list.index(i);
        label_selector(selector, &path, errors);
        if LabelSelector::from_object(Some(selector)).is_err() {
            errors.push(FieldError::invalid(&path, Value::Null, "invalid label selector."));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::created;

    #[test]
    fn role_validation_errors_match_upstream() {
        let url = json!({"verbs": ["get"], "nonResourceURLs": ["/a"]});
        for (namespaced, object, expected) in [
            (false, json!({"rules": [url]}), ""),
            (
                true,
                json!({"rules": [url]}),
                "rules[0].nonResourceURLs: Invalid value: [\"/a\"]: namespaced rules cannot apply to non-resource URLs",
            ),
            (
                true,
                json!({"rules": [{"apiGroups": [""]}]}),
                "rules[0].verbs: Required value: verbs must contain at least one value\
                 rules[0].resources: Required value: resource rules must supply at least one resource",
            ),
            (
                false,
                json!({"aggregationRule": {}}),
                "aggregationRule.clusterRoleSelectors: Required value: at least one clusterRoleSelector required if \
                 aggregationRule is non-nil",
            ),
        ] {
            assert_eq!(created(&Role { namespaced }, object).concat(), expected);
        }
        let selector = json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"/a": "b"}}]}});
        let errors = created(&Role { namespaced: false }, selector).concat();
        assert!(errors.ends_with("[0]: Invalid value: null: invalid label selector."), "{errors}");
    }
}
