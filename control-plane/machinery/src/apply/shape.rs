//! Describes how the value at a location in an object is merged according to its schema, in the terms of upstream's structured-merge-diff.
//!
//! Upstream: `vendor/sigs.k8s.io/structured-merge-diff/v6/schema`.

use serde_json::Value;

use super::path::{PathElement, Scalar};
use crate::schema::{DefinitionForm, Field, ListId, ListType, MapType, Schema, Type, TypeId};

/// The schema type of a value within an API object, such as a field or a list item. Server-side apply learns everything that it needs about
/// a schema through this trait.
pub trait TypeRef: Copy {
    /// Returns how values of this type are structured for merging. `value` is consulted only where the type does not determine the
    /// structure, as for a free-form field.
    fn shape(self, value: &Value) -> Shape;

    /// Returns whether this type is a struct with a field called `name`.
    fn declares(self, name: &str) -> bool;

    /// Returns whether a map of this type may have keys that its schema does not declare.
    fn is_open(self) -> bool;

    /// Returns the type of the field or map entry called `name`.
    fn entry(self, name: &str) -> Self;

    /// Returns the type of this list's items.
    fn item(self) -> Self;

    /// Returns the name of this scalar type for messages, which is empty if any scalar is allowed. Returns `None` if the type is not a
    /// scalar.
    fn scalar(self) -> Option<&'static str>;

    /// Returns the path element that identifies an item of this associative list.
    ///
    /// # Errors
    ///
    /// Fails if the item has no valid key.
    fn element(self, item: &Value) -> Result<PathElement, String>;

    fn child(self, element: &PathElement) -> Self {
        match element {
            PathElement::Field(name) => self.entry(name),
            _ => self.item(),
        }
    }
}

/// How server-side apply merges the value at one position in an object: as a scalar, as a list or as a map. It depends on both the schema
/// and the actual value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Scalar,
    List { atomic: bool },
    Map { atomic: bool },
}

impl Shape {
    /// Deduces the shape of an untyped value: maps merge entry by entry, and lists are atomic.
    pub fn deduce(value: &Value) -> Shape {
        match value {
            Value::Array(_) => Shape::List { atomic: true },
            Value::Object(_) => Shape::Map { atomic: false },
            _ => Shape::Scalar,
        }
    }
}

/// Returns the shape of `value` where it is compared or merged with `other`. An absent or null value takes the shape of the other one.
pub(super) fn shape_beside(node: impl TypeRef, value: Option<&Value>, other: Option<&Value>) -> Shape {
    node.shape(value.filter(|value| !value.is_null()).or(other).unwrap_or(&Value::Null))
}

/// A position within an object, with the schema type that server-side apply uses for the value at that position. The type is either one of
/// the built-in schema or unknown.
#[derive(Clone, Copy)]
pub struct Node {
    schema: &'static Schema,
    ty: Option<Type>,
    map_type: Option<MapType>,
    /// The merge behavior of a list that declares no list type. It is `None` unless the list's patch strategy makes it associative. The
    /// inner value is the merge key, if there is one.
    merge_key: Option<Option<&'static str>>,
}

impl Node {
    /// Returns the `Node` for the top level of an object whose built-in schema type is `id`.
    pub fn new(schema: &'static Schema, id: TypeId) -> Node {
        Node::of(schema, Some(Type::Struct(id)))
    }

    fn of(schema: &'static Schema, ty: Option<Type>) -> Node {
        Node { schema, ty, map_type: None, merge_key: None }
    }

    fn field(self, field: &'static Field) -> Node {
        Node {
            map_type: field.map_type,
            merge_key: field.has_patch_strategy("merge").then_some(field.patch_merge_key),
            ..Node::of(self.schema, Some(field.ty))
        }
    }

    fn keyed(self, id: ListId, keys: &[&str], item: &Value) -> Result<PathElement, String> {
        let definition = match self.schema.list(id).item {
            Type::Struct(id) => Some(self.schema.definition(id)),
            _ => None,
        };
        let default = |key: &str| definition?.field(key)?.known_default();
        keyed_element(keys.iter().copied(), default, item)
    }
}

