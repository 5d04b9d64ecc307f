//! What a request collects beside its response: warnings and audit annotations.
//!
//! It outlives the request's verb: a rejection carries the warnings too, and a request that is cut off is recorded with what
//! was known by then.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/warning`, `staging/src/k8s.io/apiserver/pkg/audit/context.go`.

use std::collections::BTreeMap;
use std::time::Duration;

use api_machinery::{EmptyField, ObjectExt};
use parking_lot::Mutex;
use serde_json::Value;

/// Warnings that one request collects; fewer are shown.
const WARNINGS_LIMIT: usize = 1000;
/// Annotations that one request collects.
const ANNOTATIONS_LIMIT: usize = 1000;

/// How much of a request the audit log wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditLevel {
    #[default]
    Nothing,
    /// Who did what.
    Metadata,
    /// Also what was sent.
    Request,
}

/// Shared by all who work on one request.
#[derive(Debug, Default)]
pub struct RequestRecorder(Mutex<Recorded>);

#[derive(Debug, Default)]
struct Recorded {
    warnings: Vec<String>,
    annotations: BTreeMap<String, String>,
    audited: AuditLevel,
    empty: Vec<EmptyField>,
    identity: [String; 3],
    has_written: bool,
    waited: Duration,
}

impl RequestRecorder {
    /// The fields of metadata by which the audit log refers to an object.
    pub const IDENTITY: [&str; 3] = ["name", "uid", "resourceVersion"];

    /// Remembers the empty lists and maps of the body, which its object is without.
    pub fn stated_empty(&self, fields: Vec<EmptyField>) {
        self.0.lock().empty = fields;
    }

    pub fn empty_fields(&self) -> Vec<EmptyField> {
        self.0.lock().empty.clone()
    }

    /// Remembers for the audit log which object the decoded body names.
    pub fn decoded(&self, object: &Value) {
        let recorded = &mut *self.0.lock();
        if recorded.audited > AuditLevel::Nothing {
            recorded.identity =
                Self::IDENTITY.map(|field| object.text(&["metadata", field]).to_owned());
        }
    }

    /// The values of [`Self::IDENTITY`] in the decoded body; empty where there are none.
    pub fn identity(&self) -> [String; 3] {
        self.0.lock().identity.clone()
    }

    /// Remembers that the request has changed the store.
    pub fn written(&self) {
        self.0.lock().has_written = true;
    }

    pub fn has_written(&self) -> bool {
        self.0.lock().has_written
    }

    /// Adds time that does not count against the server's latency objectives: that of webhooks, and the wait for a seat.
    pub fn add_wait(&self, time: Duration) {
        self.0.lock().waited += time;
    }

    pub fn waited(&self) -> Duration {
        self.0.lock().waited
    }

    /// For a request that starts again.
    pub fn forget_warnings(&self) {
        self.0.lock().warnings.clear();
    }

    /// Adds a warning, sent as a `Warning` header.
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
    pub fn annotate(&self, level: AuditLevel, key: &str, value: impl FnOnce() -> String) {
        let recorded = &mut *self.0.lock();
        let wanted = recorded.audited >= level && recorded.annotations.len() < ANNOTATIONS_LIMIT;
        if wanted && !recorded.annotations.contains_key(key) {
            recorded.annotations.insert(key.to_owned(), value());
        }
    }

    pub fn audit(&self, level: AuditLevel) {
        self.0.lock().audited = level;
    }

    pub fn annotations(&self) -> BTreeMap<String, String> {
        self.0.lock().annotations.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_gets_what_it_wants() {
        let recorder = RequestRecorder::default();
        recorder.annotate(AuditLevel::Metadata, "early", || "x".into());
        recorder.audit(AuditLevel::Metadata);
        recorder.annotate(AuditLevel::Metadata, "a", || "1".into());
        recorder.annotate(AuditLevel::Metadata, "a", || "2".into());
        recorder.annotate(AuditLevel::Request, "b", || "3".into());
        let found: Vec<_> = recorder.annotations().into_iter().collect();
        assert_eq!(found, [("a".to_owned(), "1".to_owned())]);
    }

    #[test]
    fn warnings_are_said_once() {
        let recorder = RequestRecorder::default();
        for sentence in ["a", "b", "a"] {
            recorder.warn(sentence);
        }
        assert_eq!(recorder.warnings(), ["a", "b"]);
    }
}
