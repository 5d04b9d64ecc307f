//! Summaries of an informer's objects. A summary holds the few fields of an object that some code reads often. It is stored next to the
//! object's JSON, so that reading those fields needs no parsing.

use std::sync::Arc;

use super::store::{AnyArc, Entry};
use super::{BY_OWNER, Informer, ObjectKey, PartialMetadata};
use crate::kind::Kind;
use crate::label_index::Label;

/// A small summary of an object that an informer keeps. It is computed at each change of the object, before any event handler runs. Each
/// kind has one summary type.
pub trait Summary: Send + Sync + 'static {
    type Of: Kind;

    fn new(object: &Self::Of, metadata: Arc<PartialMetadata>) -> Self;
}

/// Read access to the summaries of an informer's objects. A summary holds the few fields of an object that are read often. The lookup
/// methods are the same as those of [`Informer`].
pub struct Summaries<S: Summary>(Informer<S::Of>);

fn summarize<S: Summary>(object: &S::Of, entry: &Entry) -> AnyArc {
    Arc::new(S::new(object, entry.metadata.clone()))
}

impl<S: Summary> Summaries<S> {
    pub fn new(informer: Informer<S::Of>) -> Self {
        informer.0.handlers.write().summarize = Some(summarize::<S>);
        Self(informer)
    }

    /// Returns the underlying informer, for access to the whole objects.
    pub fn informer(&self) -> &Informer<S::Of> {
        &self.0
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<S>> {
        let entry = self.0.store().get(key)?;
        Some(self.of(&entry))
    }

    pub fn by_owner(&self, uid: &str) -> Vec<Arc<S>> {
        self.by_index(BY_OWNER, uid)
    }

    pub fn by_index(&self, index: &str, value: &str) -> Vec<Arc<S>> {
        let entries = self.0.store().by_index(index, value);
        entries.iter().map(|entry| self.of(entry)).collect()
    }

    pub fn select(
        &self,
        namespace: &str,
        required: &[Label<'_>],
        matches: impl Fn(&PartialMetadata) -> bool,
    ) -> Vec<Arc<S>> {
        let entries = self.0.store().select(namespace, required, &matches);
        entries.iter().map(|entry| self.of(entry)).collect()
    }

    fn of(&self, entry: &Entry) -> Arc<S> {
        let compute = || summarize::<S>(&self.0.object(entry), entry);
        let summary = entry.summary.get_or_init(compute).clone();
        summary.downcast().expect("a kind has one type of summary")
    }
}
