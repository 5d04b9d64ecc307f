//! The strategy of the kind CustomResourceDefinition: defaults, what the server sets, what is rejected. Objects have been decoded
//! by the built-in schema.
//!
//! Upstream checks a CRD in another form than users write: what all versions have in common stands at the top of
//! `spec` there, and errors name it in that location.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/validation`.

mod conversion;
mod defaults;
mod expressions;
mod internal_form;
mod names;
mod patterns;
mod ratchet;
mod schema;
mod spec;
mod structural;
mod version;

use std::collections::BTreeMap;

use api_machinery::{
    FieldError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, go_quote, same_option,
};
use serde_json::{Value, json};

use crate::props::Props;
use crate::schema::Format;
use names::{Approval, approval};
use ratchet::Options;
use spec::Spec;

/// Names that follow from others, and the conversion.
pub fn default_crd(object: &mut Value) {
    let kind = object.text(&["spec", "names", "kind"]).to_owned();
    let singular = kind.to_lowercase();
    let empty = |object: &Value, field: &str| object.text(&["spec", "names", field]).is_empty();
    if object.field(&["spec", "names"]).is_some() && !kind.is_empty() {
        if empty(object, "singular") {
            object.set(&["spec", "names", "singular"], singular);
        }
        if empty(object, "listKind") {
            object.set(&["spec", "names", "listKind"], kind + "List");
        }
    }
    object.set_default(&["spec", "conversion"], json!({"strategy": "None"}));
    let service = ["spec", "conversion", "webhook", "clientConfig", "service"];
    if object.field(&service).is_some() {
        let port = [&service[..], &["port"]].concat();
        object.set_default(&port, 443);
    }
    if object.field(&["status"]).is_some() && object.list(&["status", "storedVersions"]).is_empty()
    {
        prepare_crd_update(object);
    }
}

/// The names of versions that are marked as the one that is stored.
pub(crate) fn storage_versions(object: &Value) -> impl Iterator<Item = &str> {
    let versions = object.list(&["spec", "versions"]).iter().map(Props);
    versions
        .filter(|version| version.flag("storage"))
        .map(|version| version.text("name"))
}

/// Gives a new CRD the status that nobody has decided about yet, in upstream's form.
pub fn prepare_crd_create(object: &mut Value) {
    let undecided = json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}});
    object.set(&["status"], undecided);
    prepare_crd_update(object);
}

/// Adds a new storage version to `status.storedVersions`; the rest of the status is the old one already.
pub fn prepare_crd_update(object: &mut Value) {
    let Some(version) = storage_versions(object).next().map(str::to_owned) else {
        return;
    };
    let mut stored = object.list(&["status", "storedVersions"]).to_vec();
    if !stored.iter().any(|known| *known == version) {
        stored.push(version.into());
        object.set(&["status", "storedVersions"], stored);
    }
}

/// All that is wrong with a new CRD, except for its metadata. That its name is the right one is checked here, too.
pub fn validate_crd(object: &Value, errors: &mut FieldErrors) {
    let required = format!(
        "{}.{}",
        object.text(&["spec", "names", "plural"]),
        object.text(&["spec", "group"])
    );
    if !object.name().is_empty() && object.name() != required {
        let detail = r#"must be spec.names.plural+"."+spec.group"#;
        let path = FieldPath::root("metadata.name");
        errors.push(FieldError::invalid(&path, object.name(), detail));
    }
    match patterns::check_sum(&Spec::new(object)) {
        Some(error) => errors.push(error),
        None => {
            Spec::new(object).validate(&Options::create(), errors);
            validate_rest(object, None, errors);
        }
    }
}

/// The same for a change. Rules that the old one broke already are not held against the new one.
pub fn validate_crd_update(object: &Value, old: &Value, errors: &mut FieldErrors) {
    let versions = ["spec", "versions"];
    if !same_option(object.field(&versions), old.field(&versions))
        && let Some(error) = patterns::check_sum(&Spec::new(object))
    {
        errors.push(error);
        return;
    }
    if !same_option(object.get("spec"), old.get("spec")) {
        Spec::new(object).validate(&Options::update(object, old), errors);
    }
    validate_rest(object, Some(old), errors);
}

/// The rules that need more than the new `spec`.
fn validate_rest(object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    if let Some(old) = old {
        let established = crate::crd::has_condition(old, "Established");
        let fixed: &[&[&str]] = if established {
            &[
                &["scope"],
                &["names", "kind"],
                &["group"],
                &["names", "plural"],
            ]
        } else {
            &[&["group"], &["names", "plural"]]
        };
        for path in fixed {
            let path = [&["spec"], *path].concat();
            if object.field(&path) != old.field(&path) {
                let value = object.field(&path).cloned().unwrap_or_default();
                errors.push(FieldError::immutable(
                    &FieldPath::root(&path.join(".")),
                    value,
                ));
            }
        }
    }
    validate_crd_status(object, errors);
    validate_stored_versions(object, errors);
    validate_approval(object, old, errors);
    let preserve = |object: &Value| object.flag(&["spec", "preserveUnknownFields"]);
    if preserve(object) && !old.is_some_and(preserve) {
        let path = FieldPath::root("spec.preserveUnknownFields");
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(FieldError::invalid(&path, true, detail));
    }
}

