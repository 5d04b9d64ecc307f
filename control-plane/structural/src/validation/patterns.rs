//! Limits the total cost of compiling the `pattern` regular expressions of one CRD and of keeping them in memory. The validation of each
//! single pattern is done elsewhere, together with the schema that contains it.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath};
use cel::Regexp;

use super::spec::Spec;

/// The limit on the total compiled size of the distinct `pattern` regular expressions in one CRD. It allows 9,000 typical patterns, or 600
/// as large as `\pL{253}`.
const MAX_SIZE: usize = 2_000_000;
/// The maximum work for parsing all `pattern` regular expressions of a CRD, in the steps that `Regexp::steps_to_read` counts. A pattern
/// that occurs several times is counted each time. This many steps take a few seconds.
const MAX_STEPS: usize = 300_000_000;

/// Returns an error if the regular expressions in the `pattern` fields of a CRD's schemas together exceed the limit on their compiled size
/// or on the cost of parsing them. It stops at the first pattern beyond the limit.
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
    let is_too_much =
        schemas.any(|schema| schema.any(&mut |one| !one.text("pattern").is_empty() && exceeds(one.text("pattern"))));
    let detail = "the patterns of all schemas together are too large (try fewer different patterns, or maxLength in place of \
                  counted repetitions)";
    is_too_much.then(|| FieldError::forbidden(&FieldPath::root("spec.versions"), detail))
}
