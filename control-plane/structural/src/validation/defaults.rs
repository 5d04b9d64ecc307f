//! Validates the defaults in a CRD's schema, each of which must satisfy that schema.

use api_machinery::{FieldErrors, FieldPath};
use features::Features;

use super::ratchet::Options;
use crate::props::Props;
use crate::schema::Schema;

/// Checks all defaults of a schema that is structural.
pub(super) fn validate(schema: Props<'_>, path: &FieldPath<'_>, options: &Options, errors: &mut FieldErrors) {
    if has_defaults(schema) {
        let compiled = Schema::new(schema);
        compiled.check_defaults(schema, path, options.require_pruned_defaults, options.features, errors);
    }
}

fn has_defaults(schema: Props<'_>) -> bool {
    schema.any(&mut |schema| schema.get("default").is_some())
}

/// Returns whether any `default` in the schema has fields that the schema does not declare, and that pruning would remove.
pub(super) fn has_unpruned(schema: Props<'_>, features: Features) -> bool {
    let mut errors = FieldErrors::new();
    if has_defaults(schema) {
        let compiled = Schema::new(schema);
        compiled.check_defaults(schema, &FieldPath::root(""), true, features, &mut errors);
    }
    errors.iter().any(|error| error.detail == crate::schema::UNKNOWN_FIELDS)
}
