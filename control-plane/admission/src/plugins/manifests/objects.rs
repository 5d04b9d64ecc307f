//! Decodes, defaults and validates the objects in manifest files, as the API would, and with the further rules for manifests.
//!
//! Upstream: `pkg/admission/plugin/webhook/manifest/loader`, `pkg/admission/plugin/policy/manifest/loader`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_machinery::{
    Form, ObjectExt, ObjectMutExt, Schema, apply_defaults, decode, dns_subdomain_errors, strict_decoding_message,
    validate_meta_create,
};
use config_files::{ConfigError, documents, each, require};
use features::Features;
use serde::Deserialize;
use serde_json::Value;
use validation::{STATIC_SUFFIX, strategy_for};

use super::{Objects, Plugin};
use crate::plugins::aggregate;

const GROUP: &str = "admissionregistration.k8s.io";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";
const POLICY_NAME: [&str; 2] = ["spec", "policyName"];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct List {
    #[serde(rename = "metadata")]
    _metadata: Value,
    items: Vec<Value>,
}

pub(super) fn load(plugin: &Plugin, files: &[(PathBuf, String)], features: Features) -> Result<Objects, ConfigError> {
    let mut all: Vec<(&Path, Value)> = Vec::new();
    for (path, text) in files {
        let in_file = |error: ConfigError| error.in_file(path);
        for document in documents(text).map_err(in_file)? {
            let objects = objects_in(plugin, document, features).map_err(in_file)?;
            all.extend(objects.into_iter().map(|object| (path.as_path(), object)));
        }
    }
    for (index, (path, object)) in all.iter().enumerate() {
        check_names(object, &all[..index], &all).map_err(|error| about(object, error).in_file(path))?;
    }
    all.sort_by(|(_, a), (_, b)| a.name().cmp(b.name()));
    Ok(Vec::from_iter(all.into_iter().map(|(_, object)| Arc::new(object))))
}

fn about(object: &Value, error: impl std::fmt::Display) -> ConfigError {
    ConfigError::field(format!("{} {:?}", object.kind(), object.name()), error)
}

/// Returns the validated objects in one document of a static admission manifest: the document itself, or its items if it is a list.
fn objects_in(plugin: &Plugin, mut document: Value, features: Features) -> Result<Vec<Value>, ConfigError> {
    let kind = document.kind().to_owned();
    let item_kind = kind.strip_suffix("List");
    let version = if kind == "List" { "v1" } else { API_VERSION };
    require(
        kind == "List" || plugin.kinds.contains(&item_kind.unwrap_or(&kind)),
        "kind",
        format!("expected {}", plugin.kinds.join(" or ")),
    )?;
    let expected = format!("expected {version}");
    require(document.api_version() == version, "apiVersion", expected)?;
    let Some(item_kind) = item_kind else {
        complete(&kind, &mut document, features).map_err(|why| about(&document, why))?;
        check_self_contained(&document).map_err(|error| about(&document, error))?;
        return Ok(vec![document]);
    };
    let list: List = config_files::decode_kind(document, &kind, &[version])?;
    let items = each("items", list.items, |mut item| {
        // The items of a typed list need not say their kind.
        if !item_kind.is_empty() && item.is_object() && item.kind().is_empty() {
            item.set(&["apiVersion"], API_VERSION);
            item.set(&["kind"], item_kind);
        }
        objects_in(plugin, item, features)
    })?;
    Ok(items.concat())
}

/// Defaults an object, and validates it by the rules of its kind.
fn complete(kind: &str, object: &mut Value, features: Features) -> Result<(), String> {
    let schema = Schema::of(features.version());
    let id = schema.kind(GROUP, "v1", kind).expect("a built-in kind");
    let unknown = decode(schema, id, object, Form::Complete).map_err(|error| error.to_string())?;
    if !unknown.is_empty() {
        return Err(strict_decoding_message(&unknown));
    }
    apply_defaults(schema, id, object);
    let strategy = strategy_for(GROUP, kind, features);
    strategy.default(object);
    let mut errors = validate_meta_create(object, false, |name| dns_subdomain_errors(&name.checked()));
    strategy.validate_create(object, &mut errors);
    aggregate(errors.iter().map(ToString::to_string).collect()).map_or(Ok(()), Err)
}

/// Rejects a static admission manifest that refers to objects stored in the API, such as parameters or a Service. Through those objects, a
/// user of the API could change what the manifest does.
fn check_self_contained(object: &Value) -> Result<(), ConfigError> {
    const UNSUPPORTED: &str = "not supported in static manifests";
    for field in ["paramKind", "paramRef"] {
        let is_absent = object["spec"][field].is_null();
        require(is_absent, &format!("spec.{field}"), UNSUPPORTED)?;
    }
    each("webhooks", object.list(&["webhooks"]), |webhook| {
        require(
            webhook["clientConfig"]["service"].is_null(),
            "clientConfig.service",
            format!("{UNSUPPORTED}: use clientConfig.url"),
        )
    })?;
    Ok(())
}

/// Checks that the name of a manifest's object ends with the suffix reserved for static manifests, and is not used by an `earlier` object
/// of its kind. For a binding, it also checks that the policy is among `all` objects.
fn check_names(object: &Value, earlier: &[(&Path, Value)], all: &[(&Path, Value)]) -> Result<(), ConfigError> {
    let (kind, name) = (object.kind(), object.name());
    let find = |objects: &[(&Path, Value)], kind: &str, name: &str| {
        let mut objects = objects.iter();
        let found = objects.find(|(_, other)| other.kind() == kind && other.name() == name);
        found.map(|(path, _)| path.display().to_string())
    };
    let suffix = format!("must end with {STATIC_SUFFIX}");
    require(name.ends_with(STATIC_SUFFIX), "metadata.name", suffix)?;
    if let Some(file) = find(earlier, kind, name) {
        let why = format!("is already used in {file}");
        return Err(ConfigError::field("metadata.name", why));
    }
    let policy = object.text(&POLICY_NAME);
    require(
        kind.strip_suffix("Binding").is_none_or(|kind| find(all, kind, policy).is_some()),
        "spec.policyName",
        format!("there is no policy {policy:?} in this directory"),
    )
}
