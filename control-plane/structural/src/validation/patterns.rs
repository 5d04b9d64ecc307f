//! The patterns of one CRD together must be cheap to read and to keep. Each is checked by itself with its schema.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath};
use cel::Regexp;

use super::spec::Spec;

/// The size of all different patterns: 9,000 usual ones, or 600 like `\pL{253}`.
const MAX_SIZE: usize = 2_000_000;
/// Steps that reading all occurrences takes: a few seconds.
const MAX_STEPS: usize = 300_000_000;

/// The error of a CRD whose patterns are too much. It stops at the first pattern beyond a limit.
pub(super) fn check_sum(spec: &Spec<'_>) -> Option<FieldError> {
    let (mut size, mut steps, mut seen) = (0, 0, HashSet::new());
    let mut exceeds = |pattern: &str| {
        steps += Regexp::steps_to_read(pattern);
        if steps <= MAX_STEPS && seen.insert(pattern.to_owned()) {
            size += Regexp::new(pattern).map_or(0, |regexp| regexp.size());
        }
        size > MAX_SIZE || steps > MAX_STEPS
    };
    let mut schemas = spec.schemas();
    let is_too_much = schemas.any(|schema| {
        schema.any(&mut |one| !one.text("pattern").is_empty() && exceeds(one.text("pattern")))
    });
    let detail = "the patterns of all schemas together are too large (try fewer different patterns, or maxLength in place of \
                  counted repetitions)";
    is_too_much.then(|| FieldError::forbidden(&FieldPath::root("spec.versions"), detail))
}
