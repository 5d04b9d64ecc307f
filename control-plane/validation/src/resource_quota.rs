//! Validation of ResourceQuotas, which limit the total that the objects of a namespace may request.
//!
//! Upstream: `pkg/registry/core/resourcequota`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};
use serde_json::Value;

use super::RestStrategy;
use super::checks::Errors;
use super::resources::{amount, is_quota_resource, resource_amount, resource_name};

const OF_PODS: [&str; 7] = ["pods", "cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
/// The quota scopes, each with the resources that a quota with that scope can limit.
const SCOPES: [(&str, &[&str]); 7] = [
    ("Terminating", &OF_PODS),
    ("NotTerminating", &OF_PODS),
    ("BestEffort", &["pods"]),
    ("NotBestEffort", &OF_PODS),
    ("PriorityClass", &OF_PODS),
    ("CrossNamespacePodAffinity", &OF_PODS),
    ("VolumeAttributesClass", &["persistentvolumeclaims", "requests.storage"]),
];
/// The ResourceQuota scopes that select objects by the name of their class. All other scopes take no values.
const NAMED: [&str; 2] = ["PriorityClass", "VolumeAttributesClass"];
const CONFLICTING_SCOPES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

pub(super) struct ResourceQuota;

fn validate_spec(spec: &Value, old: &Value, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    amounts(spec, old, "hard", &path, errors);
    scopes(spec, &path.child("scopes"), errors);
    if let Some(selector) = spec.field(&["scopeSelector"]) {
        let path = path.child("scopeSelector.matchExpressions");
        scope_selector(spec, selector, &path, errors);
    }
}

impl RestStrategy for ResourceQuota {
    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        validate_spec(&object["spec"], &Value::Null, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        validate_spec(&object["spec"], old, errors);
        let scopes = |object: &Value| -> HashSet<String> {
            let scopes = object.list(&["spec", "scopes"]).iter();
            scopes.filter_map(|scope| Some(scope.as_str()?.to_owned())).collect()
        };
        if scopes(object) != scopes(old) {
            let shown = object.field(&["spec", "scopes"]).unwrap_or(&Value::Null);
            errors.push(FieldError::immutable(&FieldPath::root("spec.scopes"), shown));
        }
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        let path = FieldPath::root("status");
        amounts(&object["status"], old, "hard", &path, errors);
        amounts(&object["status"], old, "used", &path, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() {
            return Vec::new();
        }
        let hard = |name: &str| Some((name.to_owned(), amount(object.field(&["spec", "hard", name])?)?));
        let resources = ["cpu", "memory", "storage", "ephemeral-storage"].iter();
        let warnings = resources.filter_map(|name| {
            // Processors and memory are requests also without saying so.
            let short = matches!(*name, "cpu" | "memory").then_some(*name);
            let request = hard(&format!("requests.{name}")).or_else(|| hard(short?))?;
            let limit = hard(&format!("limits.{name}"))?;
            let (request_name, request, limit_name, limit) = (request.0, request.1, limit.0, limit.1);
            (request > limit)
                .then(|| format!("ResourceQuota {request_name} ({request}) should be less than {limit_name} ({limit})"))
        });
        warnings.collect()
    }
}

/// Validates the map of resource amounts in `field`. An amount that the `old` quota already has is accepted, so that an invalid amount in
/// an imported quota does not block updates.
fn amounts(part: &Value, old: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child(field);
    for (name, value) in part.map(&[field]).into_iter().flatten() {
        let path = path.key(name);
        resource_name(name, &path, errors);
        if !name.contains('/') && !is_quota_resource(name) {
            let why = "must be a standard resource for quota";
            errors.push(FieldError::invalid(&path, name.as_str(), why));
        }
        let holds = |part| old.field(&[part, field, name]) == Some(value);
        if !holds("spec") && !holds("status") {
            resource_amount(name, value, &path, errors);
        }
    }
}

/// Returns the resources of a quota that `scope` does not allow. An unknown scope gives none.
fn misfits<'s>(spec: &'s Value, scope: &str) -> impl Iterator<Item = &'s String> {
    let allowed = SCOPES.iter().find(|(known, _)| *known == scope);
    let allowed = allowed.map(|(_, resources)| *resources);
    let names = spec.map(&["hard"]).into_iter().flatten().map(|(name, _)| name);
    names.filter(move |name| {
        let fits = allowed.is_none_or(|allowed| allowed.contains(&name.as_str()));
        is_quota_resource(name) && !fits
    })
}

fn is_known(scope: &str) -> bool {
    SCOPES.iter().any(|(known, _)| *known == scope)
}

fn has_contrary(seen: &HashSet<&str>) -> usize {
    let pairs = CONFLICTING_SCOPES.iter();
    pairs.filter(|pair| pair.iter().all(|scope| seen.contains(scope))).count()
}

