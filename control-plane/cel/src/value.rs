//! Values that expressions work with.
//!
//! Texts, lists and maps of JSON stay where they are: a value is a reference to them, with the schema that says what they mean.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/types`.

use std::ops::Deref;
use std::sync::Arc;

use serde_json::Value as Json;

use crate::authorization::{Authorization, Decision};
use crate::error::Error;
use crate::functions::{Cidr, Format, Semver, Url};
use crate::schema::Schema;

mod compare;
mod convert;
mod json;
mod list;
mod map;
mod text;
mod time;

pub(crate) use compare::{compare, equal, in_list};
pub(crate) use convert::{convert, type_name};
pub(crate) use json::from_json;
pub use list::List;
pub(crate) use list::concatenate;
pub use map::Map;
pub(crate) use map::{Key, OwnedMap};
pub(crate) use text::{display, no_such_key};
pub use time::Timestamp;
pub(crate) use time::{duration_text, parse_duration, parse_worded_duration};

/// What an expression, or a part of it, evaluates to.
#[derive(Clone, Debug)]
pub enum Value<'v> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'v>),
    Bytes(Arc<[u8]>),
    /// In nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'v>),
    Map(Map<'v>),
    Optional(Option<Arc<Value<'v>>>),
    /// A type, by its name.
    Type(Text<'v>),
    Library(Library<'v>),
    /// What a mutation writes: `Object{…}`, `JSONPatch{…}`.
    Message(Arc<Message<'v>>),
    /// The policy's variables, each evaluated when it is first used.
    Variables,
    /// JSON without a type in its schema: it can only be compared.
    Unknown(Unknown<'v>),
}

/// A text: borrowed from JSON, or made by an expression.
#[derive(Clone, Debug)]
pub enum Text<'v> {
    Borrowed(&'v str),
    Shared(Arc<str>),
}

/// Values of the types that libraries bring.
#[derive(Clone, Debug)]
pub enum Library<'v> {
    Quantity(Arc<api_machinery::Quantity>),
    Url(Arc<Url>),
    Ip(std::net::IpAddr),
    Cidr(Cidr),
    Semver(Arc<Semver>),
    Format(&'static Format),
    Authorization(Arc<Authorization<'v>>),
    Decision(Arc<Decision>),
}

/// Fields that an expression gave to a type, in its order.
#[derive(Clone, Debug)]
pub struct Message<'v> {
    pub(crate) name: Arc<str>,
    pub(crate) fields: Vec<(Arc<str>, Value<'v>)>,
    pub(crate) depth: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct Unknown<'v>(pub(crate) &'v Json);

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Text::Borrowed(text) => text,
            Text::Shared(text) => text,
        }
    }
}

impl From<String> for Text<'_> {
    fn from(text: String) -> Self {
        Text::Shared(text.into())
    }
}

impl<'v> From<&'v str> for Text<'v> {
    fn from(text: &'v str) -> Self {
        Text::Borrowed(text)
    }
}

impl<'v> Value<'v> {
    /// JSON without a schema, as policies see objects.
    pub fn json(json: &'v Json) -> Value<'v> {
        from_json(json, None).expect("JSON without a schema has a value")
    }

    /// JSON as its schema describes it. An error where it is something else.
    pub fn typed(json: &'v Json, schema: &'v dyn Schema) -> Result<Value<'v>, Error> {
        from_json(json, Some(schema))
    }

    /// `optional.of(value)` or `optional.none()`.
    pub fn optional(value: Option<Value<'v>>) -> Value<'v> {
        Value::Optional(value.map(Arc::new))
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(value) => Some(*value),
            _ => None,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn text(text: impl Into<Text<'v>>) -> Value<'v> {
        Value::String(text.into())
    }

    pub(crate) fn list(values: Vec<Value<'v>>) -> Value<'v> {
        Value::List(List::from(values))
    }

    /// How many lists, maps and the like that expressions made are nested. JSON has its own limit.
    pub(crate) fn depth(&self) -> u32 {
        match self {
            Value::List(List::Owned(list)) => list.depth,
            Value::Map(Map::Owned(entries)) => entries.depth,
            Value::Message(message) => message.depth,
            Value::Optional(Some(value)) => value.depth() + 1,
            _ => 0,
        }
    }

    /// The size that costs are counted by: characters, bytes, items, entries, and one for all else.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Value::String(text) => characters(text) as u64,
            Value::Bytes(bytes) => bytes.len() as u64,
            Value::List(list) => list.len() as u64,
            Value::Map(map) => map.len() as u64,
            Value::Optional(Some(value)) => value.size(),
            Value::Library(Library::Ip(address)) => {
                if address.is_ipv4() {
                    4
                } else {
                    16
                }
            }
            Value::Library(Library::Cidr(network)) => u64::from(network.length).div_ceil(8),
            _ => 1,
        }
    }
}

/// The depth of what is made of these.
pub(crate) fn depth_around<'a, 'v: 'a>(parts: impl IntoIterator<Item = &'a Value<'v>>) -> u32 {
    1 + parts.into_iter().map(Value::depth).max().unwrap_or(0)
}

/// Characters of a text; ASCII is counted by its bytes.
pub(crate) fn characters(text: &str) -> usize {
    if text.is_ascii() {
        text.len()
    } else {
        text.chars().count()
    }
}
