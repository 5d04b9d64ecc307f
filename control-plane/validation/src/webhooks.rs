//! Validating and mutating webhook configurations.
//!
//! Upstream: `pkg/apis/admissionregistration/validation`.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, dns_1035_label_errors, dns_subdomain_errors};
use features::{Features, Gate};
use serde_json::{Map, Value};

use super::RestStrategy;
use super::checks::{Errors, invalid_each, label_selector, one_of_if_set, supported};
use super::match_conditions::match_conditions;
use super::values::{each, fill, get_mut};
use super::webhook_client::client_config;
use super::webhook_rules::rule_with_operations;
use crate::expressions::ExpressionCompiler;

/// The versions of AdmissionReview that this server supports.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const NO_SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
const SIDE_EFFECTS: [&str; 4] = ["None", "NoneOnDryRun", "Some", "Unknown"];

/// The token review and access review resources, each as group and resource. Admission policies skip them, because a broken policy would
/// lock everybody out. Admission webhooks skip them only if the feature gate `ExcludeAdmissionWebhookVirtualResources` is on.
const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// Returns whether the resource is a review of tokens or permissions, such as `tokenreviews`. Admission policies always skip these
/// resources. Admission webhooks skip them only if the feature gate `ExcludeAdmissionWebhookVirtualResources` is on.
pub fn is_review(group: &str, resource: &str) -> bool {
    REVIEWS.contains(&(group, resource))
}

/// The REST strategy of validating and mutating webhook configurations.
pub(super) struct Webhooks {
    pub mutating: bool,
    pub features: Features,
}

/// The validation rules that an old webhook configuration is exempt from, because it was created before they existed.
#[derive(Clone, Copy, Default)]
struct Grandfathered {
    side_effects: bool,
    review_versions: bool,
    equal_names: bool,
    selectors: bool,
    conditions: bool,
}

