//! The allowed values of the enum fields of built-in types, as `kubectl explain` lists them (see `data/README.md`).

use std::collections::HashMap;

use features::KubernetesVersion;
use serde_json::{Map, Value};

use crate::versions::{PerVersion, lines_of};

pub(super) static TABLE: &str = include_str!("../../data/enums.txt");

type Values = HashMap<(&'static str, &'static str), &'static str>;

/// Returns the allowed values of enum fields as JSON, by definition and field.
fn values(version: KubernetesVersion) -> &'static Values {
    static VALUES: PerVersion<Values> = PerVersion::new();

    VALUES.get(version, || {
        let rows = lines_of(TABLE, version).filter_map(|line| {
            let (definition, rest) = line.split_once(' ')?;
            let (field, values) = rest.split_once(' ')?;
            Some(((definition, field), values))
        });
        rows.collect()
    })
}

/// Adds the field's allowed values, if it has a fixed set, to its OpenAPI schema as `enum`. For a list or map, they are added to the schema
/// of its items or values.
pub(super) fn add(
    version: KubernetesVersion,
    definition: &'static str,
    field: &'static str,
    schema: &mut Map<String, Value>,
) {
    let Some(values) = values(version).get(&(definition, field)) else {
        return;
    };
    let values: Value = serde_json::from_str(values).expect("compiled-in enums are JSON");
    let mut inner = ["items", "additionalProperties"].into_iter();
    match inner.find(|name| schema.contains_key(*name)) {
        Some(name) => schema[name]["enum"] = values,
        None => drop(schema.insert("enum".to_owned(), values)),
    }
}
