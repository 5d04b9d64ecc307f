//! The static types of expressions.
//!
//! They are read from schemas lazily: an object's type refers to its schema and does not copy its fields.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/types/types.go`.

use std::fmt;
use std::sync::Arc;

use crate::names::{escape, is_reserved, unescape};
use crate::schema::{Schema, Shape, property};

/// The type of an expression or of a variable.
#[derive(Clone, Debug)]
pub enum Type<'s> {
    /// The dynamic type, which is known only when the expression runs.
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    List(Arc<Type<'s>>),
    /// A map, with the types of its keys and of its values.
    Map(Arc<(Type<'s>, Type<'s>)>),
    Optional(Arc<Type<'s>>),
    /// A type as a value, as `type(x)` gives it.
    Type(Arc<Type<'s>>),
    /// A type that a library defines, such as quantities, addresses and authorization checks.
    Library(LibraryType),
    Object(Object<'s>),
    /// A type parameter that is not inferred yet.
    Parameter(u32),
    /// The type of an invalid expression. It is compatible with every type, so that one mistake is reported once.
    Error,
}

/// The types that Kubernetes' CEL libraries define.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LibraryType {
    Quantity,
    Url,
    Ip,
    Cidr,
    Semver,
    Format,
    Authorizer,
    PathCheck,
    GroupCheck,
    ResourceCheck,
    Decision,
}

impl LibraryType {
    pub fn name(self) -> &'static str {
        match self {
            LibraryType::Quantity => "kubernetes.Quantity",
            LibraryType::Url => "kubernetes.URL",
            LibraryType::Ip => "net.IP",
            LibraryType::Cidr => "net.CIDR",
            LibraryType::Semver => "kubernetes.Semver",
            LibraryType::Format => "kubernetes.NamedFormat",
            LibraryType::Authorizer => "kubernetes.authorization.Authorizer",
            LibraryType::PathCheck => "kubernetes.authorization.PathCheck",
            LibraryType::GroupCheck => "kubernetes.authorization.GroupCheck",
            LibraryType::ResourceCheck => "kubernetes.authorization.ResourceCheck",
            LibraryType::Decision => "kubernetes.authorization.Decision",
        }
    }

    /// Returns whether upstream's CEL library declares this type as a protobuf message type without fields, rather than as an opaque type.
    /// Only the IP and CIDR types are opaque.
    pub(crate) fn is_message(self) -> bool {
        !matches!(self, LibraryType::Ip | LibraryType::Cidr)
    }
}

/// A type with named fields.
#[derive(Clone, Debug)]
pub struct Object<'s> {
    name: Arc<str>,
    fields: Fields<'s>,
}

#[derive(Clone)]
enum Fields<'s> {
    Schema(&'s dyn Schema),
    Declared(Arc<[(Arc<str>, Type<'s>)]>),
    /// The CEL object type allows any field name, and each field can have any type. The objects that a MutatingAdmissionPolicy builds have
    /// such a type.
    Any,
    /// The CEL object type has the fields of a JSON patch operation.
    Patch,
}

impl fmt::Debug for Fields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fields::Schema(_) => "Schema",
            Fields::Declared(_) => "Declared",
            Fields::Any => "Any",
            Fields::Patch => "Patch",
        })
    }
}

impl<'s> Object<'s> {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the type of the field `name`, or `None` if there is no such field. `name` is spelled as in CEL expressions, with special
    /// characters escaped.
    pub(crate) fn field(&self, name: &str) -> Option<Type<'s>> {
        match &self.fields {
            Fields::Schema(schema) => {
                let plain = unescape(name)?;
                let spelled = escape(&plain)?;
                if spelled != name && !is_reserved(name) {
                    return None;
                }
                let path = format!("{}.{name}", self.name);
                Type::named(property(*schema, &plain)?, &path)
            }
            Fields::Declared(fields) => {
                let field = fields.iter().find(|(field, _)| **field == *name);
                field.map(|(_, kind)| kind.clone())
            }
            Fields::Any => Some(Type::Dyn),
            Fields::Patch => match name {
                "op" | "path" | "from" => Some(Type::String),
                "value" => Some(Type::Dyn),
                _ => None,
            },
        }
    }
}

