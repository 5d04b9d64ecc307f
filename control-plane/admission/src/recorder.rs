//! Collects a request's warnings and audit annotations.
//!
//! The recorder outlives the request's handler, so that a rejection carries the warnings too, and an aborted request is logged with what
//! was known by then.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/warning`, `staging/src/k8s.io/apiserver/pkg/audit/context.go`.

use std::collections::BTreeMap;
use std::time::Duration;

use api_machinery::{EmptyField, ObjectExt};
use parking_lot::Mutex;
use serde_json::Value;

/// The maximum number of warnings that one request collects. A separate limit on the response's headers lets fewer of them reach the
/// client.
const WARNINGS_LIMIT: usize = 1000;
/// The maximum number of audit annotations that one request collects.
const ANNOTATIONS_LIMIT: usize = 1000;

/// The level of detail at which the audit log records a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditLevel {
    #[default]
    Nothing,
    /// The audit log records the request's metadata: who did what.
    Metadata,
    /// The audit log also records the request body.
    Request,
}

/// Collects the warnings and audit annotations of one request. All code that handles the request shares it.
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

    /// Records the empty lists and maps that the request body had and that decoding has dropped from the object.
    pub fn stated_empty(&self, fields: Vec<EmptyField>) {
        self.0.lock().empty = fields;
    }

    pub fn empty_fields(&self) -> Vec<EmptyField> {
        self.0.lock().empty.clone()
    }

    /// Records the metadata that identifies the decoded request body `object`, for the audit log.
    pub fn decoded(&self, object: &Value) {
        let recorded = &mut *self.0.lock();
        if recorded.audited > AuditLevel::Nothing {
            recorded.identity = Self::IDENTITY.map(|field| object.text(&["metadata", field]).to_owned());
        }
    }

    /// Returns the name, uid and resourceVersion ([`Self::IDENTITY`]) in the decoded request body. A missing field is an empty string.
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

    /// Adds time that does not count against the server's latency objectives: time spent in webhooks, or waiting for a flow control seat.
    pub fn add_wait(&self, time: Duration) {
        self.0.lock().waited += time;
    }

    pub fn waited(&self) -> Duration {
        self.0.lock().waited
    }

    /// Clears the warnings, for a request that is retried from the start.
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

    /// Adds an audit annotation if the request is audited at `level` or above. An existing annotation with this key is kept.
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
    fn audit_annotations_are_recorded_only_at_a_sufficient_audit_level_and_never_overwritten() {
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
    fn duplicate_api_warnings_of_one_request_are_reported_once() {
        let recorder = RequestRecorder::default();
        for sentence in ["a", "b", "a"] {
            recorder.warn(sentence);
        }
        assert_eq!(recorder.warnings(), ["a", "b"]);
    }
}
