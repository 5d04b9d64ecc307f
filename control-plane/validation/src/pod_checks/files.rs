//! Validation of the volumes whose files the node writes: keys of ConfigMaps and Secrets, the downward API, tokens and certificates.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::security::identity;
use super::{certificates, downward};
use crate::checks::Errors;
use crate::volume_sources::no_climbing;

/// The minimum lifetime of a projected service account token, in seconds.
const TOKEN_SECONDS_MIN: i64 = 600;
/// The maximum lifetime of a projected service account token, in seconds.
const TOKEN_SECONDS_MAX: i64 = 1 << 32;
const OF_FILE: [&str; 2] = ["mode", "user"];
const OF_VOLUME: [&str; 2] = ["defaultMode", "defaultUser"];

/// Validates the items that map the keys of a ConfigMap or Secret to files.
pub(super) fn keys(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    access(source, OF_VOLUME, path, errors);
    let list = path.child("items");
    for (i, item) in source.list(&["items"]).iter().enumerate() {
        key_to_path(item, &list.index(i), errors);
    }
}

fn key_to_path(item: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["key", "path"] {
        if item.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    }
    not_reserved(item.text(&["path"]), &path.child("path"), errors);
    access(item, OF_FILE, path, errors);
}

/// Validates the mode and the owner of a file, or their defaults, given the names of the two fields.
fn access(source: &Value, [field, user]: [&str; 2], path: &FieldPath<'_>, errors: &mut Errors) {
    let mode = source.number(&[field]);
    if let Some(mode) = mode.filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(&path.child(field), mode, detail));
    }
    identity(source.number(&[user]), &path.child(user), errors);
}

/// Validates a relative path that must stay below its base directory.
pub(super) fn relative(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if text.starts_with('/') {
        errors.push(FieldError::invalid(path, text, "must be a relative path"));
    }
    no_climbing(text, path, errors);
}

/// Validates that a path is relative and does not begin with `..`. The node reserves names with that prefix for replacing a volume's files
/// atomically.
fn not_reserved(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    relative(text, path, errors);
    if text.starts_with("..") && !text.starts_with("../") {
        errors.push(FieldError::invalid(path, text, "must not start with '..'"));
    }
}

/// Validates the files of a downward API volume.
pub(super) fn downward(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    access(source, OF_VOLUME, path, errors);
    for file in source.list(&["items"]) {
        fact(file, path, errors);
    }
}

/// Validates one file of a downward API volume. As upstream, the error messages do not identify the file.
fn fact(file: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = file.text(&["path"]);
    if name.is_empty() {
        errors.push(FieldError::required(&path.child("path"), ""));
    }
    not_reserved(name, &path.child("path"), errors);
    let (field, resource) = (file.field(&["fieldRef"]), file.field(&["resourceFieldRef"]));
    match (field, resource) {
        (Some(field), resource) => {
            let facts = downward::IN_FILES;
            downward::field(field, facts, &path.child("fieldRef"), errors);
            if resource.is_some() {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.push(FieldError::invalid(path, "resource", detail));
            }
        }
        (None, Some(resource)) => {
            downward::resource(resource, true, &path.child("resourceFieldRef"), errors);
        }
        (None, None) => {
            let detail = "one of fieldRef and resourceFieldRef is required";
            errors.push(FieldError::required(path, detail));
        }
    }
    access(file, OF_FILE, path, errors);
}