impl TypeRef for Node {
    fn shape(self, value: &Value) -> Shape {
        match self.ty {
            Some(Type::Struct(id)) => {
                let definition = self.schema.definition(id);
                match definition.form {
                    DefinitionForm::Struct => {
                        let map_type = self.map_type.or(definition.map_type);
                        Shape::Map { atomic: map_type == Some(MapType::Atomic) }
                    }
                    _ => Shape::deduce(value),
                }
            }
            Some(Type::Map(_)) => Shape::Map { atomic: self.map_type == Some(MapType::Atomic) },
            Some(Type::List(id)) => Shape::List {
                atomic: match self.schema.list(id).list_type {
                    Some(list_type) => list_type == ListType::Atomic,
                    None => self.merge_key.is_none(),
                },
            },
            Some(_) => Shape::Scalar,
            None => Shape::deduce(value),
        }
    }

    fn declares(self, name: &str) -> bool {
        matches!(self.ty, Some(Type::Struct(id)) if self.schema.definition(id).field(name).is_some())
    }

    fn is_open(self) -> bool {
        match self.ty {
            Some(Type::Struct(id)) => self.schema.definition(id).form != DefinitionForm::Struct,
            _ => true,
        }
    }

    fn entry(self, name: &str) -> Node {
        match self.ty {
            Some(Type::Struct(id)) => match self.schema.definition(id).field(name) {
                Some(field) => self.field(field),
                None => Node::of(self.schema, None),
            },
            Some(Type::Map(id)) => Node::of(self.schema, Some(self.schema.map(id).value)),
            _ => Node::of(self.schema, None),
        }
    }

    fn item(self) -> Node {
        let item = match self.ty {
            Some(Type::List(id)) => Some(self.schema.list(id).item),
            _ => None,
        };
        Node::of(self.schema, item)
    }

    fn scalar(self) -> Option<&'static str> {
        match self.ty? {
            Type::Int32 | Type::Int64 | Type::Double => Some("numeric"),
            Type::Bool => Some("boolean"),
            Type::String | Type::Bytes | Type::Time | Type::MicroTime => Some("string"),
            Type::Quantity | Type::IntOrString => Some(""),
            _ => None,
        }
    }

    fn element(self, item: &Value) -> Result<PathElement, String> {
        let Some(Type::List(id)) = self.ty else {
            return Err("invalid indexing of non-associative list".to_owned());
        };
        let list = self.schema.list(id);
        match (list.keys.is_empty(), self.merge_key.flatten()) {
            (false, _) => self.keyed(id, &list.keys, item),
            (true, Some(key)) if list.list_type.is_none() => self.keyed(id, &[key], item),
            _ => set_element(item),
        }
    }
}

/// Returns the path element that identifies an item of a list with keys. `default` supplies a key that the item lacks.
///
/// # Errors
///
/// Fails if the item is not a map, or has none of the keys.
pub fn keyed_element<'k>(
    keys: impl Iterator<Item = &'k str> + Clone,
    default: impl Fn(&str) -> Option<Value>,
    item: &Value,
) -> Result<PathElement, String> {
    let map = match item {
        Value::Object(map) => map,
        Value::Null => {
            return Err("associative list with keys may not have a null element".to_owned());
        }
        _ => return Err("associative list with keys may not have non-map elements".to_owned()),
    };
    let mut found = Vec::with_capacity(keys.size_hint().0);
    for key in keys.clone() {
        if let Some(value) = map.get(key).and_then(Scalar::new).or_else(|| Scalar::new(&default(key)?)) {
            found.push((key.to_owned(), value));
        }
    }
    if found.is_empty() {
        let keys: Vec<String> = keys.map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] \
             (and doesn't have default values for any key fields)",
            keys.join(" ")
        ));
    }
    found.sort();
    Ok(PathElement::Key(found))
}

/// Returns the path element that identifies an item of a set.
///
/// # Errors
///
/// Fails if the item is not a scalar.
pub fn set_element(item: &Value) -> Result<PathElement, String> {
    match item {
        Value::Object(_) => Err("associative list without keys has an element that's a map type".to_owned()),
        Value::Array(_) => Err("not supported: associative list with lists as elements".to_owned()),
        Value::Null => Err("associative list without keys has an element that's an explicit null".to_owned()),
        scalar => Ok(PathElement::Value(Scalar::new(scalar).expect("what is left is a scalar"))),
    }
}

impl Field {
    /// Returns the default that the schema publishes for the field, which may be a zero value such as `""` or 0. If the field is a key of
    /// an associative list and an item omits it, the default is used as that item's key.
    fn known_default(&self) -> Option<Value> {
        if let Some(default) = &self.default {
            return Some(Value::clone(default));
        }
        self.zero_default().then(|| match self.ty {
            Type::String => Value::String(String::new()),
            Type::Bool => Value::Bool(false),
            _ => Value::from(0),
        })
    }
}
