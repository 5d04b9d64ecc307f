//! The schema of every built-in type as one compact table: fields, JSON types, defaults, list types and merge keys.
//!
//! Decoding, defaulting, strategic merge, structured merge, OpenAPI and the codecs all use this table, instead of having code for each
//! kind. The module describes only types. It contains no rules of particular kinds, and nothing about requests or storage.
//!
//! Upstream: `api/openapi-spec/v3`.

mod base64;
mod decode;
mod default;
mod empty;
mod json;
mod references;
mod table;
mod time;
mod zero;

use features::{Gate, KubernetesVersion};
use serde_json::Value;

use crate::versions::PerVersion;

pub use decode::{DecodeError, Form, StrictError, decode, decode_reporting_empty, strict_decoding_message, value_name};
pub use default::apply_defaults;
pub use empty::EmptyField;
pub use json::{ParsedJson, SyntaxError, in_document_order, parse_json, parse_stored};
pub use references::{Reference, References, Referent};
pub use time::{TimeError, parse_time};
pub use zero::forget_empty_lists;

/// The generated table (`scripts/generate-schema.py`), inflated on first use.
static TABLE: &[u8] = include_bytes!("../data/schema.txt.gz");

/// The identifier of a definition (a struct type) in the schema table. Identifiers are the same in all versions of Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TypeId(pub(crate) u32);

/// The identifier of a list type in the schema table: its element type, list type and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ListId(pub(crate) u32);

/// The identifier of a map type in the schema table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MapId(pub(crate) u32);

/// The type of a value as the API's Go types define it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    String,
    /// A byte string, which is base64 in JSON.
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    Quantity,
    IntOrString,
    /// A timestamp in RFC 3339 with whole seconds.
    Time,
    /// A timestamp in RFC 3339 with microseconds.
    MicroTime,
    Struct(TypeId),
    List(ListId),
    /// A map with string keys.
    Map(MapId),
}

/// How a list merges in server-side apply (`x-kubernetes-list-type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListType {
    Atomic,
    Set,
    Map,
}

/// The schema of a list: its element type and how it is merged.
#[derive(Debug)]
pub struct List {
    pub item: Type,
    /// The list type that the published schema declares. `None` means atomic.
    pub list_type: Option<ListType>,
    /// The list's `x-kubernetes-list-map-keys`. It is empty unless the list's type is [`ListType::Map`].
    pub keys: Box<[&'static str]>,
}

/// The schema of a map with string keys.
#[derive(Debug)]
pub struct Map {
    pub value: Type,
}

/// The form of a definition: a struct, arbitrary JSON or a scalar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefinitionForm {
    /// An object with the listed fields.
    Struct,
    /// Any JSON value, kept as it is (RawExtension, FieldsV1, JSON).
    Any,
    /// A type such as Quantity or Time. It has its own definition in the published schema, but the fields that use it have a scalar
    /// [`Type`].
    Scalar,
}

/// Whether a map or struct is merged field by field or as a whole (`x-kubernetes-map-type`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapType {
    Granular,
    Atomic,
}

/// A group, version and kind under which a definition is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DefinitionKind {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
}

/// The schema of one named type of the API.
#[derive(Debug)]
pub struct Definition {
    /// The name as published in OpenAPI, such as `io.k8s.api.apps.v1.Deployment`.
    pub name: &'static str,
    pub form: DefinitionForm,
    /// The `x-kubernetes-map-type` declared on the definition itself, if any.
    pub map_type: Option<MapType>,
    /// Whether OpenAPI publishes the definition without a `type`.
    pub untyped: bool,
    pub kinds: Box<[DefinitionKind]>,
    /// `x-kubernetes-unions` as JSON text.
    pub unions: Option<&'static str>,
    /// The definition's fields, sorted by name.
    pub fields: Box<[Field]>,
    /// The indices into `fields` of the fields that upstream's encoder writes even when they have their zero value.
    pub(crate) always_encoded: Box<[u16]>,
    /// Whether this definition or any type nested in it declares a default.
    pub(crate) defaults_below: bool,
    /// Whether the schema's Kubernetes version has this definition. Definitions that it lacks are placeholders, which keep the identifiers
    /// equal in all versions.
    exists: bool,
}

/// One field of a definition.
#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    pub ty: Type,
    pub(crate) flags: u8,
    /// The field's protobuf number in upstream's Go struct, or 0 if it has none.
    pub number: u16,
    /// The `x-kubernetes-map-type` declared on the field, which overrides that of its type.
    pub map_type: Option<MapType>,
    /// The field's declared default, unless that is the zero value.
    pub default: Option<Box<Value>>,
    /// The field's `x-kubernetes-patch-strategy`.
    pub patch_strategy: Option<&'static str>,
    /// The field's `x-kubernetes-patch-merge-key`.
    pub patch_merge_key: Option<&'static str>,
    /// The embedded Go structs through which this field is inlined into its parent in JSON, if any. They are listed outermost first and
    /// separated by commas, each as `Name:protobuf-number`.
    pub inlined: Option<&'static str>,
    /// The name of the field's type in upstream's Go source, if that name cannot be derived from `ty`.
    pub go_type: Option<&'static str>,
    /// The feature gate without which the field is dropped.
    pub gate: Option<Gate>,
}

pub(crate) const REQUIRED: u8 = 1;
pub(crate) const POINTER: u8 = 2;
pub(crate) const OMIT_EMPTY: u8 = 4;
pub(crate) const OMIT_ZERO: u8 = 8;
pub(crate) const ZERO_DEFAULT: u8 = 16;

impl Field {
    /// Whether the published schema lists the field as required.
    pub fn required(&self) -> bool {
        self.flags & REQUIRED != 0
    }

