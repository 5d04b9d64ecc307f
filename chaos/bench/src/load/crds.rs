//! The CRDs that a benchmark installs. They are read from a folder, or generated to match the number and size of the CRDs in common
//! operators' Helm charts.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};
use testbed::Random;

use super::kinds::{self, Kind};
use super::{Session, Size};
use crate::definitions::{folder, made};

/// The number of CRDs that the benchmark generates, including the five whose custom resources it writes.
const COUNT: usize = 64;
/// The size in bytes of the unused optional fields that pad each object in a generated CRD's schema.
const OPTIONAL_BYTES: usize = 4000;

#[derive(Args)]
pub struct CrdSource {
    /// A folder of CRDs in YAML, to install instead of generated CRDs. Any CRD that the benchmark needs and the folder lacks is still
    /// generated.
    #[arg(long, value_name = "DIR")]
    crds: Option<PathBuf>,
}

pub struct Crd {
    pub path: String,
    /// The API path of the CRD's objects in all namespaces, in the stored version.
    pub objects: String,
    pub object: Value,
}

impl CrdSource {
    /// Returns the CRDs, except those that need a conversion webhook.
    pub fn read(&self, size: Size) -> Result<Vec<Crd>> {
        let mut crds = match &self.crds {
            Some(from) => folder::originals(from)?,
            None => (kinds::ALL.len()..size.of(COUNT)).map(made::crd).collect(),
        };
        crds.retain(|crd| crd["spec"]["conversion"]["strategy"] != "Webhook");
        for kind in kinds::ALL {
            let name = kind.crd_name();
            if !crds.iter().any(|crd| crd["metadata"]["name"] == name.as_str()) {
                crds.push(generate(kind));
            }
        }
        crds.into_iter().map(Crd::new).collect()
    }
}

impl Crd {
    fn new(object: Value) -> Result<Self> {
        let name = object["metadata"]["name"].as_str().context("a CRD has no name")?;
        let (plural, group) =
            name.split_once('.').with_context(|| format!("the name of the CRD {name} has no group"))?;
        let mut versions = object["spec"]["versions"].as_array().into_iter().flatten();
        let stored = versions.find(|version| version["storage"] == true).and_then(|version| version["name"].as_str());
        let stored = stored.with_context(|| format!("the CRD {name} has no stored version"))?;
        Ok(Self {
            path: format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
            objects: format!("/apis/{group}/{stored}/{plural}"),
            object,
        })
    }
}

/// Applies the CRDs, and waits until all masters serve them.
pub async fn install(session: &Session, crds: &[Crd]) -> Result<()> {
    println!("  {} CRDs are installed", crds.len());
    session.each(crds.len(), async |n| session.dynamic("helm", n).apply(&crds[n].path, &crds[n].object).await).await?;
    for crd in crds {
        session.wait_until_served(&crd.objects).await?;
    }
    Ok(())
}

fn generate(kind: &Kind) -> Value {
    let example = json!({"spec": (kind.spec)(0), "status": (kind.status)(0)});
    let mut random = Random::new(0);
    let schema = json!({"type": "object", "required": ["spec"], "properties": {
        "apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"},
        "spec": schema(&mut random, "spec", &example["spec"]), "status": schema(&mut random, "status", &example["status"]),
    }});
    let subresources = if kind.has_status_subresource { json!({"status": {}}) } else { json!({}) };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": kind.crd_name()},
        "spec": {
            "group": kind.group, "scope": "Namespaced", "names": {"kind": kind.kind, "plural": kind.plural},
            "versions": [{
                "name": kind.version, "served": true, "storage": true, "subresources": subresources, "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}

/// Returns a schema for the field `name` that describes every part of the example, so that the server validates and prunes all of it.
fn schema(random: &mut Random, name: &str, example: &Value) -> Value {
    match example {
        _ if name == "conditions" => conditions(),
        _ if name == "parameters" => {
            json!({"type": "object", "additionalProperties": {"type": "string"}})
        }
        Value::Object(fields) => {
            let mut object = made::object(random, 1, OPTIONAL_BYTES);
            for (name, field) in fields {
                object["properties"][name] = schema(random, name, field);
            }
            object
        }
        Value::Array(_) => json!({"type": "array", "items": schema(random, "", &example[0])}),
        Value::String(text) if text.parse::<Timestamp>().is_ok() => {
            json!({"type": "string", "format": "date-time"})
        }
        Value::String(_) | Value::Null => json!({"type": "string"}),
        Value::Number(_) => json!({"type": "integer", "format": "int64"}),
        Value::Bool(_) => json!({"type": "boolean"}),
    }
}

/// Returns the schema of a list of `metav1.Condition`.
fn conditions() -> Value {
    json!({
        "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"],
        "items": {"type": "object", "required": ["type", "status"], "properties": {
            "type": {"type": "string", "maxLength": 316}, "status": {"type": "string", "enum": ["True", "False", "Unknown"]},
            "reason": {"type": "string", "maxLength": 1024, "pattern": "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"},
            "message": {"type": "string", "maxLength": 32768}, "observedGeneration": {"type": "integer", "format": "int64", "minimum": 0},
            "lastTransitionTime": {"type": "string", "format": "date-time"},
        }},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describes(schema: &Value, value: &Value) -> bool {
        match value {
            Value::Object(fields) => fields.iter().all(|(name, field)| {
                describes(schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]), field)
            }),
            Value::Array(items) => items.iter().all(|item| describes(&schema["items"], item)),
            Value::Number(_) => schema["type"] == "integer",
            Value::Bool(_) => schema["type"] == "boolean",
            _ => schema["type"] == "string",
        }
    }

    #[test]
    fn a_generated_schema_prunes_nothing_that_the_loads_write() {
        for kind in kinds::ALL {
            let crd = generate(kind);
            let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            for number in 0..10 {
                let object = json!({"spec": (kind.spec)(number), "status": (kind.status)(number)});
                assert!(describes(schema, &object), "{} {number}", kind.kind);
            }
            assert!(!describes(schema, &json!({"spec": {"misspelt": 1}})));
        }
    }
}
