//! Strategic merge patch: a merge patch that knows from the schema which lists merge by which key.
//!
//! It is here because `kubectl apply`, `edit`, `label`, `set image` and `rollout undo` send it. It follows the
//! published semantics: `$patch`, `$retainKeys`, `$setElementOrder/FIELD`, `$deleteFromPrimitiveList/FIELD`.
//! It knows the schema table only; validation of the result is the caller's.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/strategicpatch`.

mod error;
mod list;
mod order;

use std::cell::Cell;
use std::collections::HashSet;

use serde_json::{Map, Value};

pub use error::{StrategicMergeError, go_value};

use crate::schema::{Field, Schema, Type, TypeId};
use error::{bad_argument, no_field, not_a_struct, unknown_directive};

const DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ELEMENT_ORDER: &str = "$setElementOrder";
const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList";

/// The maximum number of list elements that one patch may process. Without this limit, a patch that repeats an element many times would
/// cause the lists inside that element to be merged once per repetition.
const MAX_MERGED_ELEMENTS: usize = 1_000_000;

type Object = Map<String, Value>;

/// Applies `patch` to `original`, an object of the type `id`, and returns the patched object. The result is not yet decoded, so it still
/// has any unknown fields and wrong types from the patch.
///
/// # Errors
///
/// Returns a [`StrategicMergeError`], for example if the patch is not an object.
pub fn strategic_merge(
    schema: &Schema,
    id: TypeId,
    original: Value,
    patch: Value,
) -> Result<Value, StrategicMergeError> {
    match (original, patch) {
        (Value::Object(original), Value::Object(patch)) => {
            let merger = Merger { schema, elements: Cell::new(0) };
            let merged = merger.map(original, patch, Type::Struct(id))?;
            Ok(Value::Object(merged))
        }
        (Value::Object(_), patch) => Err(bad_argument("map[string]interface {}", &patch)),
        (original, _) => Err(bad_argument("map[string]interface {}", &original)),
    }
}

struct Merger<'s> {
    schema: &'s Schema,
    /// The number of list elements merged so far.
    elements: Cell<usize>,
}

impl<'s> Merger<'s> {
    fn map(&self, mut original: Object, mut patch: Object, scope: Type) -> Result<Object, StrategicMergeError> {
        if let Some(directive) = patch.get(DIRECTIVE) {
            return match directive.as_str() {
                Some("replace") => {
                    patch.shift_remove(DIRECTIVE);
                    Ok(patch)
                }
                Some("delete") => Ok(Object::new()),
                _ => Err(unknown_directive(&directive.clone(), &Value::Object(patch))),
            };
        }
        retain_keys(&mut original, &mut patch)?;
        self.ordered_lists(&mut original, &mut patch, scope)?;
        for (key, value) in patch {
            match key.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
                Some(rest) => {
                    let name = rest.strip_prefix('/').ok_or(StrategicMergeError::PrimitiveList)?;
                    self.delete_from_list(&mut original, name, value, scope)?;
                }
                None => self.merge_field(&mut original, key, value, scope)?,
            }
        }
        Ok(original)
    }

    fn merge_field(
        &self,
        original: &mut Object,
        key: String,
        mut patch: Value,
        scope: Type,
    ) -> Result<(), StrategicMergeError> {
        if patch.is_null() {
            remove(original, &key);
            return Ok(());
        }
        let Some(slot) = original.get_mut(&key) else {
            component_helpers::drop_null_members(&mut patch);
            if remove_directives(&mut patch) {
                original.insert(key, patch);
            }
            return Ok(());
        };
        match (slot, patch) {
            (Value::Object(known), Value::Object(patch)) => {
                let field = self.field(scope, &key)?;
                *known = if field.has_patch_strategy("replace") {
                    patch
                } else {
                    self.map(std::mem::take(known), patch, field.ty)?
                };
            }
            (Value::Array(known), Value::Array(patch)) => {
                let field = self.field(scope, &key)?;
                *known = if field.has_patch_strategy("merge") {
                    self.list(std::mem::take(known), patch, field)?
                } else {
                    patch
                };
            }
            (slot, mut patch) => {
                component_helpers::drop_null_members(&mut patch);
                if remove_directives(&mut patch) {
                    *slot = patch;
                } else {
                    remove(original, &key);
                }
            }
        }
        Ok(())
    }

    fn delete_from_list(
        &self,
        original: &mut Object,
        name: &str,
        patch: Value,
        scope: Type,
    ) -> Result<(), StrategicMergeError> {
        match (original.get_mut(name), patch) {
            (Some(_), Value::Null) => remove(original, name),
            (Some(Value::Array(known)), Value::Array(deleted)) => {
                self.field(scope, name)?;
                let deleted: HashSet<_> = deleted.iter().filter_map(order::key).collect();
                known.retain(|value| order::key(value).is_none_or(|key| !deleted.contains(&key)));
            }
            _ => {}
        }
        Ok(())
    }

    /// Looks up the schema of the field `key` in `scope`, the type that a strategic merge is merging. Fails if `scope` has no such field,
    /// or is a map or any other type that is not a struct.
    fn field(&self, scope: Type, key: &str) -> Result<&'s Field, StrategicMergeError> {
        let Type::Struct(id) = scope else {
            return Err(not_a_struct(scope));
        };
        let definition = self.schema.definition(id);
        definition.field(key).ok_or_else(|| no_field(definition.short_name(), key))
    }
}

/// Removes an entry from a map. The remaining entries keep their order only in maps of ordinary size, because preserving it takes linear
/// time per removal.
fn remove(map: &mut Object, key: &str) {
    const ORDERED_ENTRIES: usize = 1000;
    if map.len() <= ORDERED_ENTRIES {
        map.shift_remove(key);
    } else {
        map.swap_remove(key);
    }
}

/// Clears the fields of `original` that the patch's `$retainKeys` does not name; the patch may set no others.
fn retain_keys(original: &mut Object, patch: &mut Object) -> Result<(), StrategicMergeError> {
    let Some(list) = patch.shift_remove(RETAIN_KEYS) else {
        return Ok(());
    };
    let Value::Array(list) = list else {
        return Err(StrategicMergeError::RetainKeys);
    };
    let names: HashSet<&str> = list.iter().filter_map(Value::as_str).collect();
    let retained = |key: &String| names.contains(key.as_str());
    let directive = |key: &String| key.starts_with(DELETE_FROM_PRIMITIVE_LIST) || key.starts_with(SET_ELEMENT_ORDER);
    if patch.iter().any(|(key, value)| !value.is_null() && !directive(key) && !retained(key)) {
        return Err(StrategicMergeError::RetainKeys);
    }
    original.retain(|key, _| retained(key));
    Ok(())
}

/// Removes from `value` every nested object that has a `$patch` directive. Returns `false` if `value` itself has such a directive, so that
/// the caller must remove it.
fn remove_directives(value: &mut Value) -> bool {
    match value {
        Value::Object(map) => {
            if map.contains_key(DIRECTIVE) {
                return false;
            }
            map.retain(|_, value| remove_directives(value));
        }
        Value::Array(items) => items.retain_mut(remove_directives),
        _ => {}
    }
    true
}

#[cfg(test)]
mod tests;