    /// Returns whether the field is a pointer in Go, so that an absent value differs from the zero value.
    pub fn pointer(&self) -> bool {
        self.flags & POINTER != 0
    }

    /// Returns whether upstream's Go encoder omits the field when it is empty (`omitempty`).
    pub fn omit_empty(&self) -> bool {
        self.flags & OMIT_EMPTY != 0
    }

    /// Whether Go's encoder leaves the field out when it is the zero value.
    pub fn omit_zero(&self) -> bool {
        self.flags & OMIT_ZERO != 0
    }

    /// Whether OpenAPI publishes the type's zero value as default.
    pub fn zero_default(&self) -> bool {
        self.flags & ZERO_DEFAULT != 0
    }

    /// Whether the strategic merge patch strategy contains `strategy` (`merge`, `replace`, `retainKeys`).
    pub fn has_patch_strategy(&self, strategy: &str) -> bool {
        self.patch_strategy.is_some_and(|all| all.split(',').any(|one| one == strategy))
    }
}

impl Definition {
    /// The field of that exact name; names are case-sensitive as in upstream's decoder.
    pub fn field(&self, name: &str) -> Option<&Field> {
        // Initial and length rule out nearly all others without a call of `memcmp`.
        let initial = |name: &str| name.bytes().next();
        let first = self.fields.partition_point(|field| initial(field.name) < initial(name));
        self.fields[first..].iter().find(|field| field.name == name)
    }

    /// The type's name without package: `Deployment`.
    pub fn short_name(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// The name as Go prints the type: `v1.Deployment`.
    pub fn go_name(&self) -> &'static str {
        let short = self.short_name().len();
        let package = self.name[..self.name.len() - short - 1].rfind('.').map_or(0, |dot| dot + 1);
        &self.name[package..]
    }
}

/// The schema table, which describes all built-in types of one version of Kubernetes.
#[derive(Debug)]
pub struct Schema {
    version: KubernetesVersion,
    definitions: Box<[Definition]>,
    lists: Box<[List]>,
    maps: Box<[Map]>,
    /// Each group, version and kind with the ID of its type definition, sorted. One kind, such as `DeleteOptions`, may be served by several
    /// groups.
    kinds: Box<[(DefinitionKind, TypeId)]>,
}

impl Schema {
    /// Returns the schema table of the newest Kubernetes version. Use it only for what is the same in all versions, such as `ObjectMeta`
    /// and `Status`.
    pub fn newest() -> &'static Schema {
        Self::of(KubernetesVersion::NEWEST)
    }

    /// Returns the schema of the built-in types in a Kubernetes version. The first call for a version parses the embedded schema table,
    /// which takes on the order of milliseconds.
    pub fn of(version: KubernetesVersion) -> &'static Schema {
        static SCHEMAS: PerVersion<Schema> = PerVersion::new();
        SCHEMAS.get(version, || table::load(TABLE, version))
    }

    pub fn version(&self) -> KubernetesVersion {
        self.version
    }

    /// Returns a fingerprint that changes whenever the schema table changes. It consists of the checksum and the length in the trailer of
    /// the table's compressed data.
    pub fn fingerprint() -> u64 {
        TABLE.last_chunk::<8>().map_or(0, |tail| u64::from_le_bytes(*tail))
    }

    /// Returns the id of the schema definition for this group (empty for core), version and kind, or `None` if there is none.
    pub fn kind(&self, group: &str, version: &str, kind: &str) -> Option<TypeId> {
        let key = |kind: &DefinitionKind| (kind.kind, kind.group, kind.version);
        self.kinds
            .binary_search_by(|(known, _)| key(known).cmp(&(kind, group, version)))
            .ok()
            .map(|index| self.kinds[index].1)
    }

    /// Looks up a definition by the name under which OpenAPI publishes it.
    pub fn named(&self, name: &str) -> Option<TypeId> {
        self.definitions
            .binary_search_by(|definition| definition.name.cmp(name))
            .ok()
            .filter(|index| self.definitions[*index].exists)
            .map(|index| TypeId(index as u32))
    }

    pub fn definition(&self, id: TypeId) -> &Definition {
        &self.definitions[id.0 as usize]
    }

    pub fn list(&self, id: ListId) -> &List {
        &self.lists[id.0 as usize]
    }

    pub fn map(&self, id: MapId) -> &Map {
        &self.maps[id.0 as usize]
    }

    /// Returns every type definition with its id, sorted by name. Definitions that exist only in other Kubernetes versions are included,
    /// but have no fields and no kinds.
    pub fn definitions(&self) -> impl Iterator<Item = (TypeId, &Definition)> {
        self.definitions.iter().enumerate().map(|(index, definition)| (TypeId(index as u32), definition))
    }

    /// Returns the type at `path`, a sequence of field names that starts at the type `root`, or `None` if there is no such field. A list
    /// needs no index in the path, as in `["spec", "containers", "image"]`. For a map, any name leads to the type of its values.
    pub fn walk(&self, root: TypeId, path: &[&str]) -> Option<Type> {
        let mut ty = Type::Struct(root);
        for name in path {
            while let Type::List(list) = ty {
                ty = self.list(list).item;
            }
            ty = match ty {
                Type::Struct(id) => self.definition(id).field(name)?.ty,
                Type::Map(map) => self.map(map).value,
                _ => return None,
            };
        }
        Some(ty)
    }

    /// Returns the definition of a type, or of its innermost elements if it is a list or map.
    pub fn element_definition(&self, mut ty: Type) -> Option<TypeId> {
        loop {
            ty = match ty {
                Type::Struct(id) => return Some(id),
                Type::List(id) => self.list(id).item,
                Type::Map(id) => self.map(id).value,
                _ => return None,
            };
        }
    }
}
