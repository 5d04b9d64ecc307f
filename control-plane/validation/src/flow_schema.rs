//! Defaulting and validation of FlowSchemas, which assign requests to priority levels.
//!
//! Upstream: `pkg/registry/flowcontrol/flowschema`.

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal, dns_label_errors, dns_subdomain_errors};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::{Errors, invalid_each};
use super::flow_control::{condition_types, fixed_spec};
use super::values::{fill_number, get_mut};

const DEFAULT_PRECEDENCE: i64 = 1000;
const LAST_PRECEDENCE: i64 = 10_000;
const DISTINGUISHERS: [&str; 2] = ["ByNamespace", "ByUser"];
const SUBJECTS: [&str; 3] = ["Group", "ServiceAccount", "User"];
/// The kinds of subject in a FlowSchema's rule, each with the field that names a subject of that kind.
const SUBJECT_FIELDS: [(&str, &str); 3] = [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) struct FlowSchema;

impl RestStrategy for FlowSchema {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill_number(spec, "matchingPrecedence", DEFAULT_PRECEDENCE);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = &object["spec"];
        let path = FieldPath::root("spec");
        precedence(object.name(), spec, &path, errors);
        if let Some(method) = spec.field(&["distinguisherMethod"])
            && !DISTINGUISHERS.contains(&method.text(&["type"]))
        {
            let method = as_internal("flowcontrol.FlowDistinguisherMethod", method);
            let path = path.child("distinguisherMethod.type");
            errors.push(FieldError::not_supported(&path, method, &DISTINGUISHERS));
        }
        let level = path.child("priorityLevelConfiguration.name");
        match spec.text(&["priorityLevelConfiguration", "name"]) {
            "" => errors.push(FieldError::required(&level, "must reference a priority level")),
            name => invalid_each(&level, name, dns_subdomain_errors(name), errors),
        }
        let list = path.child("rules");
        for (i, rule) in spec.list(&["rules"]).iter().enumerate() {
            rule_with_subjects(rule, &list.index(i), errors);
        }
        if let Some(fixed) = mandatory(object.name()) {
            fixed_spec(object, &fixed, "flowcontrol.FlowSchemaSpec", errors);
        }
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        condition_types(object, errors);
    }
}

/// Returns the fixed spec of the mandatory FlowSchema called `name`, or `None` for any other name.
fn mandatory(name: &str) -> Option<Value> {
    let groups = |names: &[&str]| -> Value {
        let subject = |name: &&str| json!({"kind": "Group", "group": {"name": name}});
        names.iter().map(subject).collect()
    };
    let everything = |subjects: Value| {
        json!([{
            "subjects": subjects,
            "resourceRules": [{
                "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true,
            }],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }])
    };
    match name {
        "exempt" => Some(json!({
            "priorityLevelConfiguration": {"name": "exempt"},
            "matchingPrecedence": 1,
            "rules": everything(groups(&["system:masters"])),
        })),
        "catch-all" => Some(json!({
            "priorityLevelConfiguration": {"name": "catch-all"},
            "matchingPrecedence": LAST_PRECEDENCE,
            "distinguisherMethod": {"type": "ByUser"},
            "rules": everything(groups(&["system:unauthenticated", "system:authenticated"])),
        })),
        _ => None,
    }
}

fn precedence(name: &str, spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let precedence = spec.number(&["matchingPrecedence"]).unwrap_or_default();
    let why = match precedence {
        ..=0 => "must be a positive value".to_owned(),
        1 if name != "exempt" => "only the schema named 'exempt' may have matchingPrecedence 1".to_owned(),
        1..=LAST_PRECEDENCE => return,
        _ => format!("must not be greater than {LAST_PRECEDENCE}"),
    };
    let path = path.child("matchingPrecedence");
    errors.push(FieldError::invalid(&path, precedence, why));
}

