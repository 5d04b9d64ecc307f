//! One node of a compiled schema. Nodes are small, and equal ones of a CRD are the same.

use std::sync::Arc;

use api_machinery::ListType;
use serde_json::{Map, Value};

use super::default_size::Size;
use super::expression::Rules;
use super::format::Format;
use super::pattern::Pattern;

/// The JSON types that a value may have. None at all means any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Types(u8);

impl Types {
    pub(crate) const ANY: Types = Types(0);
    pub(crate) const STRING: Types = Types(1);
    pub(crate) const INTEGER: Types = Types(2);
    pub(crate) const NUMBER: Types = Types(4);
    pub(crate) const BOOLEAN: Types = Types(8);
    pub(crate) const ARRAY: Types = Types(16);
    pub(crate) const OBJECT: Types = Types(32);
    pub(crate) const INT_OR_STRING: Types = Types(3);

    pub(crate) fn parse(name: &str) -> Types {
        match name {
            "string" => Types::STRING,
            "integer" => Types::INTEGER,
            "number" => Types::NUMBER,
            "boolean" => Types::BOOLEAN,
            "array" => Types::ARRAY,
            "object" => Types::OBJECT,
            _ => Types::ANY,
        }
    }

    /// The type of a value as schemas call it. Null has none.
    pub(crate) fn of(value: &Value) -> Types {
        match value {
            Value::Null => Types::ANY,
            Value::Bool(_) => Types::BOOLEAN,
            Value::Number(number) if number.is_i64() => Types::INTEGER,
            Value::Number(_) => Types::NUMBER,
            Value::String(_) => Types::STRING,
            Value::Array(_) => Types::ARRAY,
            Value::Object(_) => Types::OBJECT,
        }
    }

    pub(crate) fn contains(self, other: Types) -> bool {
        self.0 & other.0 != 0
    }

    /// As messages name it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Types::STRING => "string",
            Types::INTEGER => "integer",
            Types::NUMBER => "number",
            Types::BOOLEAN => "boolean",
            Types::ARRAY => "array",
            Types::OBJECT => "object",
            Types::INT_OR_STRING => "integer,string",
            _ => "",
        }
    }

    pub(super) fn bits(self) -> u8 {
        self.0
    }
}

/// What a node says beside its type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    pub nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve: bool,
    /// `x-kubernetes-embedded-resource`
    pub embedded: bool,
    /// `x-kubernetes-map-type: atomic`
    pub atomic_map: bool,
    /// This node or one below it has a default.
    pub defaults: bool,
    /// One below it, or this one, is an embedded resource.
    pub embeds: bool,
    /// This list or one below is a set or a map.
    pub unique: bool,
    /// This node or one below it has `x-kubernetes-validations`.
    pub rules: bool,
}

/// `additionalProperties`
#[derive(Debug, Clone)]
pub(crate) enum Additional {
    Unset,
    /// Neither a schema nor a rejection.
    Any,
    Forbidden,
    Schema(Arc<Node>),
}

/// One node.
#[derive(Debug)]
pub(crate) struct Node {
    pub types: Types,
    pub flags: Flags,
    pub format: Option<Format>,
    pub list_type: Option<ListType>,
    /// Sorted by name.
    pub properties: Box<[(Arc<str>, Arc<Node>)]>,
    pub additional: Additional,
    pub items: Option<Arc<Node>>,
    /// Without what the schema would prune.
    pub default: Option<Box<Value>>,
    /// Of the default with the defaults within it; zero without one.
    pub default_size: Size,
    /// `x-kubernetes-list-map-keys`
    pub keys: Box<[String]>,
    /// In the order in which they are checked.
    pub checks: Box<[Check]>,
    /// `x-kubernetes-validations`
    pub rules: Option<Box<Rules>>,
}

/// What a value must satisfy beyond its type.
#[derive(Debug)]
pub(crate) enum Check {
    AnyOf(Box<[Arc<Node>]>),
    OneOf(Box<[Arc<Node>]>),
    AllOf(Box<[Arc<Node>]>),
    Not(Arc<Node>),
    MaxLength(i64),
    MinLength(i64),
    Pattern(Arc<Pattern>),
    MultipleOf(f64),
    Minimum { limit: f64, exclusive: bool },
    Maximum { limit: f64, exclusive: bool },
    MinItems(i64),
    MaxItems(i64),
    UniqueItems,
    Enum(Box<[Value]>),
    MinProperties(i64),
    MaxProperties(i64),
    Required(Box<[Arc<str>]>),
}

/// What the schema says of a field of an object.
pub(crate) enum Child<'s> {
    Property(&'s Arc<Node>),
    Entry(&'s Arc<Node>),
    /// Allowed, but nothing is known of it.
    Any,
    Unknown,
}

impl<'s> Child<'s> {
    pub(crate) fn node(self) -> Option<&'s Arc<Node>> {
        match self {
            Child::Property(node) | Child::Entry(node) => Some(node),
            Child::Any | Child::Unknown => None,
        }
    }
}

impl Node {
    /// The node of a schema that says nothing.
    pub(crate) fn empty() -> Node {
        Node {
            types: Types::ANY,
            flags: Flags::default(),
            format: None,
            list_type: None,
            properties: Box::default(),
            additional: Additional::Unset,
            items: None,
            default: None,
            default_size: Size::default(),
            keys: Box::default(),
            checks: Box::default(),
            rules: None,
        }
    }

    pub(crate) fn property(&self, name: &str) -> Option<&Arc<Node>> {
        self.properties
            .binary_search_by(|(known, _)| (**known).cmp(name))
            .ok()
            .map(|index| &self.properties[index].1)
    }

    /// The schema of all entries of a map.
    pub(crate) fn entry(&self) -> Option<&Arc<Node>> {
        match &self.additional {
            Additional::Schema(node) => Some(node),
            _ => None,
        }
    }

    pub(crate) fn child(&self, name: &str) -> Child<'_> {
        if let Some(node) = self.property(name) {
            return Child::Property(node);
        }
        match &self.additional {
            Additional::Schema(node) => Child::Entry(node),
            Additional::Any | Additional::Forbidden => Child::Any,
            Additional::Unset => Child::Unknown,
        }
    }
}

/// The key of a list's item: its values of the list's keys, with `None` for those that it lacks.
pub(crate) fn list_key<'v>(
    keys: &[String],
    item: &'v Map<String, Value>,
) -> Vec<Option<&'v Value>> {
    keys.iter().map(|key| item.get(key)).collect()
}
