//! CEL values that are maps or objects. Such a value is either a JSON object, whose fields are converted to CEL values one by one, or a map
//! that an expression has built.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use indexmap::IndexMap;
use serde_json::Value as Json;

use super::{Text, Value, depth_around, from_json};
use crate::error::Error;
use crate::names::{escape, unescape};
use crate::schema::{Schema, Shape, property};

/// A CEL value that is a map or an object: either borrowed JSON, or entries that an expression has built.
#[derive(Clone)]
pub enum Map<'v> {
    #[doc(hidden)]
    Json(&'v serde_json::Map<String, Json>, Option<&'v dyn Schema>),
    #[doc(hidden)]
    Owned(Arc<Entries<'v>>),
}

pub(crate) type OwnedMap<'v> = IndexMap<Key, Value<'v>>;

/// The entries of a map that an expression built.
pub struct Entries<'v> {
    entries: OwnedMap<'v>,
    pub(crate) depth: u32,
    /// The value that a lookup in this CEL map returns for a missing key, if the map has such a default.
    default: Option<Value<'v>>,
}

impl<'v> Entries<'v> {
    fn find(&self, key: &Key) -> Option<Value<'v>> {
        self.entries.get(key).or(self.default.as_ref()).cloned()
    }
}

impl<'v> Deref for Entries<'v> {
    type Target = OwnedMap<'v>;

    fn deref(&self) -> &OwnedMap<'v> {
        &self.entries
    }
}

impl<'v> From<OwnedMap<'v>> for Map<'v> {
    fn from(entries: OwnedMap<'v>) -> Self {
        let depth = depth_around(entries.values());
        Map::Owned(Arc::new(Entries { entries, depth, default: None }))
    }
}

/// A key of a map that a CEL expression has built. Numbers with the same value are the same key, even if their types differ.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    Bool(bool),
    Int(i64),
    /// An unsigned key that is larger than the largest `int`.
    Uint(u64),
    String(Arc<str>),
}

impl Key {
    pub(crate) fn of(value: &Value<'_>) -> Option<Key> {
        Some(match value {
            Value::Bool(value) => Key::Bool(*value),
            Value::Int(value) => Key::Int(*value),
            Value::Uint(value) => i64::try_from(*value).map_or(Key::Uint(*value), Key::Int),
            Value::Double(value) if value.fract() == 0.0 && value.abs() < 9.2e18 => Key::Int(*value as i64),
            Value::String(Text::Shared(text)) => Key::String(text.clone()),
            Value::String(text) => Key::String((**text).into()),
            _ => return None,
        })
    }

    pub(crate) fn value<'v>(&self) -> Value<'v> {
        match self {
            Key::Bool(value) => Value::Bool(*value),
            Key::Int(value) => Value::Int(*value),
            Key::Uint(value) => Value::Uint(*value),
            Key::String(text) => Value::String(Text::Shared(text.clone())),
        }
    }
}

impl fmt::Debug for Map<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Map::Json(fields, _) => fields.fmt(f),
            Map::Owned(owned) => owned.entries.fmt(f),
        }
    }
}

impl<'v> Map<'v> {
    /// Creates a map with these entries, in which the lookup of a missing key returns `default`.
    pub(crate) fn with_default(entries: OwnedMap<'v>, default: Value<'v>) -> Self {
        let depth = depth_around(entries.values().chain([&default]));
        Map::Owned(Arc::new(Entries { entries, depth, default: Some(default) }))
    }

    /// Returns whether the map has an entry for `key`, as CEL's operator `in` does. A map may have a default value that lookups of missing
    /// keys return, but such keys still count as absent here.
    pub(crate) fn contains(&self, key: &Value<'_>) -> Result<bool, Error> {
        match self {
            Map::Json(..) => Ok(self.get(key)?.is_some()),
            Map::Owned(entries) => Ok(Key::of(key).is_some_and(|key| entries.contains_key(&key))),
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Map::Json(fields, _) => fields.len(),
            Map::Owned(entries) => entries.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value at a key. Fields of an object are looked up by their escaped names, and count as absent if they are null.
    pub(crate) fn get(&self, key: &Value<'_>) -> Result<Option<Value<'v>>, Error> {
        match (self, key) {
            (Map::Json(..), Value::String(text)) => self.field(text),
            (Map::Json(..), _) => Ok(None),
            (Map::Owned(entries), key) => Ok(Key::of(key).and_then(|key| entries.find(&key))),
        }
    }

    pub(crate) fn field(&self, name: &str) -> Result<Option<Value<'v>>, Error> {
        match self {
            Map::Json(_, Some(schema)) if matches!(schema.shape(), Shape::Object) => match unescape(name) {
                Some(plain) => self.plain(&plain),
                None => Ok(None),
            },
            Map::Json(_, Some(schema)) if matches!(schema.shape(), Shape::Any) => {
                self.plain(unescape(name).as_deref().unwrap_or(name))
            }
            Map::Json(..) => self.plain(name),
            Map::Owned(entries) => Ok(entries.find(&Key::String(name.into()))),
        }
    }

    /// Returns the value of the field whose name in the JSON is `name`, or `None` if there is no such field.
    pub(crate) fn plain(&self, name: &str) -> Result<Option<Value<'v>>, Error> {
        match self {
            Map::Json(fields, schema) => {
                let Some(json) = fields.get(name) else {
                    return Ok(None);
                };
                let Some(schema) = *schema else {
                    return from_json(json, None).map(Some);
                };
                match (schema.shape(), json) {
                    (Shape::Map(values), _) => from_json(json, Some(values)).map(Some),
                    (Shape::Any, _) => from_json(json, Some(schema)).map(Some),
                    (_, Json::Null) => Ok(None),
                    _ => property(schema, name).map(|schema| from_json(json, Some(schema))).transpose(),
                }
            }
            Map::Owned(entries) => Ok(entries.find(&Key::String(name.into()))),
        }
    }

    /// Returns the keys of this map or object that are visible to CEL expressions, in their stored order.
    pub(crate) fn keys(&self) -> Vec<Value<'v>> {
        match self {
            Map::Owned(entries) => entries.keys().map(Key::value).collect(),
            Map::Json(fields, schema) => {
                let object = schema.filter(|schema| matches!(schema.shape(), Shape::Object));
                let names = fields.keys().map(String::as_str);
                let Some(schema) = object else {
                    return names.map(Value::text).collect();
                };
                names
                    .filter(|name| property(schema, name).is_some())
                    .map(|name| match escape(name) {
                        Some(std::borrow::Cow::Owned(spelled)) => Value::text(spelled),
                        _ => Value::text(name),
                    })
                    .collect()
            }
        }
    }
}