impl<'s> Type<'s> {
    /// Returns the type of a schema's values, or `None` if expressions cannot access them.
    pub fn of(schema: &'s dyn Schema) -> Option<Type<'s>> {
        Type::named(schema, "selfType")
    }

    fn named(schema: &'s dyn Schema, path: &str) -> Option<Type<'s>> {
        Some(match schema.shape() {
            Shape::Object => Type::Object(Object { name: path.into(), fields: Fields::Schema(schema) }),
            Shape::Map(values) => Type::map(Type::String, Type::named(values, &format!("{path}.@elem"))?),
            Shape::List(items, _) => Type::list(Type::named(items, &format!("{path}.@idx"))?),
            Shape::String => Type::String,
            Shape::Bytes => Type::Bytes,
            Shape::Duration => Type::Duration,
            Shape::Date | Shape::DateTime => Type::Timestamp,
            Shape::Number => Type::Double,
            Shape::Integer => Type::Int,
            Shape::Boolean => Type::Bool,
            Shape::IntOrString => Type::Dyn,
            Shape::Any => Type::Dyn,
            Shape::Unknown => return None,
        })
    }

    /// Returns an object type named `name`, with the given field names and types.
    pub fn object(name: &str, fields: impl IntoIterator<Item = (Arc<str>, Type<'s>)>) -> Type<'s> {
        Type::Object(Object { name: name.into(), fields: Fields::Declared(fields.into_iter().collect()) })
    }

    /// Returns the CEL type `name` for an apply configuration that a MutatingAdmissionPolicy builds, such as `Object` or `Object.spec`.
    pub fn applied(name: &str) -> Type<'s> {
        Type::Object(Object { name: name.into(), fields: Fields::Any })
    }

    /// Returns the CEL type `JSONPatch`. The expression of a JSON patch mutation in an admission policy returns a list of these.
    pub fn json_patch() -> Type<'s> {
        Type::Object(Object { name: "JSONPatch".into(), fields: Fields::Patch })
    }

    pub fn list(items: Type<'s>) -> Type<'s> {
        Type::List(Arc::new(items))
    }

    pub fn map(keys: Type<'s>, values: Type<'s>) -> Type<'s> {
        Type::Map(Arc::new((keys, values)))
    }

    pub fn optional(inner: Type<'s>) -> Type<'s> {
        Type::Optional(Arc::new(inner))
    }

    /// Returns whether `self` and `other` are the same type, including their element, key and value types.
    pub fn is(&self, other: &Type<'_>) -> bool {
        match (self, other) {
            (Type::List(a), Type::List(b))
            | (Type::Optional(a), Type::Optional(b))
            | (Type::Type(a), Type::Type(b)) => a.is(b),
            (Type::Map(a), Type::Map(b)) => a.0.is(&b.0) && a.1.is(&b.1),
            (Type::Library(a), Type::Library(b)) => a == b,
            (Type::Object(a), Type::Object(b)) => a.name == b.name,
            (Type::Parameter(a), Type::Parameter(b)) => a == b,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Type::Dyn)
    }

    /// Formats the type for error messages. It uses the short names `timestamp` and `null`, whereas [`Display`](fmt::Display) uses the full
    /// names.
    pub(crate) fn in_messages(&self) -> TypeDisplay<'_, 's> {
        TypeDisplay { kind: self, short: true }
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = TypeDisplay { kind: self, short: false };
        shown.fmt(f)
    }
}

/// A wrapper that formats a CEL type as text.
pub(crate) struct TypeDisplay<'t, 's> {
    kind: &'t Type<'s>,
    short: bool,
}

impl fmt::Display for TypeDisplay<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = self.short;
        let inner = |kind| TypeDisplay { kind, short };
        let either = |brief, full| if short { brief } else { full };
        match self.kind {
            Type::Dyn => f.write_str("dyn"),
            Type::Null => f.write_str(either("null", "null_type")),
            Type::Bool => f.write_str("bool"),
            Type::Int => f.write_str("int"),
            Type::Uint => f.write_str("uint"),
            Type::Double => f.write_str("double"),
            Type::String => f.write_str("string"),
            Type::Bytes => f.write_str("bytes"),
            Type::Duration => f.write_str(either("duration", "google.protobuf.Duration")),
            Type::Timestamp => f.write_str(either("timestamp", "google.protobuf.Timestamp")),
            Type::List(items) => write!(f, "list({})", inner(items)),
            Type::Map(parts) => write!(f, "map({}, {})", inner(&parts.0), inner(&parts.1)),
            Type::Optional(value) => write!(f, "optional_type({})", inner(value)),
            Type::Type(value) => write!(f, "type({})", inner(value)),
            Type::Library(library) => f.write_str(library.name()),
            Type::Object(object) => f.write_str(&object.name),
            Type::Parameter(number) => write!(f, "_var{number}"),
            Type::Error => f.write_str("!error!"),
        }
    }
}
