//! Reads the manifest of a static pod with the API server's own decoding, defaulting and validation. The node agent receives this as a
//! callback, because it does not depend on the control plane.
//!
//! Upstream: `pkg/kubelet/config/common.go`.

use std::error::Error;
use std::path::Path;

use api_machinery::{
    DecodeError, Form, MIRROR_ANNOTATION, ObjectExt, ObjectMutExt, Schema, aggregate_message, apply_defaults, decode,
    dns_subdomain_errors, validate_meta_create,
};
use aws_lc_rs::digest::{SHA256, digest};
use features::Features;
use file_util::text_file;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;

/// The metadata fields that are taken from a static pod's manifest. Other fields appear only in files that `kubectl get -o yaml` wrote.
const OWN_METADATA: [&str; 4] = ["name", "namespace", "labels", "annotations"];
/// The number of bytes of the hash that form a static pod's uid.
const UID_BYTES: usize = 16;

#[derive(Debug, thiserror::Error)]
enum ManifestError {
    #[error("this is not one YAML or JSON document: {}", .0.to_string().lines().next().unwrap_or_default())]
    Syntax(#[from] api_server::YamlError),
    #[error("a manifest must have `apiVersion: v1` and `kind: Pod`")]
    NoPod,
    #[error("metadata.name: Required value")]
    NoName,
    #[error("{0}")]
    Decode(#[from] DecodeError),
    #[error("{0}")]
    Invalid(String),
    #[error("static pods may not reference {0}")]
    Reference(&'static str),
}

/// Reads a static pod's manifest, and returns the pod with the name and the uid that it has on this node.
pub fn read(path: &Path, node_name: &str, features: Features) -> Result<Pod, Box<dyn Error + Send + Sync>> {
    let (pod, warnings) = parse(&text_file::read(path)?, node_name, features)?;
    for warning in warnings {
        tracing::warn!(path = %path.display(), "static pod: {warning}");
    }
    Ok(api_machinery::decode_response(&serde_json::to_vec(&pod)?)?)
}

/// Parses a static pod's manifest. Returns the pod, and notes on the parts of the text that have no effect.
fn parse(text: &str, node_name: &str, features: Features) -> Result<(Value, Vec<String>), ManifestError> {
    let (mut pod, repeated) = api_server::parse_yaml(text.as_bytes())?;
    let schema = Schema::of(features.version());
    let is_pod = (pod.api_version(), pod.kind()) == ("v1", "Pod");
    let id = schema.kind("", "v1", "Pod").filter(|_| is_pod);
    let id = id.ok_or(ManifestError::NoPod)?;
    if pod.name().is_empty() {
        return Err(ManifestError::NoName);
    }
    let metadata = pod.map_mut(&["metadata"]);
    metadata.retain(|field, _| OWN_METADATA.contains(&field.as_str()));
    pod.remove_field(&["metadata", "annotations", MIRROR_ANNOTATION]);
    pod.remove_field(&["status"]);
    // Of the text as it is written: neither a comment nor the defaults of a later version replace the pod.
    pod.sort_all_objects();
    let hash = digest(&SHA256, format!("{node_name}\n{pod}").as_bytes());
    let unknown = decode(schema, id, &mut pod, Form::Complete)?;
    let name = format!("{}-{}", pod.name(), node_name.to_lowercase());
    pod.set(&["metadata", "name"], name);
    if pod.namespace().is_empty() {
        pod.set(&["metadata", "namespace"], "default");
    }
    pod.set(&["metadata", "uid"], hex::encode(&hash.as_ref()[..UID_BYTES]));
    pod.set(&["spec", "nodeName"], node_name);
    apply_defaults(schema, id, &mut pod);
    let strategy = validation::strategy_for("", "Pod", features);
    strategy.default(&mut pod);
    validation::default_pod_level_resources(&mut pod, features);
    let mut errors = validate_meta_create(&pod, true, |name| dns_subdomain_errors(&name.checked()));
    strategy.validate_create(&pod, &mut errors);
    if !errors.is_empty() {
        return Err(ManifestError::Invalid(aggregate_message(&errors)));
    }
    if let Some(kind) = admission::pod_api_reference(&pod).map_err(ManifestError::Invalid)? {
        return Err(ManifestError::Reference(kind));
    }
    pod.remove_field(&["status"]);
    let warnings = unknown.iter().chain(&repeated).map(ToString::to_string);
    Ok((pod, warnings.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\n";
    const SPEC: &str = "spec:\n  containers: [{name: c, image: 'i:1'}]\n";

    fn uid(text: &str, node: &str) -> String {
        parse(text, node, Features::NEWEST).expect("a pod").0.uid().to_owned()
    }

    #[test]
    fn static_pod_gets_its_node_name_and_the_defaults() {
        let text = format!("---\n{HEAD}{SPEC}  hostNetwrk: true\n");
        let (pod, warnings) = parse(&text, "n1", Features::NEWEST).expect("a pod");
        assert_eq!((pod.namespace(), pod.name()), ("default", "web-n1"));
        assert_eq!(pod["spec"]["nodeName"], "n1");
        assert_eq!(pod["spec"]["restartPolicy"], "Always");
        let container = &pod["spec"]["containers"][0];
        assert_eq!(container["imagePullPolicy"], "IfNotPresent");
        assert_eq!(warnings, ["unknown field \"spec.hostNetwrk\""]);
    }

    #[test]
    fn static_pod_uid_depends_only_on_content_and_node() {
        let first = uid(&format!("{HEAD}{SPEC}"), "n1");
        let json = r#"{"spec": {"containers": [{"image": "i:1", "name": "c"}]}, "kind": "Pod", "apiVersion": "v1",
            "metadata": {"name": "web", "uid": "../x", "resourceVersion": "7"}, "status": {"phase": "Failed"}}"#;
        assert_eq!(uid(json, "n1"), first);
        assert_eq!(uid(&format!("# why\n{SPEC}{HEAD}"), "n1"), first);
        assert_ne!(uid(&format!("{HEAD}{SPEC}"), "n2"), first);
        assert_ne!(uid(&format!("{HEAD}{SPEC}  hostPID: true\n"), "n1"), first);
    }

    #[test]
    fn error_for_an_invalid_static_pod_manifest_names_the_problem_in_one_line() {
        let with = |more: &str| format!("{HEAD}{SPEC}  {more}\n");
        for (text, expected) in [
            (String::new(), ""),
            ("kind: Deployment".into(), "`kind: Pod`"),
            (format!("{HEAD}spec: ["), "not one YAML or JSON document"),
            (format!("{HEAD}{SPEC}---\n{HEAD}{SPEC}"), "not one YAML"),
            (format!("apiVersion: v1\nkind: Pod\n{SPEC}"), "metadata.name"),
            (HEAD.into(), "spec.containers: Required value"),
            (with("hostPID: 3"), "hostPID"),
            (with("restartPolicy: Maybe"), "spec.restartPolicy"),
            (with("serviceAccountName: a"), "reference serviceaccounts"),
            (with("imagePullSecrets: [{name: a}]"), "reference secrets"),
            (with("volumes: [{name: v, configMap: {name: a}}]"), "reference configmaps"),
        ] {
            let error = parse(&text, "n1", Features::NEWEST).expect_err(&text).to_string();
            assert!(error.contains(expected) && !error.contains('\n'), "{error}");
        }
    }
}