fn rule_with_subjects(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let subjects = path.child("subjects");
    if rule.list(&["subjects"]).is_empty() {
        let why = "subjects must contain at least one value";
        errors.push(FieldError::required(&subjects, why));
    }
    for (i, subject) in rule.list(&["subjects"]).iter().enumerate() {
        self::subject(subject, &subjects.index(i), errors);
    }
    let (resources, urls) = (rule.list(&["resourceRules"]), rule.list(&["nonResourceRules"]));
    if resources.is_empty() && urls.is_empty() {
        let why = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.push(FieldError::required(path, why));
    }
    let list = path.child("resourceRules");
    for (i, rule) in resources.iter().enumerate() {
        resource_rule(rule, &list.index(i), errors);
    }
    let list = path.child("nonResourceRules");
    for (i, rule) in urls.iter().enumerate() {
        url_rule(rule, &list.index(i), errors);
    }
}

fn subject(subject: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let kind = subject.text(&["kind"]);
    if !SUBJECTS.contains(&kind) {
        errors.push(FieldError::not_supported(&path.child("kind"), kind, &SUBJECTS));
        return;
    }
    // What its own kind asks for comes first.
    type Fields = Vec<(&'static str, &'static str)>;
    let (own, others): (Fields, Fields) = SUBJECT_FIELDS.into_iter().partition(|(of, _)| *of == kind);
    for (other, field) in own.into_iter().chain(others) {
        let path = path.child(field);
        match subject.field(&[field]) {
            None if other == kind => {
                let why = format!("{field} is required when subject kind is '{kind}'");
                errors.push(FieldError::required(&path, why));
            }
            Some(named) if other == kind => subject_name(kind, named, &path, errors),
            Some(_) => {
                let why = format!("{field} is forbidden when subject kind is not '{other}'");
                errors.push(FieldError::forbidden(&path, why));
            }
            None => {}
        }
    }
}

fn subject_name(kind: &str, named: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let location = path.child("name");
    match named.text(&["name"]) {
        "" => errors.push(FieldError::required(&location, "")),
        name if kind == "ServiceAccount" && name != "*" => {
            invalid_each(&location, name, dns_subdomain_errors(name), errors);
        }
        _ => {}
    }
    if kind == "ServiceAccount" {
        let location = path.child("namespace");
        match named.text(&["namespace"]) {
            "" => {
                let why = "must specify namespace for service account";
                errors.push(FieldError::required(&location, why));
            }
            namespace => invalid_each(&location, namespace, dns_label_errors(namespace), errors),
        }
    }
}

fn texts(list: &[Value]) -> impl Iterator<Item = &str> {
    list.iter().map(|text| text.as_str().unwrap_or_default())
}

/// Returns whether a list contains `*`, and reports an error if it also contains anything else.
fn has_wildcard(list: &[Value], what: &str, path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let has = texts(list).any(|text| text == "*");
    if has && list.len() > 1 {
        let why = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(path, list, why));
    }
    has
}

fn verbs(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (verbs, path) = (rule.list(&["verbs"]), path.child("verbs"));
    if verbs.is_empty() {
        let why = "verbs must contain at least one value";
        errors.push(FieldError::required(&path, why));
    } else if !has_wildcard(verbs, "verbs", &path, errors) && !texts(verbs).all(|verb| VERBS.contains(&verb)) {
        errors.push(FieldError::not_supported(&path, verbs, &VERBS));
    }
}

fn resource_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    verbs(rule, path, errors);
    for (field, one, others) in [("apiGroups", "api group", "api groups"), ("resources", "resource", "resources")] {
        let (list, path) = (rule.list(&[field]), path.child(field));
        if list.is_empty() {
            let why = format!("resource rules must supply at least one {one}");
            errors.push(FieldError::required(&path, why));
        }
        has_wildcard(list, others, &path, errors);
    }
    let (list, path) = (rule.list(&["namespaces"]), path.child("namespaces"));
    if list.is_empty() && !rule.flag(&["clusterScope"]) {
        let why = "resource rules that are not cluster scoped must supply at least one namespace";
        errors.push(FieldError::required(&path, why));
    } else if !has_wildcard(list, "namespaces", &path, errors) {
        for (i, namespace) in texts(list).enumerate() {
            let messages = dns_label_errors(namespace)
                .into_iter()
                .map(|message| format!("each member of this list must be '*' or a DNS-1123 label; {message}"));
            invalid_each(&path.index(i), namespace, messages.collect(), errors);
        }
    }
}

