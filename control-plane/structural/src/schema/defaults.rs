//! Validates the default values in a schema against that schema.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/defaulting`.

use api_machinery::{FieldError, FieldErrors, FieldPath, go_quote};
use features::Features;
use serde_json::Value;

use super::compiled::{Node, Types};
use super::complete::{Malformed, coerce, prune};
use super::{check, default_size, embedded, evaluate};
use crate::props::Props;

/// The error message for a default that has fields which its schema would prune.
pub(crate) const UNKNOWN_FIELDS: &str = "must not have unknown fields";

/// Validates the default values in `schema` and in the schemas of its properties and list items, at any depth. `node` is the compiled form
/// of `schema`. The schemas of map values (`additionalProperties`) are not visited.
pub(super) fn check_defaults(
    schema: Props<'_>,
    node: &Node,
    path: &FieldPath<'_>,
    require_pruned: bool,
    root: bool,
    features: Features,
    errors: &mut FieldErrors,
) {
    if !node.flags.defaults || errors.is_full() {
        return;
    }
    if let Some(default) = schema.get("default") {
        let path = path.child("default");
        let mut found = FieldErrors::new();
        if node.default_size.is_too_large() {
            found.push(FieldError::forbidden(&path, default_size::too_large()));
        }
        if let (true, Value::Object(map)) = (root, default) {
            embedded::check_resource(map, &path, &mut found);
        }
        if found.is_empty() {
            check_unknown_type(default, schema.type_name(), &path, &mut found);
        }
        if found.is_empty() {
            check_default(default, node, &path, require_pruned, features, &mut found);
        }
        errors.extend(found.iter().cloned());
    }
    if let (Some(items), Some(node)) = (schema.schema("items"), &node.items) {
        check_defaults(items, node, &path.child("items"), require_pruned, false, features, errors);
    }
    let properties = path.child("properties");
    for (name, property) in schema.properties() {
        if let Some(node) = node.property(name) {
            let path = properties.key(name);
            check_defaults(property, node, &path, require_pruned, false, features, errors);
        }
    }
}

/// Rejects a default whose schema names a type that does not exist, since no value can have that type.
fn check_unknown_type(default: &Value, expected: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let found = Types::of(default);
    if !expected.is_empty() && Types::parse(expected) == Types::ANY && found != Types::ANY {
        let found = found.name();
        let detail = format!(" in body must be of type {expected}: {}", go_quote(found));
        errors.push(FieldError::type_invalid(path, found, detail));
    }
}

fn check_default(
    default: &Value,
    node: &Node,
    path: &FieldPath<'_>,
    require_pruned: bool,
    features: Features,
    errors: &mut FieldErrors,
) {
    let mut pruned = default.clone();
    prune(&mut pruned, node);
    if require_pruned && pruned != *default {
        errors.push(FieldError::invalid(path, default, UNKNOWN_FIELDS));
    }
    let mut coerced = default.clone();
    if let Err(error) = coerce(&mut coerced, node, Malformed::Reject, path, &mut Vec::new()) {
        errors.push(*error);
        return;
    }
    let mut found = FieldErrors::new();
    embedded::check_embedded(default, node, path, &mut found);
    // Upstream takes any default where an integer or a string belongs.
    let either = node.types == Types::INT_OR_STRING && !default.is_string();
    if found.is_empty() && !either {
        check::check(node, default, None, &path.to_string(), features, &mut found);
    }
    if found.is_empty() {
        evaluate::evaluate_default(node, default, features, path, &mut found);
    }
    errors.extend(found.iter().cloned());
}
