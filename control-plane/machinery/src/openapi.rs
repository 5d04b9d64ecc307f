//! The OpenAPI documents of the API: one v3 document per group and version, their index, and one v2 document for the whole API.
//!
//! They are generated from the table of kinds and the schema table; descriptions come from `descriptions`. Documents are big (the core
//! group's is two megabytes), so they are written piece by piece to a writer and never held as a tree. The caller may cache the compressed
//! bytes. This module must not know HTTP.
//!
//! Upstream: `vendor/k8s.io/kube-openapi/pkg/builder3`.

mod custom;
mod definitions;
mod descriptions;
mod enums;
mod operations;
mod parameters;
mod protobuf;
mod v2;

use std::collections::BTreeSet;
use std::io::{self, Write};

use serde_json::{Map, Value, json};

use crate::kind::{Kind, KindTable};
use crate::schema::{Schema, TypeId};
use definitions::{Dialect, Writer};
use operations::GroupVersion;

pub use custom::{CustomKind, custom_definition_name, field_description, write_custom_openapi_v3};
pub use v2::{OpenApiParts, openapi_v2, openapi_v2_protobuf};

/// Returns the index that is served at `/openapi/v3`. It lists the URL of every document, and each URL includes a hash of the inputs from
/// which the document is generated.
pub fn openapi_v3_index(table: &KindTable) -> Value {
    let mut paths = Map::new();
    for path in document_paths(table) {
        let hash = hash(table, &path);
        let url = format!("/openapi/v3/{path}?hash={hash}");
        paths.insert(path, json!({"serverRelativeURL": url}));
    }
    json!({"paths": paths})
}

/// Returns the hash that the OpenAPI v3 index lists for the document at `path` (such as `apis/apps/v1`), or `None` if there is no such
/// document. The hash is used for the `ETag` header and for requests that name a hash.
pub fn openapi_v3_hash(table: &KindTable, path: &str) -> Option<String> {
    document_paths(table).iter().any(|known| known == path).then(|| hash(table, path))
}