/// Validates a projected volume, in which no two files of its sources may have the same path.
pub(super) fn projected(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    access(source, OF_VOLUME, path, errors);
    let mut paths = HashSet::new();
    let list = path.child("sources");
    for (i, source) in source.list(&["sources"]).iter().enumerate() {
        let source_path = list.index(i);
        for kind in ["secret", "configMap"] {
            let Some(object) = source.field(&[kind]) else {
                continue;
            };
            let object_path = source_path.child(kind);
            let name = object.text(&["name"]);
            if name.is_empty() {
                errors.push(FieldError::required(&object_path.child("name"), ""));
            }
            let items_path = object_path.child("items");
            for (j, item) in object.list(&["items"]).iter().enumerate() {
                key_to_path(item, &items_path.index(j), errors);
                unique(item.text(&["path"]), name, &mut paths, path, errors);
            }
        }
        let facts_path = source_path.child("downwardAPI");
        for file in source.list(&["downwardAPI", "items"]) {
            fact(file, &facts_path, errors);
            let name = file.text(&["path"]);
            unique(name, name, &mut paths, path, errors);
        }
        if let Some(token) = source.field(&["serviceAccountToken"]) {
            let token_path = source_path.child("serviceAccountToken");
            self::token(token, &token_path, path, errors);
        }
        certificate_sources(source, &source_path, &mut paths, path, errors);
        let sources = source.as_object().into_iter().flatten();
        if sources.filter(|(_, value)| !value.is_null()).count() > 1 {
            let detail = "may not specify more than 1 volume type per source";
            errors.push(FieldError::forbidden(&source_path, detail));
        }
    }
}

/// Validates the trust bundle or pod certificate of a projected source, and adds its files to the `paths` of the volume.
fn certificate_sources<'s>(
    source: &'s Value,
    path: &FieldPath<'_>,
    paths: &mut HashSet<&'s str>,
    volume: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let mut has_file = |source: &'s Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors| {
        let name = source.text(&[field]);
        not_reserved(name, &path.child(field), errors);
        unique(name, name, paths, volume, errors);
        !name.is_empty()
    };
    if let Some(bundle) = source.field(&["clusterTrustBundle"]) {
        let path = path.child("clusterTrustBundle");
        certificates::trust_bundle(bundle, &path, errors);
        if !has_file(bundle, "path", &path, errors) {
            errors.push(FieldError::required(&path.child("path"), ""));
        }
        identity(bundle.number(&["user"]), &path.child("user"), errors);
    }
    if let Some(certificate) = source.field(&["podCertificate"]) {
        let path = path.child("podCertificate");
        certificates::pod_certificate(certificate, &path, errors);
        identity(certificate.number(&["user"]), &path.child("user"), errors);
        let fields = ["credentialBundlePath", "keyPath", "certificateChainPath"];
        if fields.map(|field| has_file(certificate, field, &path, errors)) == [false; 3] {
            let why = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
            errors.push(FieldError::required(&path, why));
        }
    }
}

/// Adds the file path `name` to `paths`, and reports an error if it is already there. `shown` is the value that the error shows, which
/// names either the object that the file comes from or the file itself.
fn unique<'s>(name: &'s str, shown: &str, paths: &mut HashSet<&'s str>, path: &FieldPath<'_>, errors: &mut Errors) {
    if !name.is_empty() && !paths.insert(name) {
        let detail = "conflicting duplicate paths";
        errors.push(FieldError::invalid(path, shown, detail));
    }
}

/// Validates a projected service account token. An error in its `path` is reported at the volume's field path.
fn token(token: &Value, path: &FieldPath<'_>, volume: &FieldPath<'_>, errors: &mut Errors) {
    let seconds = token.number(&["expirationSeconds"]).unwrap_or_default();
    let detail = if seconds < TOKEN_SECONDS_MIN {
        "may not specify a duration less than 10 minutes"
    } else if seconds > TOKEN_SECONDS_MAX {
        "may not specify a duration larger than 2^32 seconds"
    } else {
        ""
    };
    if !detail.is_empty() {
        let path = path.child("expirationSeconds");
        errors.push(FieldError::invalid(&path, seconds, detail));
    }
    match token.text(&["path"]) {
        "" => errors.push(FieldError::required(&volume.child("path"), "")),
        name => not_reserved(name, &volume.child("path"), errors),
    }
    identity(token.number(&["user"]), &path.child("user"), errors);
}
