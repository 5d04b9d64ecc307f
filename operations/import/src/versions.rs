//! Converts a built-in object from the version in which kube-apiserver has stored it to the version in which Xebec stores it.
//!
//! Old versions occur because upstream keeps storing a kind in its beta version for one release after the kind has become stable, and
//! always stores CRDs as beta. It also never rewrites a stored object by itself.
//!
//! Upstream: `pkg/kubeapiserver/default_storage_factory_builder.go`.

mod endpoint_slice;

use api_machinery::{
    Form, Kind, ObjectExt, ObjectMutExt, ProtobufError, Schema, apply_defaults, decode, decode_protobuf, is_protobuf,
    parse_stored,
};
use features::{Features, KubernetesVersion};
use prost::Message;
use serde_json::{Value, json};

use crate::ConvertError;

const BETA_CRD: &str = "apiextensions.k8s.io/v1beta1";

/// The features with which objects are converted and defaulted. The oldest version adds no field that the new cluster might lack.
const FEATURES: Features = Features::of(KubernetesVersion::OLDEST);

/// Decodes an imported object and applies its defaults, using the oldest supported Kubernetes schema that has all of the object's fields.
/// That way the object gains no field that the source cluster's Kubernetes version lacks. The source's version cannot be used directly,
/// because it is known only once all objects have been read. Returns `None` if no schema has the object's kind.
fn completed(kind: &Kind, object: &Value) -> Result<Option<Value>, ConvertError> {
    let mut found = None;
    for schema in KubernetesVersion::SUPPORTED.map(Schema::of) {
        let Some(id) = schema.kind(&kind.group, &kind.storage_version, object.kind()) else {
            continue;
        };
        let mut decoded = object.clone();
        let unknown = decode(schema, id, &mut decoded, Form::Complete)
            .map_err(|error| ConvertError::Damaged(error.to_string()))?;
        // Fields that no version has are no reason to prefer a newer schema.
        if found.as_ref().is_none_or(|(lost, _)| unknown.len() < *lost) {
            apply_defaults(schema, id, &mut decoded);
            found = Some((unknown.len(), decoded));
        }
        if unknown.is_empty() {
            break;
        }
    }
    Ok(found.map(|(_, decoded)| decoded))
}

/// Returns whether an object of `kind` that is stored as `api_version` can be decoded as `v1`. That is so if both versions have the same
/// fields, apart from the few that the import converts explicitly.
fn reads_as_v1(api_version: &str, kind: &str) -> bool {
    match api_version.split_once('/').unwrap_or_default() {
        ("flowcontrol.apiserver.k8s.io", version) => version.starts_with("v1beta"),
        ("resource.k8s.io", "v1beta2") => true,
        ("resource.k8s.io", "v1beta1") => kind == "DeviceClass",
        ("networking.k8s.io", "v1beta1") => kind != "Ingress",
        ("apps" | "extensions", _) => false,
        (_, version) => version == "v1beta1",
    }
}

/// Decodes a stored built-in object and applies the current defaults, as a current kube-apiserver would.
pub fn built_in(kind: &Kind, stored: &[u8]) -> Result<Value, ConvertError> {
    let v1 = kind.api_version("v1");
    let (mut object, written_as) = if is_protobuf(stored) {
        from_protobuf(stored, &v1)?
    } else {
        let object = parse_stored(stored).filter(Value::is_object).ok_or(ConvertError::Encoding)?;
        let api_version = object.api_version().to_owned();
        (object, api_version)
    };
    if reads_as_v1(&written_as, &kind.kind) {
        object.set(&["apiVersion"], v1);
    }
    match written_as.as_str() {
        BETA_CRD => crd_to_v1(&mut object),
        endpoint_slice::BETA => endpoint_slice::to_v1(&mut object),
        "policy/v1beta1" => budget_to_v1(&mut object),
        _ => {}
    }
    api_server::to_storage_version(&mut object, FEATURES);
    if object.api_version() != kind.api_version(&kind.storage_version) {
        return Err(ConvertError::Version(written_as));
    }
    let mut object = completed(kind, &object)?.ok_or(ConvertError::Version(written_as))?;
    validation::strategy_for(&kind.group, &kind.kind, FEATURES).default(&mut object);
    object.remove_field(&["metadata", "selfLink"]);
    object.remove_field(&["metadata", "resourceVersion"]);
    Ok(object)
}

/// Decodes a stored protobuf object, and returns it with the version that it was written in.
fn from_protobuf(stored: &[u8], v1: &str) -> Result<(Value, String), ConvertError> {
    let newest = Schema::of(KubernetesVersion::NEWEST);
    let read = |bytes: &[u8]| decode_protobuf(newest, bytes, ("", ""));
    let damaged = |error: ProtobufError| ConvertError::Damaged(error.to_string());
    match read(stored) {
        Ok(object) => {
            let api_version = object.api_version().to_owned();
            Ok((object, api_version))
        }
        Err(ProtobufError::Kind { api_version, kind })
            if api_version != BETA_CRD && reads_as_v1(&api_version, &kind) =>
        {
            let mut bytes = match api_version.as_str() {
                endpoint_slice::BETA => endpoint_slice::renumbered(stored).ok_or(ConvertError::Encoding)?,
                _ => stored.to_vec(),
            };
            // Field 1 of the envelope's field 1 is the apiVersion, and in protobuf the last occurrence counts.
            bytes.extend(v1.to_owned().encode_to_vec().encode_to_vec());
            Ok((read(&bytes).map_err(damaged)?, api_version))
        }
        Err(ProtobufError::Kind { api_version, .. }) => Err(ConvertError::Version(api_version)),
        Err(error) => Err(damaged(error)),
    }
}

fn rename(object: &mut Value, from: &[&str], to: &[&str]) {
    if let Some(value) = object.remove_field(from) {
        object.set(to, value);
    }
}

/// Converts a CRD from `v1beta1` to `v1`. The fields that `v1beta1` holds once in `spec` for all versions are copied into each version.
fn crd_to_v1(crd: &mut Value) {
    let Some(spec) = crd.get_mut("spec") else {
        return;
    };
    spec.set_default(&["preserveUnknownFields"], true);
    if let Some(name) = spec.remove_field(&["version"]) {
        spec.set_default(&["versions"], json!([{"name": name, "served": true, "storage": true}]));
    }
    for (from, to) in
        [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")]
    {
        rename(spec, &["conversion", from], &["conversion", "webhook", to]);
    }
    rename(spec, &["validation"], &["schema"]);
    let common = ["schema", "subresources", "additionalPrinterColumns", "selectableFields"];
    let common = common.map(|field| Some((field, spec.remove_field(&[field])?)));
    for version in items(spec, "versions") {
        for (field, value) in common.iter().flatten() {
            version.set(&[field], value.clone());
        }
        for column in items(version, "additionalPrinterColumns") {
            rename(column, &["JSONPath"], &["jsonPath"]);
        }
    }
}

fn items<'a>(object: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Converts a PodDisruptionBudget's selector from `v1beta1` to `v1`. An empty selector selects no pods in `v1beta1`, but all pods in `v1`.
/// Each version uses a requirement on a reserved label to express what the empty selector means in the other version.
fn budget_to_v1(budget: &mut Value) {
    let reserved = |operator: &str| json!({"matchExpressions": [{"key": "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match", "operator": operator}]});
    match budget.pointer_mut("/spec/selector") {
        Some(selector) if *selector == json!({}) => *selector = reserved("Exists"),
        Some(selector) if *selector == reserved("DoesNotExist") => *selector = json!({}),
        _ => {}
    }
}
