//! Tells server-side apply how the values at each location of a custom resource merge.

use std::sync::Arc;

use api_machinery::ListType;
use serde_json::Value;

use super::compiled::{Additional, Child, Node, Types};

/// A location in a custom resource, with the schema that applies there.
#[derive(Debug, Clone, Copy)]
pub struct Cursor<'s> {
    kind: Kind<'s>,
    /// Whether `x-kubernetes-preserve-unknown-fields` is set on the schema of this location in a custom resource, or on an enclosing
    /// schema.
    preserve: bool,
}

#[derive(Debug, Clone, Copy)]
enum Kind<'s> {
    /// An object with its own metadata: the whole custom resource, or an embedded one.
    Resource(&'s Node),
    Node(&'s Node),
    Untyped,
    /// A string field of a resource: its `apiVersion` or `kind`.
    Text,
    Metadata,
}

/// How server-side apply merges one value of a custom resource, according to its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge<'s> {
    /// The value is a scalar, which server-side apply replaces as a whole. The string is its type in error messages: `string`, `numeric`,
    /// `boolean`, or empty if it may have any type.
    Scalar(&'static str),
    /// A list, with its list type and the names of its key fields. Only a list of the type [`ListType::Map`] has key fields.
    List(ListType, &'s [String]),
    /// The value is a struct or map, which server-side apply merges entry by entry unless it is atomic.
    Map { atomic: bool },
    /// The schema declares no type for the value, so server-side apply merges maps entry by entry and treats lists as atomic.
    Untyped,
    /// The built-in type `ObjectMeta`.
    Metadata,
}

impl<'s> Cursor<'s> {
    pub(super) fn root(node: &'s Node) -> Cursor<'s> {
        Cursor { kind: Kind::Resource(node), preserve: node.flags.preserve }
    }

    fn below(self, node: &'s Arc<Node>) -> Cursor<'s> {
        Cursor {
            kind: if node.flags.embedded { Kind::Resource(node) } else { Kind::Node(node) },
            preserve: self.preserve || node.flags.preserve,
        }
    }

    fn with(self, kind: Kind<'s>) -> Cursor<'s> {
        Cursor { kind, ..self }
    }

    fn node(self) -> Option<&'s Node> {
        match self.kind {
            Kind::Resource(node) | Kind::Node(node) => Some(node),
            _ => None,
        }
    }

    /// Returns how server-side apply merges the value at this cursor.
    pub fn merge(self) -> Merge<'s> {
        let node = match self.kind {
            Kind::Resource(node) => {
                let atomic = node.flags.atomic_map;
                return Merge::Map { atomic };
            }
            Kind::Node(node) => node,
            Kind::Untyped => return Merge::Untyped,
            Kind::Text => return Merge::Scalar("string"),
            Kind::Metadata => return Merge::Metadata,
        };
        match node.types {
            Types::STRING if node.format.is_none() => Merge::Scalar("string"),
            Types::STRING => Merge::Scalar(""),
            Types::INTEGER | Types::NUMBER => Merge::Scalar("numeric"),
            Types::BOOLEAN => Merge::Scalar("boolean"),
            Types::ARRAY => Merge::List(node.list_type.unwrap_or(ListType::Atomic), &node.keys),
            Types::OBJECT => Merge::Map { atomic: node.flags.atomic_map },
            _ => Merge::Untyped,
        }
    }

    /// Returns whether the schema at this cursor declares a field called `name`.
    pub fn declares(self, name: &str) -> bool {
        let resource = matches!(self.kind, Kind::Resource(_));
        resource && matches!(name, "apiVersion" | "kind" | "metadata")
            || self.node().is_some_and(|node| node.property(name).is_some())
    }

    /// Returns whether the schema allows the object at this cursor to have fields with arbitrary names.
    pub fn is_open(self) -> bool {
        let Some(node) = self.node() else {
            return true;
        };
        match node.additional {
            Additional::Schema(_) | Additional::Any => true,
            Additional::Forbidden => false,
            Additional::Unset => self.preserve || node.properties.is_empty() && !matches!(self.kind, Kind::Resource(_)),
        }
    }

    /// Returns the cursor for the field or map entry called `name`.
    pub fn entry(self, name: &str) -> Cursor<'s> {
        if let Kind::Resource(_) = self.kind {
            match name {
                "apiVersion" | "kind" => return self.with(Kind::Text),
                "metadata" => return self.with(Kind::Metadata),
                _ => {}
            }
        }
        match self.node().map(|node| node.child(name)) {
            Some(Child::Property(node) | Child::Entry(node)) => self.below(node),
            _ => self.with(Kind::Untyped),
        }
    }

    /// Returns the cursor for the items of this list.
    pub fn item(self) -> Cursor<'s> {
        match self.node().and_then(|node| node.items.as_ref()) {
            Some(node) => self.below(node),
            None => self.with(Kind::Untyped),
        }
    }

    /// Returns the default value that the schema gives the field at this cursor. It is used when a list item lacks one of the fields in
    /// `x-kubernetes-list-map-keys`.
    pub fn default(self) -> Option<&'s Value> {
        self.node()?.default.as_deref()
    }
}
