//! Computes by how much a schema's defaults would increase the size of a value, before they are applied.
//!
//! The increase can be very large, because defaults are applied to every item of a list, including the items of a list that is itself a
//! default. An object with its defaults applied must not exceed the maximum size of a request.

use std::ops::AddAssign;

use api_machinery::MAX_VALUES;
use serde_json::Value;

use super::compiled::{Child, Node};

/// The maximum size of a request's body, in bytes.
const MAX_BYTES: usize = 3 << 20;
/// The number of bytes that a schema's defaults may add to an object without the object's total size being checked against the size limit.
const UNMEASURED_BYTES: usize = 4 << 10;

/// Returns the error message for a value that its defaults would make too large.
pub(super) fn too_large() -> String {
    format!("with the defaults of its schema it would have more than {MAX_BYTES} bytes or {MAX_VALUES} values")
}

/// The size of a value when it is written as JSON: the number of JSON values in it, and its length in bytes. The extra bytes of escape
/// sequences are not counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    values: usize,
    bytes: usize,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.values = self.values.saturating_add(other.values);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl Size {
    fn of(value: &Value) -> Size {
        let bytes = match value {
            Value::String(text) => text.len() + 3,
            _ => 2,
        };
        let mut size = Size { values: 1, bytes };
        match value {
            Value::Array(items) => items.iter().for_each(|item| size += Size::of(item)),
            Value::Object(map) => map.iter().for_each(|(name, value)| {
                size += Size::of_name(name);
                size += Size::of(value);
            }),
            _ => {}
        }
        size
    }

    fn of_name(name: &str) -> Size {
        Size { values: 0, bytes: name.len() + 3 }
    }

    /// Computes the size that `value` would have with the defaults of the schema `node` applied. Counting stops at the size limit, so a
    /// larger result is not exact.
    pub(super) fn filled(value: &Value, node: &Node) -> Size {
        let mut size = Size::of(value);
        size.add_defaults(value, node);
        size
    }

    pub(super) fn is_too_large(self) -> bool {
        self.values > MAX_VALUES || self.bytes > MAX_BYTES
    }

    /// Adds to this total the size of the schema defaults that `complete::fill` would apply to `value`.
    fn add_defaults(&mut self, value: &Value, node: &Node) {
        if !node.flags.defaults || self.is_too_large() {
            return;
        }
        match value {
            Value::Object(map) => {
                for (name, property) in &node.properties {
                    if property.default.is_some() && !map.contains_key(&**name) {
                        *self += Size::of_name(name);
                        *self += property.default_size;
                    }
                }
                for (name, value) in map {
                    if let Child::Property(below) | Child::Entry(below) = node.child(name) {
                        self.add_defaults(value, below);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(below) = &node.items {
                    items.iter().for_each(|item| self.add_defaults(item, below));
                }
            }
            Value::Null if !node.flags.nullable => *self += node.default_size,
            _ => {}
        }
    }
}

/// Returns whether an object stays within the size limit once the schema's defaults are applied to it.
pub(super) fn defaults_fit(object: &Value, root: &Node) -> bool {
    let mut size = Size::default();
    size.add_defaults(object, root);
    if size.bytes <= UNMEASURED_BYTES {
        return true;
    }
    size += Size::of(object);
    !size.is_too_large()
}
