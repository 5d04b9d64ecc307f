//! Collects validation failures without duplicates, up to the number that a response reports.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldErrors, FieldPath};
use features::{Features, KubernetesVersion};

use super::path::{EMPTY_PATH, Path};

/// The maximum number of failures kept while a value is validated. A response reports fewer.
const MAX_FAILURES: usize = 2000;

/// The validation failures of one value, with paths relative to the field at which validation began.
#[derive(Debug)]
pub(super) struct Failures<'p> {
    /// The path of the field at which schema validation began, such as `status`. It is empty if the whole object is validated.
    prefix: &'p str,
    /// Whether a value below its minimum size gets an error type of its own, as it does from Kubernetes 1.38 on.
    pub has_types_for_minimums: bool,
    /// The failures found so far, each with the message by which duplicates are detected.
    found: Vec<(String, FieldError)>,
}

impl<'p> Failures<'p> {
    pub(super) fn new(prefix: &'p str, features: Features) -> Self {
        Failures { prefix, has_types_for_minimums: features.since(KubernetesVersion::V1_38), found: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.found.len()
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.found.truncate(length);
    }

    /// Records a schema validation failure at `path`. `make` builds the error from the field's full path and `message`.
    pub(super) fn at(
        &mut self,
        path: &Path<'_>,
        message: String,
        make: impl FnOnce(&FieldPath<'_>, &str) -> FieldError,
    ) {
        if self.found.len() >= MAX_FAILURES {
            return;
        }
        let relative = path.to_string();
        let relative = relative.strip_prefix('.').unwrap_or(&relative);
        let full = match (self.prefix, relative) {
            ("", "") => EMPTY_PATH.to_owned(),
            ("", relative) => relative.to_owned(),
            (prefix, "") => prefix.to_owned(),
            (prefix, relative) => format!("{prefix}.{relative}"),
        };
        let error = make(&FieldPath::root(&full), &message);
        self.found.push((message, error));
    }

    /// Records a failure for the validated value as a whole, because upstream attributes it to none of the value's fields.
    pub(super) fn whole(&mut self, message: String) {
        self.at(&Path::ROOT, message, |field, message| FieldError::invalid(field, "", message));
    }

    pub(super) fn report(self, errors: &mut FieldErrors) {
        let mut stated = HashSet::new();
        let first = self.found.into_iter().filter(|(message, _)| stated.insert(message.clone()));
        errors.extend(first.map(|(_, error)| error));
    }
}
