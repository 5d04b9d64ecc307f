//! Computes the rules of an aggregated ClusterRole, which are the rules of all ClusterRoles that its selectors match. The aggregation
//! controller computes them for every role with an `aggregationRule`, and writes the result.
//!
//! Upstream: `pkg/controller/clusterroleaggregation`.

mod controller;

use std::sync::Arc;

use api_machinery::LabelSelector;
use serde_json::{Map, Value};

use super::PolicyRule;
use super::policy::rules_in;

pub use controller::aggregate_cluster_roles;

/// Returns the rules that the ClusterRole `role` should have, aggregated from the ClusterRoles in `all`. Returns `None` if the role has no
/// aggregation rule, or already has these rules.
pub fn aggregated_rules(role: &Value, all: &[Arc<Value>]) -> Option<Vec<PolicyRule>> {
    let selectors = role["aggregationRule"]["clusterRoleSelectors"].as_array().filter(|s| !s.is_empty())?;
    let mut others: Vec<&Arc<Value>> =
        all.iter().filter(|other| other["metadata"]["name"] != role["metadata"]["name"]).collect();
    others.sort_by(|a, b| a["metadata"]["name"].as_str().cmp(&b["metadata"]["name"].as_str()));
    let sources = selectors.iter().flat_map(|selector| {
        let others = others.iter();
        others.filter(move |other| selects(selector, other["metadata"]["labels"].as_object()))
    });
    let mut rules: Vec<PolicyRule> = Vec::new();
    for rule in sources.flat_map(|source| rules_in(source).to_vec()) {
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    (rules[..] != rules_in(role)[..]).then_some(rules)
}

/// Whether a `LabelSelector` selects these labels. A malformed one selects nothing.
fn selects(selector: &Value, labels: Option<&Map<String, Value>>) -> bool {
    LabelSelector::from_object(Some(selector)).is_ok_and(|selector| selector.matches(&labels))
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;

    use super::*;
    use crate::rbac::bootstrap_objects;

    #[test]
    fn the_admin_role_aggregates_edit_and_view() {
        let mut all: Vec<Arc<Value>> = bootstrap_objects(Features::NEWEST)
            .into_iter()
            .filter(|o| o.resource == "clusterroles")
            .map(|o| Arc::new(o.object))
            .collect();
        for name in ["view", "edit", "admin"] {
            let at = all.iter().position(|o| o["metadata"]["name"] == name).expect(name);
            let rules = aggregated_rules(&all[at], &all).expect("not aggregated yet");
            let mut role = (*all[at]).clone();
            role["rules"] = serde_json::to_value(rules).expect("JSON");
            assert_eq!(aggregated_rules(&role, &all), None, "a fixed point");
            all[at] = Arc::new(role);
        }
        let rules = |name: &str| rules_in(all.iter().find(|o| o["metadata"]["name"] == name).expect(name)).len();
        assert!(rules("view") > 8 && rules("edit") > rules("view") && rules("admin") > rules("edit"));
    }

    #[test]
    fn aggregated_rules_are_deduplicated_and_ordered_by_selector_then_role_name() {
        let source = |name: &str, label: &str, verb: &str| {
            let metadata = json!({"name": name, "labels": {label: "true"}});
            Arc::new(json!({"metadata": metadata, "rules": [{"verbs": [verb]}]}))
        };
        let all = [
            source("d", "first", "list"),
            source("c", "first", "get"),
            source("b", "second", "get"),
            source("a", "second", "watch"),
        ];
        let selectors = ["first", "second"].map(|label| json!({"matchLabels": {label: "true"}}));
        let role = json!({"aggregationRule": {"clusterRoleSelectors": selectors}});
        let rules = aggregated_rules(&role, &all).expect("not aggregated yet");
        let verbs = rules.iter().map(|rule| json!(rule)["verbs"][0].clone());
        assert_eq!(Vec::from_iter(verbs), ["get", "list", "watch"]);
    }
}
