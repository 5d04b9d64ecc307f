//! The view of a JSON value's schema that expressions need. The owner of a schema implements [`Schema`] on its nodes.
//!
//! It provides types while an expression is checked, sizes while its cost is estimated, and formats while it runs.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/common/schemas.go`.

use features::KubernetesVersion;

/// One node of a structural schema.
pub trait Schema: Send + Sync {
    /// Returns the value's type and the schemas of its contents.
    fn shape(&self) -> Shape<'_>;

    /// Returns the schema of the property `name`, which is the unescaped JSON name (`kube-api`, not `kube__dash__api`). Properties exist
    /// only in the schemas of objects, and of maps whose entries CEL expressions can access with field syntax.
    fn property(&self, name: &str) -> Option<&dyn Schema>;

    /// Calls `call` with the name and schema of each property that is required and has no default.
    fn for_each_required(&self, call: &mut dyn FnMut(&str, &dyn Schema));

    /// Returns whether the schema is `nullable`.
    fn is_nullable(&self) -> bool;

    /// Returns whether `x-kubernetes-embedded-resource` is set. Such an object has the fields `apiVersion`, `kind` and `metadata` even if
    /// the schema does not declare them.
    fn is_embedded_resource(&self) -> bool {
        false
    }

    /// The limit that fits the type: `maxLength`, `maxItems` or `maxProperties`.
    fn max_size(&self) -> Option<i64>;

    /// Returns the maximum length of a map's keys, in characters. Upstream assumes 0 for custom resources.
    fn longest_key(&self) -> i64 {
        0
    }

    /// Returns the length in bytes of the longest string in the schema's `enum`, or `None` if the schema has no `enum`.
    fn longest_choice(&self) -> Option<usize> {
        None
    }

    /// Returns the minimum size in bytes of the JSON of a value of this schema. An implementation that is called often may cache the
    /// result.
    fn smallest_size(&self) -> i64 {
        smallest_size(self)
    }
}

/// The type and format of a value and, for a list or map, the schema of its elements.
#[derive(Clone, Copy)]
pub enum Shape<'s> {
    /// `type: object` with `properties`, or with nothing that describes its content.
    Object,
    /// `type: object` with a schema as `additionalProperties`.
    Map(&'s dyn Schema),
    /// A schema with `type: array`. It holds the schema of the items and the list type.
    List(&'s dyn Schema, ListKind<'s>),
    String,
    /// A string with `format: byte`, which holds bytes that are base64-encoded in JSON.
    Bytes,
    /// A string with `format: duration`.
    Duration,
    /// A string with `format: date`.
    Date,
    /// A string with `format: date-time`.
    DateTime,
    Number,
    Integer,
    Boolean,
    /// An integer or a string: `x-kubernetes-int-or-string`.
    IntOrString,
    /// A value without a type (`x-kubernetes-preserve-unknown-fields`). Expressions cannot access it, but it counts when objects are
    /// compared.
    Unknown,
    /// Any JSON value. In every map within the value, an expression may spell a key with the escapes that are used for property names, such
    /// as `kube__dash__api` for `kube-api`.
    Any,
}

/// The schema of a token's claims and of a user in authentication rules. Field names are escaped in expressions: `claims.act__dash__as` is
/// the claim `act-as`.
pub struct EscapedJson;

impl Schema for EscapedJson {
    fn shape(&self) -> Shape<'_> {
        Shape::Any
    }

    fn property(&self, _: &str) -> Option<&dyn Schema> {
        Some(self)
    }

    fn for_each_required(&self, _: &mut dyn FnMut(&str, &dyn Schema)) {}

    fn is_nullable(&self) -> bool {
        true
    }

    fn max_size(&self) -> Option<i64> {
        None
    }
}

/// A list's `x-kubernetes-list-type`, which determines the meaning of `==` and `+` for that list.
#[derive(Clone, Copy, Debug)]
pub enum ListKind<'s> {
    Atomic,
    Set,
    /// A map list, with the keys from `x-kubernetes-list-map-keys`.
    Map(&'s [String]),
}

/// Returns the smallest number of bytes that a value of `schema` takes as JSON. It computes [`Schema::smallest_size`] from the schema's
/// type and its required properties.
pub fn smallest_size<S: Schema + ?Sized>(schema: &S) -> i64 {
    match schema.shape() {
        // `{}`, and for each required property its name, two quotes, a colon, a comma and its value.
        Shape::Object => {
            let mut size = 2;
            schema.for_each_required(&mut |name, property| {
                size += name.len() as i64 + property.smallest_size() + 4;
            });
            size
        }
        Shape::Map(_) | Shape::List(..) | Shape::String | Shape::Bytes => 2,
        Shape::Duration => 3,
        Shape::Date => 12,
        Shape::DateTime => 21,
        Shape::Boolean => 4,
        Shape::Number | Shape::Integer | Shape::IntOrString => 1,
        Shape::Unknown | Shape::Any => 0,
    }
}

/// The root schema of a resource. Its objects have `apiVersion`, `kind` and `metadata`, even if the wrapped schema does not declare them.
#[derive(Clone, Copy)]
pub struct Resource<'s>(pub &'s dyn Schema);

