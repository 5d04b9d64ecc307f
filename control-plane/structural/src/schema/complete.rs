//! Prunes and defaults a custom resource by its schema. It removes unknown fields and the nulls of fields that are neither nullable nor
//! have a default, decodes embedded metadata, and applies defaults.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/pruning`.

use std::sync::Arc;

use api_machinery::{DecodeError, FieldError, FieldPath, Form, Schema as Builtin, StrictError, TypeId, decode};
use serde_json::{Map, Value};

use super::compiled::{Child, Node};
use super::path::{OBJECT, Path};

/// The maximum number of unknown fields that are reported for one object. The limit is needed because an object can have an unknown field
/// every few bytes.
const MAX_REPORTED: usize = 100;

/// The bound below which floats represent every integer exactly.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

/// Returns whether `name` is one of the fields that every resource has, which are never pruned.
fn is_meta(name: &str) -> bool {
    matches!(name, "apiVersion" | "kind" | "metadata")
}

pub(super) fn object_meta() -> TypeId {
    Builtin::newest().named("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").expect("ObjectMeta is a built-in type")
}

/// Prunes the fields that the schema does not know from an object, and returns their paths, sorted.
pub(super) fn prune_object(object: &mut Value, root: &Node, keep_nulls: bool) -> Vec<String> {
    let mut pruner = Pruner { unknown: Some(Vec::new()), keep_nulls };
    if let Value::Object(map) = object {
        pruner.object(map, root, root.flags.preserve, true, &Path::ROOT);
    }
    let mut unknown = pruner.unknown.unwrap_or_default();
    unknown.sort();
    unknown
}

/// Prunes the fields that the schema does not know from a value. Nulls are kept.
pub(super) fn prune(value: &mut Value, node: &Node) {
    let mut pruner = Pruner { unknown: None, keep_nulls: true };
    pruner.value(value, Some(node), false, &Path::ROOT);
}

struct Pruner {
    unknown: Option<Vec<String>>,
    keep_nulls: bool,
}

impl Pruner {
    /// Removes the fields that the schema `node` does not declare from `value`, recursively. If `kept` is set, unknown fields are
    /// preserved, because an enclosing list has `x-kubernetes-preserve-unknown-fields`.
    fn value(&mut self, value: &mut Value, node: Option<&Node>, kept: bool, path: &Path<'_>) {
        match (value, node) {
            (Value::Object(map), Some(node)) => {
                let preserve = kept || node.flags.preserve;
                self.object(map, node, preserve, node.flags.embedded, path);
            }
            (Value::Object(map), None) if !kept => {
                map.keys().for_each(|name| self.record(path, name));
                map.clear();
            }
            (Value::Array(items), node) => {
                let kept = kept || node.is_some_and(|node| node.flags.preserve);
                let below = node.and_then(|node| node.items.as_deref());
                if below.is_none() && kept {
                    return;
                }
                for (index, item) in items.iter_mut().enumerate() {
                    self.value(item, below, kept, &path.index(index));
                }
            }
            _ => {}
        }
    }

    fn object(&mut self, map: &mut Map<String, Value>, node: &Node, preserve: bool, resource: bool, path: &Path<'_>) {
        map.retain(|name, value| {
            if resource && is_meta(name) {
                return true;
            }
            let child = node.child(name);
            if matches!(child, Child::Unknown) {
                if !(preserve || path.is_root() && is_meta(name)) {
                    self.record(path, name);
                }
                return preserve;
            }
            let below = child.node().map(Arc::as_ref);
            if value.is_null() {
                // A null that means nothing. One that stands for a default is replaced later.
                let means = |node: &Node| node.flags.nullable || node.default.is_some();
                return self.keep_nulls || below.is_none_or(means);
            }
            self.value(value, below, false, &path.field(name));
            true
        });
    }