/// All that is wrong with the status of a CRD.
pub fn validate_crd_status(object: &Value, errors: &mut FieldErrors) {
    if let Some(accepted) = object.field(&["status", "acceptedNames"]) {
        names::validate_names(
            Props(accepted),
            &FieldPath::root("status.acceptedNames"),
            errors,
        );
    }
}

fn validate_stored_versions(object: &Value, errors: &mut FieldErrors) {
    let path = FieldPath::root("status.storedVersions");
    let stored = object.list(&["status", "storedVersions"]);
    if stored.is_empty() {
        let none = object.field(&["status", "storedVersions"]).cloned();
        let detail = "must have at least one stored version";
        errors.push(FieldError::invalid(&path, none.unwrap_or_default(), detail));
        return;
    }
    let names = stored.iter().map(|name| name.as_str().unwrap_or_default());
    let mut unseen: BTreeMap<&str, usize> = names.zip(0..).collect();
    for version in object.list(&["spec", "versions"]) {
        let name = version.text(&["name"]);
        // A version that is named twice is missing the second time.
        if unseen.remove(name).is_none() && version.flag(&["storage"]) {
            let detail = format!("must have the storage version {name}");
            errors.push(FieldError::invalid(&path, stored, detail));
        }
    }
    for (name, index) in unseen {
        let detail = format!(
            "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a \
             storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
        );
        errors.push(FieldError::invalid(&path.index(index), name, detail));
    }
}

fn validate_approval(object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    if !names::is_protected(object.text(&["spec", "group"])) {
        return;
    }
    let (state, reason) = approval(object);
    if old.is_some_and(|old| approval(old).0 == state) {
        return;
    }
    let annotations = FieldPath::root("metadata.annotations");
    let path = annotations.key(names::APPROVED);
    match state {
        Approval::Missing => errors.push(FieldError::required(&path, reason)),
        Approval::Invalid => {
            let given = object.annotation(names::APPROVED).unwrap_or_default();
            errors.push(FieldError::invalid(&path, given, reason));
        }
        Approval::Approved | Approval::Bypassed => {}
    }
}

/// Messages for the user's `Warning` headers.
pub fn crd_warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let known = old.map(unknown_formats).unwrap_or_default();
    unknown_formats(object)
        .into_iter()
        .filter(|format| !known.contains(format))
        .map(|format| format!("unrecognized format {}", go_quote(&format)))
        .collect()
}

/// Formats that are accepted and mean nothing.
fn unknown_formats(object: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for schema in Spec::new(object).schemas() {
        schema.any(&mut |schema| {
            let format = schema.text("format");
            if !format.is_empty() && Format::parse(schema.type_name(), format).is_none() {
                found.push(format.to_owned());
            }
            false
        });
    }
    found
}

/// Why the API of a protected group conforms to the approval policy or does not: status, reason and message of the condition.
pub(crate) fn approval_condition(object: &Value) -> Option<(&'static str, &'static str, String)> {
    if !names::is_protected(object.text(&["spec", "group"])) {
        return None;
    }
    let (state, message) = approval(object);
    let (status, reason) = match state {
        Approval::Invalid => ("False", "InvalidAnnotation"),
        Approval::Missing => ("False", "MissingAnnotation"),
        Approval::Approved => ("True", "ApprovedAnnotation"),
        Approval::Bypassed => ("False", "UnapprovedAnnotation"),
    };
    Some((status, reason, message))
}

/// What keeps the schemas of a CRD from being structural.
pub(crate) fn structural_violations(object: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    if object.flag(&["spec", "preserveUnknownFields"]) {
        let path = FieldPath::root("spec.preserveUnknownFields");
        errors.push(FieldError::invalid(&path, true, "must be false"));
    }
    let versions = FieldPath::root("spec.versions");
    for (index, version) in object.list(&["spec", "versions"]).iter().enumerate() {
        if let Some(schema) = version.field(&["schema", "openAPIV3Schema"]) {
            let version = versions.index(index);
            structural::validate(
                Props(schema),
                &version.child("schema.openAPIV3Schema"),
                &mut errors,
            );
        }
    }
    errors
}

/// Whether every field of a schema has one type.
pub(crate) fn schema_is_structural(schema: Props<'_>) -> bool {
    let mut errors = FieldErrors::new();
    structural::validate(schema, &FieldPath::root(""), &mut errors);
    errors.is_empty() && structural::unsupported(schema).is_none()
}

/// Whether the certificate authorities of a conversion webhook, if it names any, can be read.
pub(crate) fn conversion_is_sound(object: &Value) -> bool {
    let authorities = object.text(&["spec", "conversion", "webhook", "clientConfig", "caBundle"]);
    conversion::authorities_problem(authorities).is_none()
}
