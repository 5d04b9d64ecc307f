//! Presents the schema of a custom resource in the form that server-side apply traverses. The `metadata` field, including that of embedded
//! objects, always has the built-in type `ObjectMeta`.

use std::sync::LazyLock;

use api_machinery::{
    ListType, Node, ObjectType, PathElement, Schema, Shape, TypeId, TypeRef, keyed_element, set_element,
};
use serde_json::{Map, Value};
use structural::Merge;

static METADATA: LazyLock<TypeId> = LazyLock::new(|| {
    let name = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
    let id = Schema::newest().named(name);
    id.expect("metadata has a built-in type")
});

/// The type of a custom resource's objects.
#[derive(Clone, Copy)]
pub(crate) struct CustomType<'s>(pub &'s structural::Schema);

#[derive(Clone, Copy)]
pub(crate) enum CustomNode<'s> {
    Schema(structural::Cursor<'s>),
    BuiltIn(Node),
}

impl<'s> ObjectType for CustomType<'s> {
    type TypeRef = CustomNode<'s>;

    fn root(self) -> CustomNode<'s> {
        CustomNode::Schema(self.0.root())
    }

    fn complete(self, object: &mut Value) -> bool {
        self.0.complete_applied(object).is_ok()
    }

    fn empty(self) -> Value {
        Map::new().into()
    }
}

impl<'s> CustomNode<'s> {
    fn new(cursor: structural::Cursor<'s>) -> Self {
        match cursor.merge() {
            Merge::Metadata => Self::BuiltIn(Node::new(Schema::newest(), *METADATA)),
            _ => Self::Schema(cursor),
        }
    }
}

impl TypeRef for CustomNode<'_> {
    fn shape(self, value: &Value) -> Shape {
        let cursor = match self {
            Self::Schema(cursor) => cursor,
            Self::BuiltIn(node) => return node.shape(value),
        };
        match cursor.merge() {
            Merge::Scalar(_) => Shape::Scalar,
            Merge::List(list_type, _) => Shape::List { atomic: list_type == ListType::Atomic },
            Merge::Map { atomic } => Shape::Map { atomic },
            Merge::Untyped | Merge::Metadata => Shape::deduce(value),
        }
    }

    fn declares(self, name: &str) -> bool {
        match self {
            Self::Schema(cursor) => cursor.declares(name),
            Self::BuiltIn(node) => node.declares(name),
        }
    }

    fn is_open(self) -> bool {
        match self {
            Self::Schema(cursor) => cursor.is_open(),
            Self::BuiltIn(node) => node.is_open(),
        }
    }

    fn entry(self, name: &str) -> Self {
        match self {
            Self::Schema(cursor) => Self::new(cursor.entry(name)),
            Self::BuiltIn(node) => Self::BuiltIn(node.entry(name)),
        }
    }

    fn item(self) -> Self {
        match self {
            Self::Schema(cursor) => Self::new(cursor.item()),
            Self::BuiltIn(node) => Self::BuiltIn(node.item()),
        }
    }

    fn scalar(self) -> Option<&'static str> {
        match self {
            Self::Schema(cursor) => match cursor.merge() {
                Merge::Scalar(name) => Some(name),
                _ => None,
            },
            Self::BuiltIn(node) => node.scalar(),
        }
    }

    fn element(self, item: &Value) -> Result<PathElement, String> {
        let cursor = match self {
            Self::Schema(cursor) => cursor,
            Self::BuiltIn(node) => return node.element(item),
        };
        match cursor.merge() {
            Merge::List(ListType::Map, keys) => {
                let default = |key: &str| cursor.item().entry(key).default().cloned();
                keyed_element(keys.iter().map(|key| &**key), default, item)
            }
            Merge::List(ListType::Set, _) => set_element(item),
            _ => Err("invalid indexing of non-associative list".to_owned()),
        }
    }
}
