//! Matches labels against a `LabelSelector`, the structured form of a selector that API objects contain.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/apis/meta/v1/helpers.go`.

use std::collections::BTreeMap;

use component_helpers::Operator;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// The labels of an object (`metadata.labels`).
pub type Labels = BTreeMap<String, String>;

/// Whether every label of `required` is among `labels`, with the same value.
pub fn has_labels(required: &Labels, labels: &Labels) -> bool {
    let mut required = required.iter();
    required.all(|(key, value)| labels.get(key) == Some(value))
}

/// Returns whether a selector matches the labels. `None` matches nothing, and an empty selector matches everything.
pub fn selector_matches(selector: Option<&LabelSelector>, labels: &Labels) -> bool {
    let Some(selector) = selector else {
        return false;
    };
    let required = selector.match_labels.as_ref();
    required.is_none_or(|required| has_labels(required, labels))
        && selector.match_expressions.iter().flatten().all(|r| {
            let label = labels.get(&r.key).map(String::as_str);
            let values = r.values.iter().flatten().map(String::as_str);
            Operator::of_label_selector(&r.operator).is_some_and(|o| o.matches(label, values))
        })
}
