//! The selectors of a request, bound to a kind and made cheap to match against cached bytes: what an object costs grows
//! with its own labels and with the fields that are asked for, and not with the number of terms.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/selection_predicate.go`.

mod fields;
mod labels;

use api_machinery::{FieldSelector, Kind, LabelLookup, LabelSelector, Status};

use crate::storage::cache::CachedObject;
use fields::Fields;
use labels::Labels;

/// Terms that a selector may have. Those that people and programs write have a few; what names many objects names them as
/// the values of one term.
const TERMS_LIMIT: usize = 1000;

impl LabelLookup for CachedObject {
    fn label(&self, key: &str) -> Option<&str> {
        CachedObject::label(self, key)
    }
}

/// Both selectors of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    labels: Labels,
    fields: Fields,
}

impl Selection {
    /// Selects every object.
    pub fn everything() -> Self {
        Self::default()
    }

    /// # Errors
    /// 400 for what cannot be understood or is too much, or for fields that the kind cannot be filtered by.
    pub fn new(kind: &Kind, labels: &str, fields: &str) -> Result<Self, Status> {
        let labels = match labels {
            "" => Labels::default(),
            text => {
                let parsed = LabelSelector::parse(text).map_err(|e| Status::bad_request(e.0))?;
                check_terms("labelSelector", parsed.requirements().len())?;
                Labels::new(&parsed)
            }
        };
        let parsed = FieldSelector::parse(fields).map_err(|e| Status::bad_request(e.0))?;
        check_terms("fieldSelector", parsed.terms().len())?;
        let fields = Fields::new(kind, &parsed)?;
        Ok(Self { labels, fields })
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    pub fn matches(&self, object: &CachedObject) -> bool {
        self.fields.match_object(object) && self.labels.match_object(object)
    }

    /// The one name that objects must have, if the selection says so.
    pub fn name(&self) -> Option<&str> {
        self.fields.name()
    }

    /// The one node that pods must be bound to, if the selection says so.
    pub fn node(&self) -> Option<&str> {
        self.fields.node().filter(|node| !node.is_empty())
    }
}

fn check_terms(parameter: &str, terms: usize) -> Result<(), Status> {
    if terms <= TERMS_LIMIT {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "{parameter} has {terms} terms, the limit is {TERMS_LIMIT}: write values of the same key as one term, KEY in (A, B)"
    )))
}

#[cfg(test)]
mod tests;
