//! The selectors of a request, bound to a kind and compiled for cheap matching against cached bytes. The cost per object grows with its own
//! labels and with the selected fields, not with the number of terms.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/selection_predicate.go`.

mod fields;
mod labels;

use api_machinery::{FieldSelector, Kind, LabelLookup, LabelSelector, Status};
use cel::ShardSelector;

use crate::storage::cache::CachedObject;
use fields::Fields;
use labels::Labels;

/// The maximum number of terms in a selector. Real selectors have only a few, and those that name many objects list them as the values of
/// one term.
const TERMS_LIMIT: usize = 1000;

impl LabelLookup for CachedObject {
    fn label(&self, key: &str) -> Option<&str> {
        CachedObject::label(self, key)
    }
}

/// The label selector, the field selector and the shard selector of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    labels: Labels,
    fields: Fields,
    shard: Option<ShardSelector>,
}

impl Selection {
    /// Selects every object.
    pub fn everything() -> Self {
        Self::default()
    }

    /// Parses and compiles a request's label and field selectors.
    ///
    /// # Errors
    ///
    /// Returns 400 for a selector that is malformed or too large, or for fields by which the kind cannot be filtered.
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
        Ok(Self { labels, fields, shard: None })
    }

    /// Narrows the selection to the objects of one shard.
    ///
    /// # Errors
    ///
    /// Returns 400 for a selector that is malformed or too large.
    pub fn in_shard(self, selector: &str) -> Result<Self, Status> {
        let shard = selector.parse::<ShardSelector>().map_err(|error| Status::bad_request(error.to_string()))?;
        if shard.terms() > TERMS_LIMIT {
            let why = format!("shardSelector has {} ranges, the limit is {TERMS_LIMIT}: merge them", shard.terms());
            return Err(Status::bad_request(why));
        }
        Ok(Self { shard: Some(shard), ..self })
    }

    pub fn shard(&self) -> Option<&ShardSelector> {
        self.shard.as_ref()
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything() && self.shard.is_none()
    }

    pub fn matches(&self, object: &CachedObject) -> bool {
        let has_object = |shard: &ShardSelector| shard.contains(&object.field(shard.field()).unwrap_or_default());
        self.fields.match_object(object)
            && self.labels.match_object(object)
            && self.shard.as_ref().is_none_or(has_object)
    }

    /// Returns the name that objects must have, if the field selector requires one.
    pub fn name(&self) -> Option<&str> {
        self.fields.name()
    }

    /// Returns the node to which pods must be bound, if the field selector requires one.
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
