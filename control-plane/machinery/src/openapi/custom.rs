//! OpenAPI documents of kinds that are defined at run time. Their paths are generated like those of built-in kinds, and their definitions
//! are passed in.

use std::collections::BTreeSet;
use std::io::{self, Write};

use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::definitions::{Dialect, Writer};
use super::operations::{GroupVersion, kind_paths};
use super::v2::path_item;
use super::{closure, collect_references, write_entry};
use crate::kind::{Kind, KindTable, Subresource};
use crate::schema::Schema;

/// One version of a custom resource kind, as its OpenAPI document needs it.
#[derive(Debug, Clone, Copy)]
pub struct CustomKind<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    pub plural: &'a str,
    pub namespaced: bool,
    pub has_status: bool,
    pub has_scale: bool,
}

/// The name of the definition of a kind that is not built in: `org.example.v1.Widget`.
pub fn custom_definition_name(group: &str, version: &str, kind: &str) -> String {
    let domain: Vec<&str> = group.rsplit('.').collect();
    format!("{}.{version}.{kind}", domain.join("."))
}

/// Returns the OpenAPI description of a field of a built-in type. The lookup unpacks the stored descriptions, so callers should cache the
/// result.
///
/// The text is that of the newest Kubernetes version.
pub fn field_description(definition: &str, field: &str) -> Option<String> {
    let mut text = super::descriptions::Descriptions::load(KubernetesVersion::NEWEST).definition(definition);
    text.fields.remove(field)
}

impl CustomKind<'_> {
    /// Converts this custom kind to a `Kind`. The result supports the same operations as a built-in kind, and has the `status` and `scale`
    /// subresources if the CRD enables them.
    fn row(&self, features: Features) -> Kind {
        let table = KindTable::of(features);
        let like = table.kind("apps", "Deployment");
        let like = Kind::clone(like.expect("Deployment is built in"));
        let kept = |subresource: &Subresource| match &*subresource.name {
            "status" => self.has_status,
            "scale" => self.has_scale,
            _ => false,
        };
        let mut subresources = like.subresources.clone();
        subresources.retain(kept);
        for subresource in &mut subresources {
            if subresource.name == "status" {
                subresource.kind = self.kind.to_owned().into();
            }
        }
        Kind {
            group: self.group.to_owned().into(),
            kind: self.kind.to_owned().into(),
            plural: self.plural.to_owned().into(),
            namespaced: self.namespaced,
            versions: vec![self.version.to_owned().into()],
            subresources,
            ..like
        }
    }

    fn paths(&self, features: Features) -> Vec<(String, Value)> {
        let (group, version) = (self.group, self.version);
        let mut paths = kind_paths(&self.row(features), GroupVersion { group, version }, features);
        // Upstream reports nothing of the deprecated paths for watches here.
        paths.retain(|(path, _)| !path.contains("/watch/"));
        paths
    }

    /// Returns the kind's paths in the OpenAPI v2 document.
    pub fn openapi_v2_paths(&self, features: Features) -> impl Iterator<Item = (String, Value)> {
        let paths = self.paths(features).into_iter();
        paths.map(|(path, item)| (path, path_item(item)))
    }
}

/// Writes the OpenAPI v3 document of a group and version that has only custom kinds. `definitions` holds the schemas of the kinds and their
/// lists, each under its [`custom_definition_name`].
///
/// # Errors
///
/// Returns the writer's error.
pub fn write_custom_openapi_v3(
    group: &str,
    version: &str,
    kinds: &[CustomKind<'_>],
    definitions: &[(String, Value)],
    features: Features,
    out: &mut dyn Write,
) -> io::Result<()> {
    let schema = Schema::of(features.version());
    let mut expected = BTreeSet::new();
    out.write_all(br#"{"openapi":"3.0.0","info":{"title":"Kubernetes CRD Swagger","version":"v0.1.0"},"paths":{"#)?;
    let paths = kinds.iter().flat_map(|kind| kind.paths(features));
    for (index, (path, mut item)) in paths.enumerate() {
        collect_references(schema, &mut item, &mut expected);
        write_entry(out, index, &path, &item)?;
    }
    out.write_all(br#"},"components":{"schemas":{"#)?;
    for (index, (name, definition)) in definitions.iter().enumerate() {
        collect_references(schema, &mut definition.clone(), &mut expected);
        write_entry(out, index, name, definition)?;
    }
    let writer = Writer::new(schema, Dialect::V3, Some((group, version)));
    for (index, id) in closure(schema, expected).into_iter().enumerate() {
        let definition = writer.definition(id);
        let name = schema.definition(id).name;
        write_entry(out, definitions.len() + index, name, &definition)?;
    }
    out.write_all(b"}}}")
}