impl RestStrategy for Webhooks {
    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.features.enabled(Gate::ExcludeAdmissionWebhookVirtualResources) {
            return warnings;
        }
        for (i, webhook) in object.list(&["webhooks"]).iter().enumerate() {
            for (j, rule) in webhook.list(&["rules"]).iter().enumerate() {
                let has = |list: &str, name: &str| rule.list(&[list]).iter().any(|item| item == name);
                let named = REVIEWS.iter().filter(|(group, resource)| {
                    has("resources", resource) && (has("apiGroups", group) || has("apiGroups", "*"))
                });
                warnings.extend(named.map(|(group, resource)| {
                    format!(
                        "webhooks[{i}].rules[{j}]: requests for {resource}.{group} are not sent to admission webhooks"
                    )
                }));
            }
        }
        warnings
    }

    fn default(&self, object: &mut Value) {
        for webhook in each(object, "webhooks") {
            fill(webhook, "failurePolicy", "Fail");
            fill(webhook, "matchPolicy", "Equivalent");
            fill(webhook, "namespaceSelector", Map::new());
            fill(webhook, "objectSelector", Map::new());
            fill(webhook, "timeoutSeconds", 10);
            if self.mutating {
                fill(webhook, "reinvocationPolicy", "Never");
            }
            if let Some(service) = get_mut(webhook, &["clientConfig", "service"]) {
                fill(service, "port", 443);
            }
            each(webhook, "rules").for_each(|rule| fill(rule, "scope", "*"));
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        self.validate(object, Grandfathered::default(), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate(object, Grandfathered::by(object, old), errors);
    }
}

impl Grandfathered {
    fn by(object: &Value, old: &Value) -> Self {
        let conditions = |configuration: &Value| -> Vec<Value> {
            let webhooks = configuration.list(&["webhooks"]).iter();
            let conditions = webhooks.map(|w| w.list(&["matchConditions"]).into());
            conditions.collect()
        };
        let webhooks = old.list(&["webhooks"]);
        let mut names = HashSet::new();
        Self {
            side_effects: webhooks.iter().any(|w| !NO_SIDE_EFFECTS.contains(&w.text(&["sideEffects"]))),
            review_versions: webhooks.iter().any(|w| {
                let versions = w.list(&["admissionReviewVersions"]);
                !versions.is_empty() && !versions.iter().any(is_known_version)
            }),
            equal_names: webhooks.iter().any(|w| !names.insert(w.text(&["name"]))),
            selectors: webhooks.iter().any(|w| {
                let mut errors = Errors::new();
                selectors(w, &FieldPath::root("webhooks"), &mut errors);
                !errors.is_empty()
            }),
            conditions: conditions(object) == conditions(old),
        }
    }
}

impl Webhooks {
    fn validate(&self, object: &Value, kept: Grandfathered, errors: &mut Errors) {
        let all = FieldPath::root("webhooks");
        let mut names = HashSet::new();
        for (i, webhook) in object.list(&["webhooks"]).iter().enumerate() {
            let path = all.index(i);
            self.webhook(webhook, kept, &path, errors);
            review_versions(webhook, kept, &path, errors);
            let name = webhook.text(&["name"]);
            if !kept.equal_names && !name.is_empty() && !names.insert(name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
        }
    }

    fn webhook(&self, webhook: &Value, kept: Grandfathered, path: &FieldPath<'_>, errors: &mut Errors) {
        full_name(webhook.text(&["name"]), &path.child("name"), errors);
        let rules = path.child("rules");
        for (i, rule) in webhook.list(&["rules"]).iter().enumerate() {
            rule_with_operations(rule, &rules.index(i), errors);
        }
        one_of_if_set(webhook, "failurePolicy", &["Fail", "Ignore"], path, errors);
        one_of_if_set(webhook, "matchPolicy", &["Equivalent", "Exact"], path, errors);
        side_effects(webhook, kept, path, errors);
        if let Some(seconds) = webhook.number(&["timeoutSeconds"])
            && !(1..=30).contains(&seconds)
        {
            let why = "the timeout value must be between 1 and 30 seconds";
            errors.push(FieldError::invalid(&path.child("timeoutSeconds"), seconds, why));
        }
        if !kept.selectors {
            selectors(webhook, path, errors);
        }
        if self.mutating {
            let policies = ["IfNeeded", "Never"];
            one_of_if_set(webhook, "reinvocationPolicy", &policies, path, errors);
        }
        client_config(&webhook["clientConfig"], &path.child("clientConfig"), errors);
        if !kept.conditions {
            let conditions = webhook.list(&["matchConditions"]);
            let expressions = ExpressionCompiler::of_webhook(self.features);
            let path = path.child("matchConditions");
            match_conditions(conditions, &expressions, &path, errors);
        }
    }
}

fn is_known_version(version: &Value) -> bool {
    version.as_str().is_some_and(|v| REVIEW_VERSIONS.contains(&v))
}

fn full_name(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let messages = dns_subdomain_errors(name);
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !messages.is_empty() {
        errors.push(FieldError::invalid(path, name, messages.join(",")));
    } else if name.split('.').count() < 3 {
        let why = "should be a domain with at least three segments separated by dots";
        errors.push(FieldError::invalid(path, name, why));
    }
}

fn side_effects(webhook: &Value, kept: Grandfathered, path: &FieldPath<'_>, errors: &mut Errors) {
    let allowed: &[&str] = if kept.side_effects { &SIDE_EFFECTS } else { &NO_SIDE_EFFECTS };
    let path = path.child("sideEffects");
    match webhook.field(&["sideEffects"]).and_then(Value::as_str) {
        None => {
            let why = format!("must specify one of {}", allowed.join(", "));
            errors.push(FieldError::required(&path, why));
        }
        Some(class) => supported(class, allowed, &path, errors),
    }
}

fn selectors(webhook: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = webhook.field(&[field]) {
            label_selector(selector, &path.child(field), errors);
        }
    }
}

fn review_versions(webhook: &Value, kept: Grandfathered, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("admissionReviewVersions");
    let versions = webhook.list(&["admissionReviewVersions"]);
    let known = REVIEW_VERSIONS.join(", ");
    if versions.is_empty() {
        let why = format!("must specify one of {known}");
        errors.push(FieldError::required(&path, why));
        return;
    }
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        if seen.insert(version) {
            invalid_each(&path.index(i), version, dns_1035_label_errors(version), errors)
        } else {
            errors.push(FieldError::invalid(&path.index(i), version, "duplicate version"))
        }
    }
    if !kept.review_versions && !versions.iter().any(is_known_version) {
        let why = format!("must include at least one of {known}");
        errors.push(FieldError::invalid(&path, versions, why));
    }
}

#[cfg(test)]
mod tests;
