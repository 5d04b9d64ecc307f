//! Validates the label selectors of workload specs, and matches them against labels.

use std::collections::BTreeMap;

use api_client::{Label, label_pairs};
use component_helpers::Operator;
use corev1_helpers::selector_matches;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

use crate::error::{Error, Outcome};

/// A label selector that has been validated. `None` matches nothing.
#[derive(Clone, Debug)]
pub(crate) struct Selector(Option<LabelSelector>);

impl Selector {
    /// Validates a label selector. An absent selector matches nothing, and an empty one matches everything.
    pub(crate) fn new(selector: Option<&LabelSelector>) -> Outcome<Self> {
        for requirement in selector.iter().filter_map(|s| s.match_expressions.as_ref()).flatten() {
            check(requirement)?;
        }
        Ok(Self(selector.cloned()))
    }

    pub(crate) fn of_labels(labels: &BTreeMap<String, String>) -> Self {
        Self(Some(LabelSelector { match_labels: Some(labels.clone()), match_expressions: None }))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_some_and(|s| {
            s.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
                && s.match_expressions.as_ref().is_none_or(Vec::is_empty)
        })
    }

    /// Returns the labels that every selected object must have, or `None` if the selector matches nothing.
    pub(crate) fn required(&self) -> Option<Vec<Label<'_>>> {
        let selector = self.0.as_ref()?;
        let expressions = selector.match_expressions.iter().flatten();
        let equalities = expressions.filter_map(|r| match r.values.as_deref() {
            Some([value]) if r.operator == "In" => Some((r.key.as_str(), value.as_str())),
            _ => None,
        });
        Some(selector.match_labels.iter().flat_map(label_pairs).chain(equalities).collect())
    }

    pub(crate) fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        selector_matches(self.0.as_ref(), labels)
    }
}

fn check(requirement: &LabelSelectorRequirement) -> Outcome {
    let name = &requirement.operator;
    match Operator::of_label_selector(name) {
        Some(_) => Ok(()),
        None => Err(Error::Invalid(format!("\"{name}\" is not a valid label selector operator"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(selector: serde_json::Value, labels: serde_json::Value, expect: bool) {
        let selector: LabelSelector = serde_json::from_value(selector).expect("a selector");
        let labels = serde_json::from_value(labels).expect("labels");
        assert_eq!(Selector::new(Some(&selector)).expect("valid").matches(&labels), expect, "{selector:?} {labels:?}");
    }

    #[test]
    fn selectors_match_as_in_kubernetes() {
        check(json!({}), json!({"a": "b"}), true);
        check(json!({"matchLabels": {"a": "b"}}), json!({"a": "b", "c": "d"}), true);
        check(json!({"matchLabels": {"a": "b"}}), json!({"a": "x"}), false);
        let expression = |op: &str, values: serde_json::Value| json!({"matchExpressions": [{"key": "a", "operator": op, "values": values}]});
        check(expression("In", json!(["b", "c"])), json!({"a": "c"}), true);
        check(expression("In", json!(["b"])), json!({}), false);
        check(expression("NotIn", json!(["b"])), json!({}), true);
        check(expression("NotIn", json!(["b"])), json!({"a": "b"}), false);
        check(expression("Exists", json!(null)), json!({"a": ""}), true);
        check(expression("DoesNotExist", json!(null)), json!({"a": ""}), false);
        assert!(!Selector::new(None).expect("valid").matches(&BTreeMap::new()), "no selector selects nothing");
    }
}