    fn record(&mut self, path: &Path<'_>, name: &str) {
        if let Some(unknown) = &mut self.unknown
            && unknown.len() < MAX_REPORTED
        {
            unknown.push(path.field(name).to_string());
        }
    }
}

/// Replaces whole floating-point numbers in `value` with integers, such as `2.0` with `2`, as Go's JSON encoder does. Clients written in Go
/// expect that form where the schema says `integer`.
pub(super) fn settle_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0);
            if let Some(float) = whole.filter(|float| float.abs() < MAX_EXACT_INTEGER) {
                *number = (float as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(settle_numbers),
        Value::Object(map) => map.values_mut().for_each(settle_numbers),
        _ => {}
    }
}

/// Applies the defaults of the schema `node` to a value, in place.
pub(super) fn fill(value: &mut Value, node: &Node) {
    if !node.flags.defaults {
        return;
    }
    match value {
        Value::Object(map) => {
            for (name, property) in &node.properties {
                let Some(default) = &property.default else {
                    continue;
                };
                match map.get_mut(&**name) {
                    None => {
                        map.insert(name.to_string(), (**default).clone());
                    }
                    Some(value) => replace_null(value, property),
                }
            }
            for (name, value) in map.iter_mut() {
                match node.child(name) {
                    Child::Property(below) => fill(value, below),
                    Child::Entry(below) => {
                        replace_null(value, below);
                        fill(value, below);
                    }
                    Child::Any | Child::Unknown => {}
                }
            }
        }
        Value::Array(items) => {
            let Some(below) = &node.items else {
                return;
            };
            for item in items {
                replace_null(item, below);
                fill(item, below);
            }
        }
        _ => {}
    }
}

fn replace_null(value: &mut Value, node: &Node) {
    if value.is_null()
        && !node.flags.nullable
        && let Some(default) = &node.default
    {
        *value = (**default).clone();
    }
}

/// What to do with malformed metadata.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Malformed {
    Reject,
    /// Drop an object's malformed metadata instead of failing. A stored object may have been written before its metadata was validated.
    Drop,
}

/// Decodes the `metadata` of an object in place, and returns an error for each unknown field in it. `malformed` says whether malformed
/// metadata fails the call or is dropped.
pub(super) fn decode_metadata(
    resource: &mut Map<String, Value>,
    malformed: Malformed,
) -> Result<Vec<StrictError>, DecodeError> {
    let Some(metadata) = resource.get_mut("metadata") else {
        return Ok(Vec::new());
    };
    if metadata.is_null() {
        *metadata = Value::Object(Map::new());
    }
    let whole = match malformed {
        Malformed::Reject => None,
        Malformed::Drop => Some(metadata.clone()),
    };
    match (decode(Builtin::newest(), object_meta(), metadata, Form::Complete), whole) {
        (Ok(unknown), _) => Ok(unknown),
        (Err(error), None) => Err(error),
        (Err(_), Some(whole)) => {
            *metadata = field_by_field(whole);
            Ok(Vec::new())
        }
    }
}

/// Decodes metadata one field at a time, and keeps only the fields that are well-formed.
fn field_by_field(metadata: Value) -> Value {
    let Value::Object(fields) = metadata else {
        return Value::Object(Map::new());
    };
    let mut kept = Map::new();
    for (name, value) in fields {
        let mut one = Value::Object(Map::from_iter([(name, value)]));
        let decoded = decode(Builtin::newest(), object_meta(), &mut one, Form::Complete);
        if let (Ok(_), Value::Object(one)) = (decoded, one) {
            kept.extend(one);
        }
    }
    Value::Object(kept)
}

