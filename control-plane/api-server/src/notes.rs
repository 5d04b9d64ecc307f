//! What a request gathers beside its answer: sentences for the user, and annotations for the audit log.
//!
//! It outlives the request's verb: a refusal carries the warnings too, and a request that is cut off is recorded with what
//! was known by then.

use std::collections::BTreeMap;

use api_machinery::EmptyField;
use parking_lot::Mutex;

/// Warnings that one request collects; fewer are shown.
const WARNINGS_LIMIT: usize = 1000;
/// Annotations that one request collects.
const ANNOTATIONS_LIMIT: usize = 1000;

/// How much of a request the audit log wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audited {
    #[default]
    Nothing,
    /// Who did what.
    Metadata,
    /// Also what was sent.
    Request,
}

/// Shared by all who work on one request.
#[derive(Debug, Default)]
pub struct Notes(Mutex<Noted>);

#[derive(Debug, Default)]
struct Noted {
    warnings: Vec<String>,
    annotations: BTreeMap<String, String>,
    audited: Audited,
    empty: Vec<EmptyField>,
    has_written: bool,
}

impl Notes {
    /// Remembers the empty lists and maps of the body, which its object is without.
    pub(crate) fn stated_empty(&self, fields: Vec<EmptyField>) {
        self.0.lock().empty = fields;
    }

    pub(crate) fn empty_fields(&self) -> Vec<EmptyField> {
        self.0.lock().empty.clone()
    }

    /// Remembers that the request has changed the store.
    pub(crate) fn written(&self) {
        self.0.lock().has_written = true;
    }

    pub(crate) fn has_written(&self) -> bool {
        self.0.lock().has_written
    }

    /// For a request that starts again.
    pub(crate) fn forget_warnings(&self) {
        self.0.lock().warnings.clear();
    }

    /// Adds a sentence for the user, sent as a `Warning` header.
    pub fn warn(&self, sentence: impl Into<String>) {
        let sentence = sentence.into();
        let warnings = &mut self.0.lock().warnings;
        // A write that is tried again would say it again.
        if warnings.len() < WARNINGS_LIMIT && !warnings.contains(&sentence) {
            warnings.push(sentence);
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        self.0.lock().warnings.clone()
    }

    /// Adds an annotation, if the audit log wants `level` of this request. What is there already stays.
    pub fn annotate(&self, level: Audited, key: &str, value: impl FnOnce() -> String) {
        let noted = &mut *self.0.lock();
        let wanted = noted.audited >= level && noted.annotations.len() < ANNOTATIONS_LIMIT;
        if wanted && !noted.annotations.contains_key(key) {
            noted.annotations.insert(key.to_owned(), value());
        }
    }

    pub(crate) fn audit(&self, level: Audited) {
        self.0.lock().audited = level;
    }

    pub(crate) fn annotations(&self) -> BTreeMap<String, String> {
        self.0.lock().annotations.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_gets_what_it_wants() {
        let notes = Notes::default();
        notes.annotate(Audited::Metadata, "early", || "x".into());
        notes.audit(Audited::Metadata);
        notes.annotate(Audited::Metadata, "a", || "1".into());
        notes.annotate(Audited::Metadata, "a", || "2".into());
        notes.annotate(Audited::Request, "b", || "3".into());
        let found: Vec<_> = notes.annotations().into_iter().collect();
        assert_eq!(found, [("a".to_owned(), "1".to_owned())]);
    }

    #[test]
    fn warnings_are_said_once() {
        let notes = Notes::default();
        for sentence in ["a", "b", "a"] {
            notes.warn(sentence);
        }
        assert_eq!(notes.warnings(), ["a", "b"]);
    }
}
