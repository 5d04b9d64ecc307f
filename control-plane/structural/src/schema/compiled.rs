//! The nodes of a compiled schema. Nodes are small, and equal nodes of one CRD are shared.

use std::sync::Arc;

use api_machinery::ListType;
use serde_json::{Map, Value};

use super::default_size::Size;
use super::expression::Rules;
use super::format::Format;
use super::pattern::Pattern;

/// The set of JSON types that a value may have. The empty set allows any type.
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

    /// Returns the JSON schema type of a value. Null has no type.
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

    /// Returns the type's name as error messages show it.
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

/// The boolean properties of a schema node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    pub nullable: bool,
    /// Whether `x-kubernetes-preserve-unknown-fields` is set.
    pub preserve: bool,
    /// Whether `x-kubernetes-embedded-resource` is set.
    pub embedded: bool,
    /// Whether `x-kubernetes-map-type` is `atomic`.
    pub atomic_map: bool,
    /// Whether this schema node or any node below it has a default value.
    pub defaults: bool,
    /// Whether this schema node or any node below it has `x-kubernetes-embedded-resource`.
    pub embeds: bool,
    /// Whether this schema node or any node below it is a list whose `x-kubernetes-list-type` is `set` or `map`.
    pub unique: bool,
    /// Whether this schema node or any node below it has `x-kubernetes-validations`.
    pub rules: bool,
}

/// The compiled form of a schema's `additionalProperties`.
#[derive(Debug, Clone)]
pub(crate) enum Additional {
    Unset,
    /// Additional properties are allowed, and have no schema.
    Any,
    Forbidden,
    Schema(Arc<Node>),
}

/// One node of a compiled structural schema.
#[derive(Debug)]
pub(crate) struct Node {
    pub types: Types,
    pub flags: Flags,
    pub format: Option<Format>,
    pub list_type: Option<ListType>,
    /// The schemas of the object's properties, sorted by name.
    pub properties: Box<[(Arc<str>, Arc<Node>)]>,
    pub additional: Additional,
    pub items: Option<Arc<Node>>,
    /// The default value, pruned by the schema.
    pub default: Option<Box<Value>>,
    /// The size of the default value including its nested defaults, or zero if there is no default.
    pub default_size: Size,
    /// The list's `x-kubernetes-list-map-keys`.
    pub keys: Box<[String]>,
    /// The constraints that this schema node puts on a value, such as `enum`, in the order in which they are checked.
    pub checks: Box<[Check]>,
    /// The CEL rules from `x-kubernetes-validations`.
    pub rules: Option<Box<Rules>>,
}

/// A constraint that a value must satisfy in addition to its type.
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

/// The schema of one field of an object, if it has one.
pub(crate) enum Child<'s> {
    Property(&'s Arc<Node>),
    Entry(&'s Arc<Node>),
    /// The schema of the enclosing object allows this field, but gives no schema for its value.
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
    /// Returns the node of an empty schema, which has no constraints.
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
        self.properties.binary_search_by(|(known, _)| (**known).cmp(name)).ok().map(|index| &self.properties[index].1)
    }

    /// Returns the schema of a map's values (`additionalProperties`), if this node has one.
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

/// Returns the key of an item in a map list: the item's value for each of the key fields in `keys`, with `None` for a field that the item
/// lacks.
pub(crate) fn list_key<'v>(keys: &[String], item: &'v Map<String, Value>) -> Vec<Option<&'v Value>> {
    keys.iter().map(|key| item.get(key)).collect()
}
