//! Disruption budgets: how many pods of an application may be evicted at once.
//!
//! Upstream: `pkg/registry/policy/poddisruptionbudget`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, as_internal};
use serde_json::{Value, json};

use super::checks::{Errors, label_selector, one_of_if_set};
use super::int_or_percent::IntOrPercent;
use super::values::get_mut;
use super::workload_checks::counts;
use super::{RestStrategy, conditions};

const COUNTS: [&str; 4] = ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];
const EVICTION_POLICIES: [&str; 2] = ["AlwaysAllow", "IfHealthyBudget"];
/// The label selector key that an earlier API version of PodDisruptionBudget used to mean all pods or no pods. A selector that has only
/// this key still selects no pods.
const ALL_OR_NONE: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

pub(super) struct PodDisruptionBudget;

impl RestStrategy for PodDisruptionBudget {
    fn default(&self, object: &mut Value) {
        let Some(selector) = get_mut(object, &["spec", "selector"]) else {
            return;
        };
        let none = json!({"matchExpressions": [{"key": ALL_OR_NONE, "operator": "Exists"}]});
        if *selector == none {
            return;
        }
        let terms = get_mut(selector, &["matchExpressions"]).and_then(Value::as_array_mut);
        if let Some(terms) = terms {
            terms.retain(|term| term.text(&["key"]) != ALL_OR_NONE);
            if terms.is_empty() {
                selector.remove_field(&["matchExpressions"]);
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let status = json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0});
        object.set(&["status"], status);
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        if spec.field(&["minAvailable"]).is_some() && spec.field(&["maxUnavailable"]).is_some() {
            let shown = as_internal("policy.PodDisruptionBudgetSpec", spec);
            let detail = "minAvailable and maxUnavailable cannot be both set";
            errors.push(FieldError::invalid(&path, shown, detail));
        }
        for field in ["minAvailable", "maxUnavailable"] {
            let amount = IntOrPercent::checked(spec, field, &path, errors);
            amount.at_most_all(&path.child(field), errors);
        }
        if let Some(selector) = spec.field(&["selector"]) {
            label_selector(selector, &path.child("selector"), errors);
        }
        let field = "unhealthyPodEvictionPolicy";
        one_of_if_set(spec, field, &EVICTION_POLICIES, &path, errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        let path = FieldPath::root("status.conditions");
        conditions::check(object.list(&["status", "conditions"]), &path, errors);
        counts(object, &COUNTS, errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored};

    fn budget(spec: Value) -> Value {
        json!({"metadata": {"name": "b"}, "spec": spec})
    }

    #[test]
    fn disruption_budgets_with_conflicting_or_invalid_fields_are_rejected() {
        for (spec, expect) in [
            (json!({"maxUnavailable": "30%"}), ""),
            (
                json!({"maxUnavailable": 1, "minAvailable": 1}),
                "spec: Invalid value: {\"MinAvailable\":1,\"Selector\":null,\"MaxUnavailable\":1,\"UnhealthyPodEvictionPolicy\":null}: \
                 minAvailable and maxUnavailable cannot be both set",
            ),
            (
                json!({"minAvailable": "130%"}),
                "spec.minAvailable: Invalid value: \"130%\": must not be greater than 100%",
            ),
            (
                json!({"unhealthyPodEvictionPolicy": ""}),
                "spec.unhealthyPodEvictionPolicy: Unsupported value: \"\": supported values: \"AlwaysAllow\", \"IfHealthyBudget\"",
            ),
        ] {
            let expect: Vec<&str> = [expect].into_iter().filter(|e| !e.is_empty()).collect();
            assert_eq!(created(&PodDisruptionBudget, budget(spec)), expect);
        }
    }

    #[test]
    fn disruption_budget_selector_drops_the_v1beta1_marker_term_unless_it_is_the_only_term() {
        let term = |key: &str| json!({"key": key, "operator": "Exists"});
        let kept = |terms: Value| {
            let object = budget(json!({"selector": {"matchExpressions": terms}}));
            stored(&PodDisruptionBudget, object)["spec"]["selector"].clone()
        };
        let alone = json!([term(ALL_OR_NONE)]);
        assert_eq!(kept(alone.clone()), json!({"matchExpressions": alone}));
        assert_eq!(kept(json!([term(ALL_OR_NONE), term("a")])), json!({"matchExpressions": [term("a")]}));
    }
}
