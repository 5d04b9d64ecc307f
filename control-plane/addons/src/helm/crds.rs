//! The CustomResourceDefinitions of `HelmChart` and `HelmChartConfig`, with the fields that k3s gives them.

use api_client::{Client, Verb};
use api_machinery::Status;
use serde_json::{Map, Value, json};

use super::record::INSTALLED_IN;
use super::{GROUP, write};
use crate::objects::{Api, CRD};

pub const PLURALS: [&str; 2] = ["helmcharts", "helmchartconfigs"];
const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const STATUS: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties";
const CONDITIONS: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/status/properties/conditions";

/// Creates the HelmChart and HelmChartConfig CRDs if they are missing. An existing CRD only gets the fields that its status lacks. If it is
/// so old that its schema has no conditions, it is patched with the whole definition.
pub async fn ensure(client: &Client) -> Result<(), Status> {
    let api = Api::new(client.clone());
    for (plural, wanted) in PLURALS.into_iter().zip([chart(), config()]) {
        let path = format!("{PATH}/{plural}.{GROUP}");
        let mut live = api.get_json(&path).await?;
        if live.is_null() {
            write(client, Verb::Post, PATH.into(), wanted).await?;
        } else if wanted.pointer(CONDITIONS).is_some() && live.pointer(CONDITIONS).is_none() {
            write(client, Verb::Patch, path, wanted).await?;
        } else if add_status_fields(&mut live) {
            let patch = json!({"spec": {"versions": live["spec"]["versions"]}});
            write(client, Verb::Patch, path, patch).await?;
        }
    }
    Ok(())
}

/// Adds the fields that Xebec writes to the schema of the status, and returns whether one was missing. Without `observedGeneration`,
/// `kubectl wait` accepts the conditions from before an edit.
fn add_status_fields(crd: &mut Value) -> bool {
    let mut add = |pointer: &str, name: &str, kind: &str| {
        let fields = crd.pointer_mut(pointer).and_then(Value::as_object_mut);
        fields.is_some_and(|fields| fields.insert(name.into(), typed(kind)).is_none())
    };
    add(&format!("{CONDITIONS}/items/properties"), "observedGeneration", "integer")
        | add(STATUS, INSTALLED_IN, "string")
}

/// Builds the schema of an object. Each row has the space-separated names of several fields, and the schema that they share.
fn object(rows: &[(&str, Value)]) -> Value {
    let fields = rows.iter().flat_map(|(names, schema)| names.split(' ').map(|name| (name.to_owned(), schema.clone())));
    json!({"type": "object", "properties": Map::from_iter(fields)})
}

fn typed(name: &str) -> Value {
    json!({"type": name})
}

fn array(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

fn one_of(words: &[&str]) -> Value {
    json!({"type": "string", "enum": words})
}

fn common_fields() -> Vec<(&'static str, Value)> {
    let secret =
        object(&[("name", typed("string")), ("keys", array(typed("string"))), ("ignoreUpdates", typed("boolean"))]);
    vec![
        ("values", json!({"x-kubernetes-preserve-unknown-fields": true})),
        ("valuesContent", typed("string")),
        ("valuesSecrets", array(secret)),
        ("failurePolicy", one_of(&["abort", "reinstall", "retry"])),
        ("serverSide", one_of(&["true", "false", "auto"])),
        ("forceConflicts", typed("boolean")),
    ]
}

fn chart() -> Value {
    let mut spec = common_fields();
    spec.extend([
        ("targetNamespace chart version repo repoCA chartContent timeout helmVersion jobImage", typed("string")),
        (
            "createNamespace bootstrap takeOwnership authPassCredentials insecureSkipTLSVerify plainHTTP",
            typed("boolean"),
        ),
        ("repoCAConfigMap authSecret dockerRegistrySecret", object(&[("name", typed("string"))])),
        ("podSecurityContext securityContext", json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})),
        ("set", json!({"type": "object", "additionalProperties": {"x-kubernetes-int-or-string": true}})),
        ("backOffLimit", typed("integer")),
        ("driver", one_of(&["secret", "configmap"])),
    ]);
    let condition =
        object(&[("type status reason message", typed("string")), ("observedGeneration", typed("integer"))]);
    let status = object(&[
        ("jobName digest", typed("string")),
        (INSTALLED_IN, typed("string")),
        ("conditions", array(condition)),
    ]);
    let columns = [
        ("Chart", ".spec.chart"),
        ("Version", ".spec.version"),
        ("TargetNamespace", ".spec.targetNamespace"),
        ("Ready", ".status.conditions[?(@.type=='Ready')].status"),
        ("Failed", ".status.conditions[?(@.type=='Failed')].status"),
    ];
    let mut crd = definition("HelmChart", "hc", object(&[("spec", object(&spec)), ("status", status)]));
    let version = &mut crd["spec"]["versions"][0];
    version["subresources"] = json!({"status": {}});
    version["additionalPrinterColumns"] =
        Value::from_iter(columns.map(|(name, path)| json!({"name": name, "type": "string", "jsonPath": path})));
    crd
}

fn config() -> Value {
    definition("HelmChartConfig", "hcc", object(&[("spec", object(&common_fields()))]))
}

fn definition(kind: &str, short_name: &str, schema: Value) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": CRD,
        "metadata": {"name": format!("{plural}.{GROUP}")},
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural, "shortNames": [short_name]},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_fields_are_added_only_to_crds_that_lack_them() {
        let (mut imported, mut older) = (chart(), chart());
        *imported.pointer_mut(CONDITIONS).unwrap() = array(object(&[("type", typed("string"))]));
        older.pointer_mut(STATUS).unwrap().as_object_mut().unwrap().shift_remove(INSTALLED_IN);
        assert!(add_status_fields(&mut imported) && add_status_fields(&mut older));
        for mut crd in [imported, older, chart(), config()] {
            assert!(!add_status_fields(&mut crd));
        }
    }
}
