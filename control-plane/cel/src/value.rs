//! The runtime values of expressions.
//!
//! JSON strings, lists and maps are not copied: a value is a reference to them, with the schema that gives their meaning.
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

/// The value of an expression or of a subexpression.
#[derive(Clone, Debug)]
pub enum Value<'v> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'v>),
    Bytes(Arc<[u8]>),
    /// A duration in nanoseconds.
    Duration(i64),
    Timestamp(Timestamp),
    List(List<'v>),
    Map(Map<'v>),
    Optional(Option<Arc<Value<'v>>>),
    /// A type, by its name.
    Type(Text<'v>),
    Library(Library<'v>),
    /// A message that a mutation constructs: `Object{…}` or `JSONPatch{…}`.
    Message(Arc<Message<'v>>),
    /// The value of `variables` in an admission policy's CEL expressions. Each of the policy's variables is evaluated when it is first
    /// used.
    Variables,
    /// A JSON value whose schema declares no type. Expressions can only compare it.
    Unknown(Unknown<'v>),
}

/// A string, either borrowed from JSON or built by an expression.
#[derive(Clone, Debug)]
pub enum Text<'v> {
    Borrowed(&'v str),
    Shared(Arc<str>),
}

/// A value of a type that one of Kubernetes' CEL libraries defines, such as a quantity, a URL or an IP address.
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

/// A message literal: the fields that an expression set, in the order written.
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
    /// Wraps JSON without a schema, which is how policies see objects.
    pub fn json(json: &'v Json) -> Value<'v> {
        from_json(json, None).expect("JSON without a schema has a value")
    }

    /// Wraps JSON with the type that its schema describes. Fails if the JSON does not match the schema.
    pub fn typed(json: &'v Json, schema: &'v dyn Schema) -> Result<Value<'v>, Error> {
        from_json(json, Some(schema))
    }

    /// Creates a CEL optional: `optional.of(value)` for `Some`, and `optional.none()` for `None`.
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

    /// Returns the nesting depth of the lists, maps and other containers that expressions built. JSON has its own limit.
    pub(crate) fn depth(&self) -> u32 {
        match self {
            Value::List(List::Owned(list)) => list.depth,
            Value::Map(Map::Owned(entries)) => entries.depth,
            Value::Message(message) => message.depth,
            Value::Optional(Some(value)) => value.depth() + 1,
            _ => 0,
        }
    }

    /// Returns the value's size for cost accounting: the characters of a string, the length of a byte string, the items of a list, the
    /// entries of a map, and the bytes of an IP address or CIDR prefix. An optional has the size of its value, and every other value has
    /// the size 1.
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

/// Returns the nesting depth of a container that holds `parts`.
pub(crate) fn depth_around<'a, 'v: 'a>(parts: impl IntoIterator<Item = &'a Value<'v>>) -> u32 {
    1 + parts.into_iter().map(Value::depth).max().unwrap_or(0)
}

/// Counts the characters of a string. For ASCII this is its byte length.
pub(crate) fn characters(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.chars().count() }
}
