//! A label selector compiled to one rule per key, so that an object's labels are scanned once.

use std::collections::BTreeSet;

use api_machinery::{LabelSelector, Operator, Requirement};

use crate::storage::cache::CachedObject;

/// A label selector compiled to one rule per key. The default selects everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Labels {
    /// The label selector's requirements, combined into one rule for each label key and sorted by key.
    rules: Vec<(String, Rule)>,
    /// The number of labels that an object must have to match this label selector.
    needed: usize,
}

/// All requirements of a selector on one label.
#[derive(Clone, Debug, Default)]
struct Rule {
    needed: bool,
    forbidden: bool,
    /// The values that the label may have, if the selector restricts them.
    allowed: Option<BTreeSet<String>>,
    /// The values that the label must not have.
    denied: BTreeSet<String>,
    /// The exclusive lower bound that a label selector sets for the label's numeric value. The field `below` holds the exclusive upper
    /// bound.
    above: Option<i64>,
    below: Option<i64>,
}

impl Labels {
    pub fn new(selector: &LabelSelector) -> Self {
        let mut rules: Vec<(String, Rule)> = Vec::new();
        // They are sorted by key.
        for requirement in selector.requirements() {
            if rules.last().is_none_or(|(key, _)| key != requirement.key()) {
                rules.push((requirement.key().to_owned(), Rule::default()));
            }
            if let Some((_, rule)) = rules.last_mut() {
                rule.add(requirement);
            }
        }
        let needed = rules.iter().filter(|(_, rule)| rule.needed).count();
        Self { rules, needed }
    }

    pub fn is_everything(&self) -> bool {
        self.rules.is_empty()
    }

    pub fn match_object(&self, object: &CachedObject) -> bool {
        if self.is_everything() {
            return true;
        }
        let mut met = 0;
        for (key, value) in object.labels() {
            let found = self.rules.binary_search_by(|(known, _)| known.as_str().cmp(key));
            let Ok(at) = found else { continue };
            let rule = &self.rules[at].1;
            if !rule.allows(value) {
                return false;
            }
            met += usize::from(rule.needed);
        }
        met == self.needed
    }
}

impl Rule {
    fn add(&mut self, requirement: &Requirement) {
        let values = || requirement.values().iter().cloned();
        let number = || requirement.values().first()?.parse::<i64>().ok();
        match requirement.operator() {
            Operator::In | Operator::Equals | Operator::DoubleEquals => {
                let mut allowed: BTreeSet<String> = values().collect();
                if let Some(before) = self.allowed.take() {
                    allowed.retain(|value| before.contains(value));
                }
                self.allowed = Some(allowed);
                self.needed = true;
            }
            Operator::NotIn | Operator::NotEquals => self.denied.extend(values()),
            Operator::Exists => self.needed = true,
            Operator::DoesNotExist => self.forbidden = true,
            Operator::GreaterThan => {
                self.above = self.above.max(number());
                self.needed = true;
            }
            Operator::LessThan => {
                self.below = [self.below, number()].into_iter().flatten().min();
                self.needed = true;
            }
        }
    }

    /// Returns whether this rule matches an object whose label has the value `value`.
    fn allows(&self, value: &str) -> bool {
        if self.forbidden || self.denied.contains(value) || self.allowed.as_ref().is_some_and(|a| !a.contains(value)) {
            return false;
        }
        if self.above.is_none() && self.below.is_none() {
            return true;
        }
        value.parse::<i64>().is_ok_and(|number| {
            self.above.is_none_or(|above| number > above) && self.below.is_none_or(|below| number < below)
        })
    }
}