fn url_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    verbs(rule, path, errors);
    let (urls, path) = (rule.list(&["nonResourceURLs"]), path.child("nonResourceURLs"));
    if urls.is_empty() {
        let why = "nonResourceURLs must contain at least one value";
        errors.push(FieldError::required(&path, why));
    } else if !has_wildcard(urls, "non-resource URLs", &path, errors) {
        for (i, url) in texts(urls).enumerate() {
            let problem = url_error(url);
            errors.extend(problem.map(|why| FieldError::invalid(&path.index(i), url, why)));
        }
    }
}

/// Returns the error message if a non-resource URL in a FlowSchema is invalid. A valid one may end with `/*`.
fn url_error(url: &str) -> Option<&'static str> {
    match url {
        "" => Some("must not be empty"),
        "/" => None,
        _ if !url.starts_with('/') => Some("must start with slash"),
        _ if url.contains(' ') => Some("must not contain white-space"),
        _ if url.contains("//") => Some("must not contain double slash"),
        _ => {
            let rest = url.strip_suffix("/*").unwrap_or(url);
            let why = "wildcard can only do suffix matching";
            rest.contains('*').then_some(why)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::created;

    fn schema(rule: Value) -> Value {
        let level = json!({"name": "a"});
        json!({"metadata": {"name": "f"}, "spec": {"priorityLevelConfiguration": level, "rules": [rule]}})
    }

    #[test]
    fn flow_schema_subject_must_set_exactly_the_field_that_matches_its_kind() {
        let urls = json!([{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}]);
        for (subject, expected) in [
            (json!({"kind": "User", "user": {"name": "a"}}), ""),
            (
                json!({"kind": "Other"}),
                "kind: Unsupported value: \"Other\": supported values: \"Group\", \"ServiceAccount\", \"User\"",
            ),
            (json!({"kind": "User"}), "user: Required value: user is required when subject kind is 'User'"),
            (
                json!({"kind": "User", "user": {"name": "a"}, "group": {"name": "b"}}),
                "group: Forbidden: group is forbidden when subject kind is not 'Group'",
            ),
            (
                json!({"kind": "ServiceAccount", "serviceAccount": {"name": "*"}}),
                "serviceAccount.namespace: Required value: must specify namespace for service account",
            ),
        ] {
            let rule = json!({"subjects": [subject], "nonResourceRules": urls});
            let errors = created(&FlowSchema, schema(rule)).concat();
            assert_eq!(errors.replace("spec.rules[0].subjects[0].", ""), expected);
        }
    }

    #[test]
    fn flow_schema_rules_are_validated() {
        let subject = json!({"kind": "User", "user": {"name": "a"}});
        for (rules, expected) in [
            (json!({"nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["/a/*"]}]}), ""),
            (json!({}), ": Required value: at least one of resourceRules and nonResourceRules has to be non-empty"),
            (
                json!({"nonResourceRules": [{"verbs": ["*", "get"], "nonResourceURLs": ["/*/a"]}]}),
                ".nonResourceRules[0].verbs: Invalid value: [\"*\",\"get\"]: if '*' is present, must not specify other verbs\
                 .nonResourceRules[0].nonResourceURLs[0]: Invalid value: \"/*/a\": wildcard can only do suffix matching",
            ),
            (
                json!({"resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}),
                ".resourceRules[0].namespaces: Required value: resource rules that are not cluster scoped must supply at \
                 least one namespace",
            ),
        ] {
            let mut rule = rules;
            rule["subjects"] = json!([subject]);
            let errors = created(&FlowSchema, schema(rule)).concat();
            assert_eq!(errors.replace("spec.rules[0]", ""), expected);
        }
    }

    #[test]
    fn mandatory_flow_schemas_cannot_be_changed() {
        let mut object = json!({"metadata": {"name": "catch-all"}, "spec": mandatory("catch-all")});
        assert_eq!(created(&FlowSchema, object.clone()), [""; 0]);
        object["spec"]["matchingPrecedence"] = 9000.into();
        let errors = created(&FlowSchema, object).concat();
        assert!(errors.ends_with("spec of 'catch-all' must equal the fixed value"), "{errors}");
        let first = json!({"metadata": {"name": "mine"}, "spec": mandatory("exempt")});
        let errors = created(&FlowSchema, first).concat();
        assert!(errors.contains("only the schema named 'exempt'"), "{errors}");
    }
}
