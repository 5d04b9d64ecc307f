//! Converts an access query to a SubjectAccessReview, for webhooks and their match conditions.

use api_machinery::{FieldSelector, LabelSelector, Operator};
use serde_json::{Value, json};

use super::AccessQuery;
use crate::UserInfo;

/// Builds the SubjectAccessReview spec as match conditions see it, with its empty fields included.
pub(super) fn spec(user: &UserInfo, query: &AccessQuery<'_>) -> Value {
    let mut spec = json!({"user": user.name, "groups": user.groups, "extra": user.extra, "uid": user.uid});
    if !query.is_resource {
        spec["nonResourceAttributes"] = json!({"path": query.path, "verb": query.verb});
        return spec;
    }
    spec["resourceAttributes"] = json!({
        "namespace": query.namespace, "verb": query.verb, "group": query.group, "version": query.version,
        "resource": query.resource, "subresource": query.subresource, "name": query.name,
    });
    let selectors = [("fieldSelector", fields(query.field_selector)), ("labelSelector", labels(query.label_selector))];
    for (name, requirements) in selectors.into_iter().filter(|(_, all)| !all.is_empty()) {
        spec["resourceAttributes"][name] = json!({"requirements": requirements});
    }
    spec
}

/// Wraps `spec` in a SubjectAccessReview of the API version `version`, to be sent to an authorization webhook.
pub(super) fn request(mut spec: Value, version: &str) -> Value {
    if version == "v1beta1" {
        spec["group"] = spec["groups"].take();
    }
    omit_empty(&mut spec);
    json!({
        "kind": "SubjectAccessReview", "apiVersion": format!("authorization.k8s.io/{version}"), "metadata": {},
        "spec": spec, "status": {"allowed": false},
    })
}

fn omit_empty(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| ![Value::Null, json!(""), json!([]), json!({})].contains(field));
            fields.values_mut().for_each(omit_empty);
        }
        Value::Array(items) => items.iter_mut().for_each(omit_empty),
        _ => {}
    }
}

/// Converts a label selector to the selector requirements of a SubjectAccessReview. Terms that cannot be parsed, or that a review cannot
/// express, are omitted. The review then asks for more access than the request needs.
fn labels(text: &str) -> Vec<Value> {
    let selector = LabelSelector::parse(text);
    let requirements = selector.iter().flat_map(LabelSelector::requirements).filter_map(|one| {
        let operator = match one.operator() {
            Operator::In | Operator::Equals | Operator::DoubleEquals => "In",
            Operator::NotIn | Operator::NotEquals => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({"key": one.key(), "operator": operator, "values": one.values()}))
    });
    requirements.collect()
}

fn fields(text: &str) -> Vec<Value> {
    let selector = FieldSelector::parse(text);
    let requirements = selector.iter().flat_map(FieldSelector::terms).map(|term| {
        let operator = if term.equal { "In" } else { "NotIn" };
        json!({"key": term.label, "operator": operator, "values": [term.value]})
    });
    requirements.collect()
}
