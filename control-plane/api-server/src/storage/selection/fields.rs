//! Compiles a field selector to one rule per field, so that each field is looked up only once, however many terms name it.

use std::collections::BTreeSet;

use api_machinery::{FieldRef, FieldSelector, Kind, Status};

use crate::storage::cache::CachedObject;

/// A field selector compiled to one rule per field. The default selects everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Fields(Vec<Rule>);

/// All requirements of a selector on one field.
#[derive(Clone, Debug)]
struct Rule {
    selected: SelectedField,
    /// The value that a field selector requires the field to equal. If the selector requires several different values, this is the first of
    /// them, and `contradicts` is set.
    equal: Option<String>,
    contradicts: bool,
    /// The values that a field selector excludes for this field with `!=`.
    unequal: BTreeSet<String>,
}

/// A field that a selector names. The variants are ordered so that the cheapest to look up come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SelectedField {
    Name,
    Namespace,
    Field { label: String, paths: Vec<String>, absent: String },
}

impl Fields {
    /// Compiles a field selector for a kind.
    ///
    /// # Errors
    ///
    /// Returns 400 for fields by which the kind cannot be filtered.
    pub fn new(kind: &Kind, selector: &FieldSelector) -> Result<Self, Status> {
        let mut rules: Vec<Rule> = Vec::new();
        for term in selector.terms() {
            let selected = SelectedField::new(kind, &term.label)?;
            let at = match rules.iter().position(|rule| rule.selected == selected) {
                Some(at) => at,
                None => {
                    rules.push(Rule::new(selected));
                    rules.len() - 1
                }
            };
            rules[at].add(term.equal, &term.value);
        }
        rules.sort_by(|a, b| a.selected.cmp(&b.selected));
        Ok(Self(rules))
    }

    pub fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    pub fn match_object(&self, object: &CachedObject) -> bool {
        self.0.iter().all(|rule| rule.matches(object))
    }

    /// Returns the object name that the field selector requires, if it requires one.
    pub fn name(&self) -> Option<&str> {
        self.required(|selected| *selected == SelectedField::Name)
    }

    /// Returns the value that the field selector requires for `spec.nodeName`, if it requires one.
    pub fn node(&self) -> Option<&str> {
        self.required(|p| matches!(p, SelectedField::Field { label, .. } if label == "spec.nodeName"))
    }

    fn required(&self, is: impl Fn(&SelectedField) -> bool) -> Option<&str> {
        let rule = self.0.iter().find(|rule| is(&rule.selected))?;
        rule.equal.as_deref()
    }
}

impl SelectedField {
    fn new(kind: &Kind, label: &str) -> Result<Self, Status> {
        let found = kind.selectable_field(label).map_err(Status::bad_request)?;
        Ok(match found {
            FieldRef::Name => Self::Name,
            FieldRef::Namespace => Self::Namespace,
            FieldRef::Field(field) => Self::Field {
                label: field.label.to_string(),
                paths: field.paths.iter().map(ToString::to_string).collect(),
                absent: field.absent.to_string(),
            },
        })
    }
}

impl Rule {
    fn new(selected: SelectedField) -> Self {
        Self { selected, equal: None, contradicts: false, unequal: BTreeSet::new() }
    }

    fn add(&mut self, equal: bool, value: &str) {
        if !equal {
            self.unequal.insert(value.to_owned());
            return;
        }
        match &self.equal {
            Some(other) => self.contradicts |= other != value,
            None => self.equal = Some(value.to_owned()),
        }
    }

    fn matches(&self, object: &CachedObject) -> bool {
        if self.contradicts {
            return false;
        }
        match &self.selected {
            SelectedField::Name => self.allows(object.name()),
            SelectedField::Namespace => self.allows(object.namespace()),
            SelectedField::Field { paths, absent, .. } => {
                let set = paths.iter().find_map(|path| object.field(path).filter(|value| !value.is_empty()));
                self.allows(set.as_deref().unwrap_or(absent))
            }
        }
    }

    fn allows(&self, value: &str) -> bool {
        self.equal.as_ref().is_none_or(|wanted| wanted == value) && !self.unequal.contains(value)
    }
}
