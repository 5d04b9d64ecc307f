//! Tests of valid and invalid static admission manifests and configurations, and of which writes the webhooks and policies from these
//! manifests see.

use std::path::Path;

use api_machinery::ObjectExt;
use features::KubernetesVersion;
use serde_json::json;

use super::*;

fn object(kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = "admissionregistration.k8s.io/v1".into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": format!("{name}.static.k8s.io")});
    fields
}

fn policy(name: &str) -> Value {
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
    object("ValidatingAdmissionPolicy", name, json!({"spec": spec}))
}

fn binding(name: &str) -> Value {
    let spec = json!({"policyName": format!("{name}.static.k8s.io"), "validationActions": ["Deny"]});
    let fields = json!({"spec": spec});
    object("ValidatingAdmissionPolicyBinding", name, fields)
}

fn webhooks(name: &str, client: Value) -> Value {
    let webhook = json!({"name": "a.example.com", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    let fields = json!({"webhooks": [webhook]});
    object("ValidatingWebhookConfiguration", name, fields)
}

fn with(mut object: Value, [outer, inner]: [&str; 2], value: Value) -> Value {
    object[outer][inner] = value;
    object
}

/// Loads each document as a static admission manifest file of `plugin`. Returns the names of the loaded objects, or the error message.
fn loaded(plugin: &Plugin, documents: &[Value]) -> String {
    let files = documents.iter().enumerate();
    let files = files.map(|(at, one)| (PathBuf::from(format!("{at}.yaml")), one.to_string()));
    match objects::load(plugin, &Vec::from_iter(files), Features::NEWEST) {
        Ok(objects) => Vec::from_iter(objects.iter().map(|one| one.name())).join(" "),
        Err(error) => error.to_string(),
    }
}

#[test]
fn invalid_admission_policy_manifest_is_rejected_with_an_error_that_names_file_and_field() {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": [policy("b"), binding("b"), policy("a")]});
    let parameters = json!({"name": "c", "parameterNotFoundAction": "Deny"});
    #[rustfmt::skip]
    let cases = [
        (vec![list], ["a.static.k8s.io b.static.k8s.io", "b.static.k8s.io b.static.k8s.io"]),
        (vec![policy("a"), policy("a")], ["1.yaml: ", "metadata.name: is already used in 0.yaml"]),
        (vec![policy("a"), binding("b")], ["1.yaml: ", "spec.policyName: there is no policy"]),
        (vec![with(policy("a"), ["metadata", "name"], json!("a"))], ["0.yaml: ", "must end with .static.k8s.io"]),
        (vec![with(policy("a"), ["spec", "typo"], json!(1))], ["0.yaml: ", "spec.typo"]),
        (vec![with(policy("a"), ["spec", "validations"], json!([{"expression": "1 +"}]))], ["0.yaml: ", "spec.validations[0].expression"]),
        (vec![with(policy("a"), ["spec", "paramKind"], json!({"apiVersion": "v1", "kind": "ConfigMap"}))], ["0.yaml: ", "spec.paramKind: not supported"]),
        (vec![policy("a"), with(binding("a"), ["spec", "paramRef"], parameters)], ["1.yaml: ", "spec.paramRef: not supported"]),
        (vec![webhooks("a", json!({}))], ["0.yaml: ", "kind: expected ValidatingAdmissionPolicy or"]),
        (vec![json!([1])], ["0.yaml: ", "kind: expected"]),
    ];
    for (documents, [start, part]) in cases {
        let found = loaded(&VALIDATING_POLICIES, &documents);
        assert!(found.starts_with(start) && found.contains(part), "{found}");
    }
}

#[test]
fn webhook_from_a_manifest_file_must_have_a_url() {
    for (client, expected) in [
        (json!({"url": "https://localhost/"}), None),
        (json!({}), Some("webhooks[0].clientConfig")),
        (json!({"service": {"namespace": "a", "name": "b"}}), Some("webhooks[0].clientConfig.service: not supported")),
    ] {
        let found = loaded(&VALIDATING_WEBHOOKS, &[webhooks("a", client)]);
        let holds = expected.map_or(found == "a.static.k8s.io", |part| found.contains(part));
        assert!(holds, "{found}");
    }
}

fn open(version: KubernetesVersion, directory: &Path) -> Result<Option<Manifests>, ConfigError> {
    let features = Features::of(version);
    let kind = VALIDATING_POLICIES.configuration;
    let document = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "staticManifestsDir": directory});
    Manifests::open(&VALIDATING_POLICIES, document, features)
}

#[test]
fn manifests_directory_must_be_absolute_and_readable_and_needs_the_feature_gate() {
    let folder = tempfile::tempdir().unwrap();
    let missing = folder.path().join("missing");
    let (old, new) = (KubernetesVersion::V1_36, KubernetesVersion::V1_37);
    for (version, directory, expected) in [
        (old, folder.path(), "raised the cluster's version"),
        (new, Path::new("relative"), "must be an absolute path"),
        (new, missing.as_path(), "cannot read"),
    ] {
        let error = open(version, directory).err().unwrap().to_string();
        assert!(error.starts_with(FIELD) && error.contains(expected), "{error}");
    }
    assert!(open(old, Path::new("")).unwrap().is_none());
}

#[test]
fn manifest_policies_run_before_stored_ones_and_also_on_writes_exempt_from_stored_ones() {
    let folder = tempfile::tempdir().unwrap();
    let both = format!("{}\n---\n{}\n---\n", policy("b"), policy("a"));
    std::fs::write(folder.path().join("a.YML"), both).unwrap();
    std::fs::write(folder.path().join("notes.txt"), "not a manifest").unwrap();
    let hooks = StaticHooks::new(open(KubernetesVersion::V1_37, folder.path()).unwrap());
    for (group, expected) in [("apps", "abs"), ("admissionregistration.k8s.io", "ab")] {
        let write = Attributes { group: group.into(), ..Attributes::default() };
        let stored: Compiled<String> = Arc::new([Arc::new("s".to_owned())]);
        let found = hooks.for_write(&write, stored, |objects| {
            let initials = objects.iter().map(|one| one.name()[..1].to_owned());
            initials.map(Arc::new).collect()
        });
        assert_eq!(String::from_iter(found.iter().map(|s| s.as_str())), expected);
    }
}