impl Schema for Resource<'_> {
    fn shape(&self) -> Shape<'_> {
        self.0.shape()
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        self.0.property(name)
    }

    fn for_each_required(&self, call: &mut dyn FnMut(&str, &dyn Schema)) {
        self.0.for_each_required(call);
    }

    fn is_nullable(&self) -> bool {
        self.0.is_nullable()
    }

    fn is_embedded_resource(&self) -> bool {
        true
    }

    fn max_size(&self) -> Option<i64> {
        self.0.max_size()
    }

    fn smallest_size(&self) -> i64 {
        self.0.smallest_size()
    }
}

/// The schemas of the fields that every resource has: `kind` and `apiVersion`, which are strings, and `metadata`, which has two string
/// fields.
enum Meta {
    Text,
    /// The schema of a name in `metadata`: a string of at most this many characters.
    Name(i64),
    Metadata,
    /// Metadata whose names have a maximum length.
    BoundedMetadata,
}

impl Schema for Meta {
    fn shape(&self) -> Shape<'_> {
        match self {
            Meta::Text | Meta::Name(_) => Shape::String,
            Meta::Metadata | Meta::BoundedMetadata => Shape::Object,
        }
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        match (self, name) {
            (Meta::BoundedMetadata, "name") => Some(&Meta::Name(253)),
            (Meta::BoundedMetadata, "generateName") => Some(&Meta::Name(252)),
            (Meta::Metadata, "name" | "generateName") => Some(&Meta::Text),
            _ => None,
        }
    }

    fn for_each_required(&self, _: &mut dyn FnMut(&str, &dyn Schema)) {}

    fn is_nullable(&self) -> bool {
        false
    }

    fn max_size(&self) -> Option<i64> {
        match self {
            Meta::Name(most) => Some(*most),
            _ => None,
        }
    }
}

fn is_text(schema: Option<&dyn Schema>) -> bool {
    schema.is_some_and(|schema| matches!(schema.shape(), Shape::String))
}

/// Returns whether the schema itself declares the string fields that every Kubernetes object has: `kind`, `apiVersion`, `metadata.name` and
/// `metadata.generateName`.
fn describes_resource(schema: &dyn Schema) -> bool {
    let metadata = schema.property("metadata");
    is_text(schema.property("kind"))
        && is_text(schema.property("apiVersion"))
        && metadata
            .is_some_and(|metadata| is_text(metadata.property("name")) && is_text(metadata.property("generateName")))
}

/// Returns the schema of the property `name` as CEL expressions see it. An embedded resource always has `kind`, `apiVersion` and
/// `metadata`, even if its schema does not declare them.
pub(crate) fn property<'s>(schema: &'s dyn Schema, name: &str) -> Option<&'s dyn Schema> {
    property_with(schema, name, &Meta::Metadata)
}

/// Like [`property`], for cost estimates. Since Kubernetes 1.37 they assume a maximum length for the names in `metadata`.
pub(crate) fn estimated_property<'s>(
    schema: &'s dyn Schema,
    name: &str,
    version: KubernetesVersion,
) -> Option<&'s dyn Schema> {
    let metadata = if version >= KubernetesVersion::V1_37 { &Meta::BoundedMetadata } else { &Meta::Metadata };
    property_with(schema, name, metadata)
}

fn property_with<'s>(schema: &'s dyn Schema, name: &str, metadata: &'static Meta) -> Option<&'s dyn Schema> {
    let always: &'static dyn Schema = match name {
        "kind" | "apiVersion" => &Meta::Text,
        "metadata" => metadata,
        _ => return schema.property(name),
    };
    if schema.is_embedded_resource() && !describes_resource(schema) {
        return Some(always);
    }
    schema.property(name)
}

/// Returns the maximum size of a value of this schema in a request: the length of a string, the number of items of a list, or the number of
/// entries of a map. Cost estimates use it.
pub(crate) fn most_elements(schema: &dyn Schema) -> u64 {
    const REQUEST: i64 = 3 * 1024 * 1024;
    let given = schema.max_size().map(|size| size.max(0));
    let most = match schema.shape() {
        Shape::String => match (given, schema.longest_choice()) {
            // A character needs at most four bytes.
            (Some(length), _) => length.saturating_mul(4),
            (None, Some(length)) => length as i64,
            (None, None) => REQUEST - 2,
        },
        Shape::IntOrString => given.map_or(REQUEST - 2, |length| length.saturating_mul(4)),
        Shape::Bytes => given.unwrap_or(REQUEST - 2),
        Shape::Duration | Shape::DateTime => 32,
        Shape::Date => 12,
        Shape::List(items, _) => given.unwrap_or_else(|| (REQUEST - 2) / (items.smallest_size() + 1)),
        Shape::Map(values) => given.unwrap_or_else(|| (REQUEST - 2) / (values.smallest_size() + 6)),
        Shape::Object | Shape::Number | Shape::Integer | Shape::Boolean | Shape::Unknown | Shape::Any => 0,
    };
    most as u64
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn since_kubernetes_1_37_cost_estimates_assume_a_maximum_length_for_metadata_name() {
        for (version, is_bounded) in [(KubernetesVersion::V1_36, false), (KubernetesVersion::V1_37, true)] {
            let resource = Resource(&Meta::Text);
            let metadata = estimated_property(&resource, "metadata", version).expect("a resource has metadata");
            let name = metadata.property("name").expect("metadata has a name");
            assert_eq!(most_elements(name) == 4 * 253, is_bounded, "{version}");
        }
    }
}
