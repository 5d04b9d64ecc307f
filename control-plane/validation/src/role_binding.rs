//! Defaulting and validation of RoleBindings and ClusterRoleBindings.
//!
//! Upstream: `pkg/registry/rbac/rolebinding`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, dns_subdomain_errors, path_segment_errors};
use serde_json::Value;

use super::RestStrategy;
use super::checks::{Errors, invalid_each};
use super::values::{each, fill_text, get_mut};

const GROUP: &str = "rbac.authorization.k8s.io";

pub(super) struct RoleBinding {
    pub namespaced: bool,
}

impl RestStrategy for RoleBinding {
    fn default(&self, object: &mut Value) {
        if let Some(role) = get_mut(object, &["roleRef"]) {
            fill_text(role, "apiGroup", GROUP);
        }
        for subject in each(object, "subjects") {
            if matches!(subject.text(&["kind"]), "User" | "Group") {
                fill_text(subject, "apiGroup", GROUP);
            }
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("roleRef");
        let role = |field: &str| object.text(&["roleRef", field]);
        let kinds: &[&str] = if self.namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
        for (field, known) in [("apiGroup", &[GROUP][..]), ("kind", kinds)] {
            if !known.contains(&role(field)) {
                let error = FieldError::not_supported(&path.child(field), role(field), known);
                errors.push(error);
            }
        }
        match role("name") {
            "" => errors.push(FieldError::required(&path.child("name"), "")),
            name => invalid_each(&path.child("name"), name, path_segment_errors(name), errors),
        }
        let list = FieldPath::root("subjects");
        for (i, subject) in object.list(&["subjects"]).iter().enumerate() {
            self.subject(subject, &list.index(i), errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        let role = |object: &Value| {
            let fields = ["apiGroup", "kind", "name"];
            fields.map(|field| object.text(&["roleRef", field]).to_owned())
        };
        if role(object) != role(old) {
            let shown = as_internal("rbac.RoleRef", object.field(&["roleRef"]));
            let path = FieldPath::root("roleRef");
            errors.push(FieldError::invalid(&path, shown, "cannot change roleRef"));
        }
    }
}

impl RoleBinding {
    fn subject(&self, subject: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
        let text = |field: &str| subject.text(&[field]);
        let (name, location) = (text("name"), path.child("name"));
        if name.is_empty() {
            errors.push(FieldError::required(&location, ""));
        }
        let group = match text("kind") {
            "ServiceAccount" => {
                if !name.is_empty() {
                    invalid_each(&location, name, dns_subdomain_errors(name), errors);
                }
                ""
            }
            "User" | "Group" => GROUP,
            other => {
                let kinds = ["ServiceAccount", "User", "Group"];
                errors.push(FieldError::not_supported(&path.child("kind"), other, &kinds));
                return;
            }
        };
        if text("apiGroup") != group {
            let path = path.child("apiGroup");
            errors.push(FieldError::not_supported(&path, text("apiGroup"), &[group]));
        }
        if group.is_empty() && !self.namespaced && text("namespace").is_empty() {
            errors.push(FieldError::required(&path.child("namespace"), ""));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, stored, updated};

    fn binding(role: &str, subject: Value) -> Value {
        json!({"metadata": {"name": "b"}, "roleRef": {"kind": "Role", "name": role}, "subjects": [subject]})
    }

    #[test]
    fn role_reference_of_a_binding_is_immutable() {
        let user = json!({"kind": "User", "name": "u"});
        let rules = RoleBinding { namespaced: true };
        let old = binding("a", user.clone());
        assert_eq!(created(&rules, old.clone()), [""; 0]);
        assert_eq!(stored(&rules, old.clone())["subjects"][0]["apiGroup"], GROUP);
        assert_eq!(
            updated(&rules, binding("b", user), &old),
            [
                "roleRef: Invalid value: {\"APIGroup\":\"rbac.authorization.k8s.io\",\"Kind\":\"Role\",\"Name\":\"b\"}: cannot \
                 change roleRef"
            ]
        );
        assert_eq!(
            created(&RoleBinding { namespaced: false }, old),
            ["roleRef.kind: Unsupported value: \"Role\": supported values: \"ClusterRole\""]
        );
    }

    #[test]
    fn role_binding_subjects_are_validated_according_to_their_kind() {
        for (subject, expected) in [
            (json!({"kind": "ServiceAccount", "name": "a"}), ""),
            (json!({"kind": "User"}), "name: Required value"),
            (json!({"kind": "User", "name": "A b"}), ""),
            (
                json!({"kind": "Other", "name": "a"}),
                "kind: Unsupported value: \"Other\": supported values: \"ServiceAccount\", \"User\", \"Group\"",
            ),
            (
                json!({"kind": "ServiceAccount", "name": "a", "apiGroup": "b"}),
                "apiGroup: Unsupported value: \"b\": supported values: \"\"",
            ),
        ] {
            let errors = created(&RoleBinding { namespaced: true }, binding("a", subject)).concat();
            assert_eq!(errors.replace("subjects[0].", ""), expected);
        }
        let account = json!({"kind": "ServiceAccount", "name": "A"});
        assert_eq!(created(&RoleBinding { namespaced: true }, binding("a", account)).len(), 1);
    }
}
