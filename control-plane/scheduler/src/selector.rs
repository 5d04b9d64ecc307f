//! Parsed label selectors that can be compared and hashed, so that equal selectors of many pods are recognized as one.

use component_helpers::Operator;
use corev1_helpers::Labels;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// A parsed label selector. The default selects nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selector(Option<Vec<Requirement>>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Requirement {
    key: String,
    /// The operator, or `None` for an unknown operator, which matches nothing.
    operator: Option<Operator>,
    values: Vec<String>,
}

impl Requirement {
    fn equal(key: &str, value: &str) -> Self {
        Self { key: key.to_owned(), operator: Some(Operator::In), values: vec![value.to_owned()] }
    }
}

impl Selector {
    /// Converts a `LabelSelector`. `None` selects nothing, and an empty selector selects everything.
    pub fn of(selector: Option<&LabelSelector>) -> Self {
        Self(selector.map(|selector| {
            let labels = selector.match_labels.iter().flatten();
            let labels = labels.map(|(key, value)| Requirement::equal(key, value));
            let expressions = selector.match_expressions.iter().flatten();
            let expressions = expressions.map(|r| Requirement {
                key: r.key.clone(),
                operator: Operator::of_label_selector(&r.operator),
                values: r.values.clone().unwrap_or_default(),
            });
            labels.chain(expressions).collect()
        }))
    }

    /// Selects objects that have all these labels.
    pub fn equal<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        let labels = labels.into_iter();
        Self(Some(labels.map(|(k, v)| Requirement::equal(k, v)).collect()))
    }

    /// Combines two selectors into one that selects only what both select.
    pub fn and(self, other: &Self) -> Self {
        let (Some(mut all), Some(others)) = (self.0, &other.0) else {
            return Self(None);
        };
        let new = others.iter().filter(|r| !all.contains(r)).cloned();
        let new: Vec<_> = new.collect();
        all.extend(new);
        Self(Some(all))
    }

    pub fn selects_everything(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn matches(&self, labels: &Labels) -> bool {
        let matches = |r: &Requirement| {
            let actual = labels.get(&r.key).map(String::as_str);
            let values = r.values.iter().map(String::as_str);
            r.operator.is_some_and(|o| o.matches(actual, values))
        };
        self.0.as_ref().is_some_and(|all| all.iter().all(matches))
    }

    /// Returns one label (key and value) that every selected object must have, if there is one.
    pub fn anchor(&self) -> Option<(&str, &str)> {
        self.required().next()
    }

    /// Returns all labels (key and value) that every selected object must have.
    pub fn required(&self) -> impl Iterator<Item = (&str, &str)> {
        let one = |r: &&Requirement| r.operator == Some(Operator::In) && r.values.len() == 1;
        let equalities = self.0.iter().flatten().filter(one);
        equalities.map(|r| (r.key.as_str(), r.values[0].as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn scheduler_label_selectors_match_only_the_labels_that_satisfy_them() {
        let labels = Labels::from([("app".into(), "x".into()), ("tier".into(), "db".into())]);
        let check = |selector: Value, expect: bool| {
            let selector: Option<LabelSelector> = serde_json::from_value(selector).unwrap();
            let selector = Selector::of(selector.as_ref());
            assert_eq!(selector.matches(&labels), expect, "{selector:?}");
            let both = selector.and(&Selector::equal(&labels));
            assert_eq!(both.matches(&labels), expect, "{both:?}");
        };
        check(json!(null), false);
        check(json!({}), true);
        check(json!({"matchLabels": {"app": "x"}}), true);
        check(json!({"matchLabels": {"app": "x", "tier": "web"}}), false);
        let within =
            |operator: &str| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": ["x", "y"]}]});
        check(within("In"), true);
        check(within("NotIn"), false);
        check(json!({"matchExpressions": [{"key": "gone", "operator": "DoesNotExist"}]}), true);
    }
}
