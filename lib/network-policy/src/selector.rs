//! Label selectors in a form that can be compared, hashed and printed.

use std::collections::BTreeMap;
use std::fmt;

use component_helpers::Operator;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// A label selector. The default matches everything. Selectors that differ only in order are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Selector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Requirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl Selector {
    /// Whether `labels` meet every requirement.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|one| {
            let label = labels.get(&one.key).map(String::as_str);
            let values = one.values.iter().map(String::as_str);
            Operator::of_label_selector(&one.operator).is_some_and(|operator| operator.matches(label, values))
        })
    }

    pub(crate) fn entries(&self) -> usize {
        self.0.iter().map(|one| one.values.len().max(1)).sum()
    }

    /// Returns whether the selector has no requirements, and so matches everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&LabelSelector> for Selector {
    fn from(selector: &LabelSelector) -> Self {
        let labels = selector.match_labels.iter().flatten();
        let labels = labels.map(|(key, value)| Requirement {
            key: key.clone(),
            operator: "In".to_owned(),
            values: vec![value.clone()],
        });
        let expressions = selector.match_expressions.iter().flatten().map(|one| {
            let mut values = one.values.clone().unwrap_or_default();
            values.sort();
            Requirement { key: one.key.clone(), operator: one.operator.clone(), values }
        });
        let mut all: Vec<_> = labels.chain(expressions).collect();
        all.sort();
        all.dedup();
        Self(all)
    }
}

/// Formats the selector as `kubectl --selector` accepts it.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, one) in self.0.iter().enumerate() {
            let (comma, key) = (if index == 0 { "" } else { "," }, &one.key);
            match (one.operator.as_str(), one.values.as_slice()) {
                ("In", [value]) => write!(f, "{comma}{key}={value}"),
                ("Exists", _) => write!(f, "{comma}{key}"),
                ("DoesNotExist", _) => write!(f, "{comma}!{key}"),
                (operator, values) => {
                    let operator = operator.to_lowercase();
                    write!(f, "{comma}{key} {operator} ({})", values.join(","))
                }
            }?;
        }
        Ok(())
    }
}