fn scopes(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let scopes = spec.list(&["scopes"]);
    let mut seen = HashSet::new();
    let problem = |why: &str| FieldError::invalid(path, scopes, why);
    for scope in scopes.iter().map(|scope| scope.as_str().unwrap_or_default()) {
        if errors.is_full() {
            return;
        }
        if !is_known(scope) {
            errors.push(problem("unsupported scope"));
        }
        let misfits = misfits(spec, scope);
        errors.extend(misfits.map(|_| problem("unsupported scope applied to resource")));
        seen.insert(scope);
    }
    errors.extend((0..has_contrary(&seen)).map(|_| problem("conflicting scopes")));
}

fn scope_selector(spec: &Value, selector: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for term in selector.list(&["matchExpressions"]) {
        if errors.is_full() {
            return;
        }
        let scope = term.text(&["scopeName"]);
        if !is_known(scope) {
            let path = path.child("scopeName");
            errors.push(FieldError::invalid(&path, scope, "unsupported scope"));
        }
        errors.extend(misfits(spec, scope).map(|_| {
            let shown = as_internal("*core.ScopeSelector", selector);
            FieldError::invalid(path, shown, "unsupported scope applied to resource")
        }));
        operator(term, is_known(scope) && !NAMED.contains(&scope), path, errors);
        seen.insert(scope);
    }
    for _ in 0..has_contrary(&seen) {
        let scopes = spec.field(&["scopes"]).unwrap_or(&Value::Null);
        errors.push(FieldError::invalid(path, scopes, "conflicting scopes"));
    }
}

/// Validates the operator and values of a scope selector term. `is_nameless` is set for scopes that take no values, such as `Terminating`,
/// which allow only the operator `Exists`.
fn operator(term: &Value, is_nameless: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let (operator, values) = (term.text(&["operator"]), term.list(&["values"]));
    let location = path.child("operator");
    if is_nameless && operator != "Exists" {
        let why = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, \
                   ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
        errors.push(FieldError::invalid(&location, operator, why));
    }
    let path = path.child("values");
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            let why = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
            errors.push(FieldError::required(&path, why));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            errors.push(FieldError::invalid(&path, values, why));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => {
            let why = "not a valid selector operator";
            errors.push(FieldError::invalid(&location, other, why));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::check::{created, updated};

    fn quota(spec: Value) -> Value {
        json!({"metadata": {"name": "q"}, "spec": spec})
    }

    #[test]
    fn resource_quota_validation_errors_match_upstream() {
        let select = |term: Value| json!({"scopeSelector": {"matchExpressions": [term]}});
        for (spec, expected) in [
            (json!({"hard": {"pods": "5", "count/jobs.batch": "1"}, "scopes": ["BestEffort"]}), ""),
            (select(json!({"scopeName": "PriorityClass", "operator": "In", "values": ["a"]})), ""),
            (json!({"hard": {"pods": "500m"}}), "hard[pods]: Invalid value: \"500m\": must be an integer"),
            (
                json!({"hard": {"storage": "1"}}),
                "hard[storage]: Invalid value: \"storage\": must be a standard resource for quota",
            ),
            (
                json!({"hard": {"secrets": "5"}, "scopes": ["BestEffort"]}),
                "scopes: Invalid value: [\"BestEffort\"]: unsupported scope applied to resource",
            ),
            (
                json!({"scopes": ["BestEffort", "NotBestEffort"]}),
                "scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
            ),
            (
                select(json!({"scopeName": "PriorityClass", "operator": "In"})),
                "scopeSelector.matchExpressions.values: Required value: must be at least one value when `operator` is 'In' or \
                 'NotIn' for scope selector",
            ),
        ] {
            let errors = created(&ResourceQuota, quota(spec)).concat();
            assert_eq!(errors.replace("spec.", ""), expected);
        }
    }

    #[test]
    fn quota_scopes_are_immutable_but_may_be_reordered() {
        let old = quota(json!({"scopes": ["Terminating", "BestEffort"]}));
        let same = quota(json!({"scopes": ["BestEffort", "Terminating", "BestEffort"]}));
        assert_eq!(updated(&ResourceQuota, same, &old), [""; 0]);
        let errors = updated(&ResourceQuota, quota(json!({"scopes": ["Terminating"]})), &old);
        assert!(errors.concat().ends_with("field is immutable"), "{errors:?}");
    }

    #[test]
    fn quota_with_requests_above_its_limits_causes_a_warning() {
        let warnings = |hard: Value| ResourceQuota.warnings(&quota(json!({"hard": hard})), None);
        assert_eq!(
            warnings(json!({"cpu": "2", "limits.cpu": "1"})),
            ["ResourceQuota cpu (2) should be less than limits.cpu (1)"]
        );
        assert_eq!(warnings(json!({"requests.cpu": "1", "limits.cpu": "1"})), [""; 0]);
    }
}