/// Checks and decodes the `apiVersion`, `kind` and `metadata` of the resources embedded in a value, and adds their unknown fields to
/// `unknown`.
///
/// # Errors
///
/// Returns upstream's error for the first malformed resource, unless `malformed` says to drop it.
pub(super) fn coerce(
    value: &mut Value,
    node: &Node,
    malformed: Malformed,
    path: &FieldPath<'_>,
    unknown: &mut Vec<String>,
) -> Result<(), Box<FieldError>> {
    if !node.flags.embeds {
        return Ok(());
    }
    match value {
        Value::Object(map) => {
            if node.flags.embedded {
                coerce_resource(map, malformed, path, unknown)?;
            }
            for (name, value) in map.iter_mut() {
                match node.child(name) {
                    Child::Property(below) => {
                        coerce(value, below, malformed, &path.child(name), unknown)?;
                    }
                    Child::Entry(below) => {
                        coerce(value, below, malformed, &path.key(name), unknown)?;
                    }
                    Child::Any | Child::Unknown => {}
                }
            }
        }
        Value::Array(items) => {
            if let Some(below) = &node.items {
                for (index, item) in items.iter_mut().enumerate() {
                    coerce(item, below, malformed, &path.index(index), unknown)?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn coerce_resource(
    map: &mut Map<String, Value>,
    malformed: Malformed,
    path: &FieldPath<'_>,
    unknown: &mut Vec<String>,
) -> Result<(), Box<FieldError>> {
    for name in ["apiVersion", "kind"] {
        match map.get(name) {
            None | Some(Value::String(_)) => {}
            Some(_) if malformed == Malformed::Drop => {
                map.shift_remove(name);
            }
            Some(other) => {
                let error = FieldError::invalid(&path.child(name), other, "must be a string");
                return Err(Box::new(error));
            }
        }
    }
    let location = path.child("metadata");
    let before = match malformed {
        Malformed::Reject => map.get("metadata").cloned(),
        Malformed::Drop => None,
    };
    match decode_metadata(map, malformed) {
        Ok(found) => {
            let reported = found.into_iter().filter_map(|error| match error {
                StrictError::Unknown(field) => Some(format!("{location}.{field}")),
                StrictError::Duplicate(_) | StrictError::Yaml(_) => None,
            });
            unknown.extend(reported.take(MAX_REPORTED.saturating_sub(unknown.len())));
            Ok(())
        }
        Err(error) => {
            let mut before = before.unwrap_or_default();
            before.sort_all_objects();
            Err(Box::new(FieldError::invalid(&location, before, error.to_string())))
        }
    }
}

/// Prunes the fields that the schema does not know from an object, and decodes the metadata in it. Returns the pruned fields.
pub(super) fn fit(
    object: &mut Value,
    root: &Node,
    malformed: Malformed,
    keep_nulls: bool,
) -> Result<Vec<StrictError>, DecodeError> {
    let mut found = Vec::new();
    if let Value::Object(map) = object {
        let unknown = decode_metadata(map, malformed)?;
        found.extend(unknown.into_iter().map(|error| match error {
            StrictError::Unknown(field) => StrictError::Unknown(format!("metadata.{field}")),
            duplicate => duplicate,
        }));
    }
    found.extend(prune_object(object, root, keep_nulls).into_iter().map(StrictError::Unknown));
    if root.flags.embeds {
        let mut unknown = Vec::new();
        coerce_below(object, root, malformed, &mut unknown)?;
        unknown.sort();
        found.extend(unknown.into_iter().map(StrictError::Unknown));
    }
    settle_numbers(object);
    Ok(found)
}

/// Decodes the metadata of the resources that are embedded in a custom resource (`x-kubernetes-embedded-resource`). The metadata of the
/// custom resource itself is skipped, because it is already decoded.
fn coerce_below(
    object: &mut Value,
    root: &Node,
    malformed: Malformed,
    unknown: &mut Vec<String>,
) -> Result<(), DecodeError> {
    let Value::Object(map) = object else {
        return Ok(());
    };
    for (name, value) in map.iter_mut() {
        if let Child::Property(below) = root.child(name) {
            coerce(value, below, malformed, &OBJECT.child(name), unknown)
                .map_err(|error| DecodeError::Text(error.to_string()))?;
        }
    }
    Ok(())
}