/// Writes the OpenAPI v3 document at `path` (`api/v1`, `apis/apps/v1`, `apis/apps`) as JSON. Returns `false` if there is none.
///
/// # Errors
///
/// Returns the writer's error.
pub fn write_openapi_v3(table: &KindTable, path: &str, out: &mut dyn Write) -> io::Result<bool> {
    if !document_paths(table).iter().any(|known| known == path) {
        return Ok(false);
    }
    let schema = Schema::of(table.features().version());
    let parts: Vec<&str> = path.split('/').collect();
    let paths = match parts[..] {
        ["api", version] => version_paths(table, "", version),
        ["apis", group, version] => version_paths(table, group, version),
        _ => vec![operations::discovery(&parts)],
    };
    let group_version = match parts[..] {
        ["api", version] => Some(("", version)),
        ["apis", group, version] => Some((group, version)),
        _ => None,
    };
    let mut expected = BTreeSet::new();
    out.write_all(br#"{"openapi":"3.0.0","info":{"title":"Kubernetes","version":"unversioned"},"paths":{"#)?;
    for (index, (path, item)) in paths.iter().enumerate() {
        let mut item = item.clone();
        collect_references(schema, &mut item, &mut expected);
        write_entry(out, index, path, &item)?;
    }
    out.write_all(br#"},"components":{"schemas":{"#)?;
    let writer = Writer::new(schema, Dialect::V3, group_version);
    for (index, id) in closure(schema, expected).into_iter().enumerate() {
        write_entry(out, index, schema.definition(id).name, &writer.definition(id))?;
    }
    out.write_all(br#"},"securitySchemes":{"BearerToken":"#)?;
    serde_json::to_writer(&mut *out, &bearer_token())?;
    out.write_all(b"}}}")?;
    Ok(true)
}

fn bearer_token() -> Value {
    json!({"type": "apiKey", "in": "header", "name": "authorization", "description": "A bearer token"})
}

/// Returns the sorted paths of all OpenAPI v3 documents, such as `api/v1` and `apis/apps/v1`.
fn document_paths(table: &KindTable) -> Vec<String> {
    let mut paths = vec!["api".to_owned(), "apis".to_owned(), "version".to_owned()];
    for group in table.groups() {
        // Groups of custom resources have no document of their own, only their versions.
        if !group.is_empty() && !is_custom(table, group) {
            paths.push(format!("apis/{group}"));
        }
        paths.extend(table.versions(group).into_iter().map(|version| GroupVersion { group, version }.path()));
    }
    paths.sort();
    paths
}

fn is_custom(table: &KindTable, group: &str) -> bool {
    let mut versions = table.versions(group).into_iter();
    versions.all(|version| {
        let kinds = table.in_version(group, version);
        kinds.iter().all(|kind| kind.is_custom())
    })
}

/// Returns all URL paths of an API group version, sorted, each with its OpenAPI path item.
fn version_paths(table: &KindTable, group: &str, version: &str) -> Vec<(String, Value)> {
    let group_version = GroupVersion { group, version };
    let mut paths = vec![operations::resources(group_version)];
    for kind in table.in_version(group, version) {
        paths.extend(operations::kind_paths(kind, group_version, table.features()));
    }
    paths.sort_by(|(a, _), (b, _)| a.cmp(b));
    paths
}

fn write_entry(out: &mut dyn Write, index: usize, name: &str, value: &Value) -> io::Result<()> {
    if index > 0 {
        out.write_all(b",")?;
    }
    serde_json::to_writer(&mut *out, name)?;
    out.write_all(b":")?;
    serde_json::to_writer(out, value)?;
    Ok(())
}

/// Adds to `found` the definitions that any `$ref` in `value` refers to.
fn collect_references(schema: &Schema, value: &mut Value, found: &mut BTreeSet<TypeId>) {
    match value {
        Value::Object(map) => {
            if let Some(Value::String(target)) = map.get("$ref") {
                let name = target.rsplit('/').next().unwrap_or_default();
                found.extend(schema.named(name));
            }
            map.values_mut().for_each(|value| collect_references(schema, value, found));
        }
        Value::Array(items) => items.iter_mut().for_each(|value| collect_references(schema, value, found)),
        _ => {}
    }
}

/// Returns the schema definitions in `expected`, together with all definitions that they refer to directly or indirectly, sorted by name.
fn closure(schema: &Schema, expected: BTreeSet<TypeId>) -> BTreeSet<TypeId> {
    let mut known = BTreeSet::new();
    let mut open: Vec<TypeId> = expected.into_iter().collect();
    while let Some(id) = open.pop() {
        if known.insert(id) {
            let fields = &schema.definition(id).fields;
            open.extend(fields.iter().filter_map(|field| definitions::reference(schema, field.ty)));
        }
    }
    known
}

/// Returns an FNV-1a hash of all inputs of the OpenAPI document at `path`: the tables that are compiled in, and the entries of `table` for
/// the document's kinds.
fn hash(table: &KindTable, path: &str) -> String {
    let mut state = [0xcbf2_9ce4_8422_2325_u64, 0x9e37_79b9_7f4a_7c15];
    let mut feed = |bytes: &[u8]| {
        for byte in bytes {
            for word in &mut state {
                *word = (*word ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
            }
        }
    };
    feed(env!("CARGO_PKG_VERSION").as_bytes());
    feed(&table.features().version().minor().to_le_bytes());
    feed(&Schema::fingerprint().to_le_bytes());
    feed(&descriptions::fingerprint().to_le_bytes());
    feed(enums::TABLE.as_bytes());
    feed(path.as_bytes());
    let (group, version) = match path.split('/').collect::<Vec<_>>()[..] {
        ["api", version] => (String::new(), version.to_owned()),
        ["apis", group, version] => (group.to_owned(), version.to_owned()),
        _ => Default::default(),
    };
    for kind in table.in_version(&group, &version) {
        feed(row(kind).as_bytes());
    }
    format!("{:016X}{:016X}", state[0], state[1])
}

/// Serializes the properties of a kind that its OpenAPI paths depend on, for the document's hash.
fn row(kind: &Kind) -> String {
    let parts = (&kind.kind, &kind.plural, kind.namespaced, kind.verbs, &kind.subresources, &kind.definition);
    format!("{parts:?}")
}

#[cfg(test)]
mod tests;
