//! The REST strategy of the kind CustomResourceDefinition: defaulting, server-set fields and validation. Objects have already been decoded
//! by the built-in schema.
//!
//! Upstream validates a CRD in an internal form, in which the fields that all versions share are at the top of `spec`. Errors name those
//! fields at that location.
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

use api_machinery::{FieldError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, go_quote, same_option};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::props::Props;
use crate::schema::Format;
use names::{Approval, approval};
use ratchet::Options;
use spec::Spec;

/// Applies a CRD's defaults: the names that derive from its kind, and the conversion settings.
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
    if object.field(&["status"]).is_some() && object.list(&["status", "storedVersions"]).is_empty() {
        prepare_crd_update(object);
    }
}

/// Returns the names of the versions that are marked as the storage version.
pub(crate) fn storage_versions(object: &Value) -> impl Iterator<Item = &str> {
    let versions = object.list(&["spec", "versions"]).iter().map(Props);
    versions.filter(|version| version.flag("storage")).map(|version| version.text("name"))
}

/// Resets the status of a new CRD to upstream's initial form, with no conditions and no accepted names.
pub fn prepare_crd_create(object: &mut Value) {
    let undecided = json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}});
    object.set(&["status"], undecided);
    prepare_crd_update(object);
}

/// Adds a new storage version to `status.storedVersions`. The rest of the status has already been copied from the old CRD.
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

/// Validates a new CRD, except for its metadata. It also checks that the CRD has the required name.
pub fn validate_crd(object: &Value, features: Features, errors: &mut FieldErrors) {
    let required = format!("{}.{}", object.text(&["spec", "names", "plural"]), object.text(&["spec", "group"]));
    if !object.name().is_empty() && object.name() != required {
        let detail = r#"must be spec.names.plural+"."+spec.group"#;
        let path = FieldPath::root("metadata.name");
        errors.push(FieldError::invalid(&path, object.name(), detail));
    }
    match patterns::check_sum(&Spec::new(object)) {
        Some(error) => errors.push(error),
        None => {
            Spec::new(object).validate(&Options::create(features), errors);
            validate_rest(object, None, errors);
        }
    }
}

/// Validates an update of a CRD. Rules that the old CRD already violated are not enforced.
pub fn validate_crd_update(object: &Value, old: &Value, features: Features, errors: &mut FieldErrors) {
    let versions = ["spec", "versions"];
    if !same_option(object.field(&versions), old.field(&versions))
        && let Some(error) = patterns::check_sum(&Spec::new(object))
    {
        errors.push(error);
        return;
    }
    if !same_option(object.get("spec"), old.get("spec")) {
        Spec::new(object).validate(&Options::update(object, old, features), errors);
    }
    validate_rest(object, Some(old), errors);
}

/// Validates the parts of a CRD that cannot be checked from its new `spec` alone: the immutable fields, which are compared with `old`, and
/// the status.
fn validate_rest(object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    if let Some(old) = old {
        let established = crate::crd::has_condition(old, "Established");
        let fixed: &[&[&str]] = if established {
            &[&["scope"], &["names", "kind"], &["group"], &["names", "plural"]]
        } else {
            &[&["group"], &["names", "plural"]]
        };
        for path in fixed {
            let path = [&["spec"], *path].concat();
            if object.field(&path) != old.field(&path) {
                let value = object.field(&path).cloned().unwrap_or_default();
                errors.push(FieldError::immutable(&FieldPath::root(&path.join(".")), value));
            }
        }
    }
    validate_crd_status(object, errors);
    validate_stored_versions(object, errors);
    validate_approval(object, old, errors);
    let preserve = |object: &Value| object.flag(&["spec", "preserveUnknownFields"]);
    if preserve(object) && !old.is_some_and(preserve) {
        let path = FieldPath::root("spec.preserveUnknownFields");
        let detail =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(FieldError::invalid(&path, true, detail));
    }
}

/// Validates the status of a CRD.
pub fn validate_crd_status(object: &Value, errors: &mut FieldErrors) {
    if let Some(accepted) = object.field(&["status", "acceptedNames"]) {
        names::validate_names(Props(accepted), &FieldPath::root("status.acceptedNames"), errors);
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

/// Returns the warnings about a new or updated CRD, for the response's `Warning` headers.
pub fn crd_warnings(object: &Value, old: Option<&Value>, features: Features) -> Vec<String> {
    let all = |object: &Value| {
        let formats = unknown_formats(object).into_iter();
        let formats = formats.map(|format| format!("unrecognized format {}", go_quote(&format)));
        let sets = ["array", "object"].into_iter();
        let sets = sets.filter(|items| features.since(KubernetesVersion::V1_37) && has_set_of(object, items)).map(|items| {
            format!("x-kubernetes-list-type: set for items of type {items:?} is not supported by server-side apply or CEL validation rules")
        });
        Vec::from_iter(formats.chain(sets))
    };
    let known = old.map(all).unwrap_or_default();
    all(object).into_iter().filter(|warning| !known.contains(warning)).collect()
}

fn has_set_of(object: &Value, items: &str) -> bool {
    Spec::new(object).schemas().any(|schema| {
        schema.any(&mut |list| {
            list.list_type() == Some("set") && list.schema("items").is_some_and(|of| of.type_name() == items)
        })
    })
}

/// Returns the formats in a CRD's schemas that are accepted but have no effect.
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

/// Returns the status, reason and message of the condition that says whether an API in a protected group conforms to the approval policy.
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

/// Returns the violations that keep the schemas of a CRD from being structural.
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
            structural::validate(Props(schema), &version.child("schema.openAPIV3Schema"), &mut errors);
        }
    }
    errors
}

/// Returns whether a schema is structural, meaning that every field has exactly one type.
pub(crate) fn schema_is_structural(schema: Props<'_>) -> bool {
    let mut errors = FieldErrors::new();
    structural::validate(schema, &FieldPath::root(""), &mut errors);
    errors.is_empty() && structural::unsupported(schema).is_none()
}

/// Returns whether the CA bundle of the CRD's conversion webhook, if it has one, can be parsed.
pub(crate) fn conversion_is_sound(object: &Value) -> bool {
    let authorities = object.text(&["spec", "conversion", "webhook", "clientConfig", "caBundle"]);
    conversion::authorities_problem(authorities).is_none()
}
