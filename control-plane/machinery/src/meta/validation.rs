//! Validation of metadata, which is the same for every kind.
//!
//! Each kind has its own rule for names, which the caller passes in. This module follows upstream's `apimachinery/pkg/api/validation`.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/api/validation/objectmeta.go`.

use std::borrow::Cow;
use std::collections::HashSet;

use serde_json::Value;

use super::{ObjectExt, OwnerReference, PartialMeta};
use crate::names::{dns_label_errors, label_value_errors, qualified_name_errors};
use crate::status::{FieldError, FieldErrors, FieldPath, MAX_PATH_BYTES, shown};

/// The maximum total size of an object's annotations, in bytes.
pub const TOTAL_ANNOTATION_SIZE_LIMIT: usize = 256 * 1024;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// A name to validate: an object's name, or the `generateName` prefix from which names are made.
#[derive(Clone, Copy, Debug)]
pub enum NameOf<'a> {
    Object(&'a str),
    Base(&'a str),
}

impl NameOf<'_> {
    /// Returns the text to validate as a name. If a `generateName` prefix ends in a dash, its last two characters are replaced by a letter,
    /// because a random suffix will follow the dash in the real name.
    pub fn checked(&self) -> Cow<'_, str> {
        match *self {
            NameOf::Base(base) if base.len() > 1 && base.ends_with('-') => {
                let kept: String = base.chars().take(base.chars().count() - 2).collect();
                Cow::Owned(kept + "a")
            }
            NameOf::Object(text) | NameOf::Base(text) => Cow::Borrowed(text),
        }
    }
}

/// Validates the metadata of an object to be created. `name_errors` returns the messages for an invalid name or `generateName`.
pub fn validate_meta_create(
    object: &Value,
    namespaced: bool,
    name_errors: impl Fn(NameOf<'_>) -> Vec<String>,
) -> FieldErrors {
    let meta = PartialMeta::of(object);
    let root = FieldPath::root("metadata");
    let mut errors = FieldErrors::new();
    let base = object.text(&["metadata", "generateName"]);
    if !base.is_empty() {
        let wrong = name_errors(NameOf::Base(base)).into_iter();
        let path = root.child("generateName");
        errors.extend(wrong.map(|message| FieldError::invalid(&path, base, message)));
    }
    let name = root.child("name");
    if meta.name.is_empty() {
        errors.push(FieldError::required(&name, "name or generateName is required"));
    } else {
        let wrong = name_errors(NameOf::Object(&meta.name)).into_iter();
        errors.extend(wrong.map(|message| FieldError::invalid(&name, meta.name.as_str(), message)));
    }
    let namespace = root.child("namespace");
    match (namespaced, meta.namespace.as_str()) {
        (true, "") => errors.push(FieldError::required(&namespace, "")),
        (true, text) => {
            let wrong = dns_label_errors(text).into_iter();
            errors.extend(wrong.map(|message| FieldError::invalid(&namespace, text, message)));
        }
        (false, "") => {}
        (false, _) => errors.push(FieldError::forbidden(&namespace, "not allowed on this type")),
    }
    if meta.generation < 0 {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(&root.child("generation"), meta.generation, detail));
    }
    validate_common(object, &meta, &mut errors);
    validate_finalizers(object, &meta, &mut errors);
    errors
}

/// Validates the metadata of an update from `old` to `object`, and returns the errors. Both objects must have their resourceVersion set.
pub fn validate_meta_update(object: &Value, old: &Value) -> FieldErrors {
    let meta = PartialMeta::of(object);
    let old_meta = PartialMeta::of(old);
    let root = FieldPath::root("metadata");
    let mut errors = FieldErrors::new();
    if old_meta.is_being_deleted() {
        let known: HashSet<&str> = old.finalizers().collect();
        let mut added: Vec<&str> = object.finalizers().filter(|f| !known.contains(f)).collect();
        added.sort_unstable();
        if !added.is_empty() {
            let added: Vec<String> = added.iter().map(|f| crate::status::go_quote(f)).collect();
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.join(", ")
            );
            errors.push(FieldError::forbidden(&root.child("finalizers"), detail));
        }
    }
    if meta.resource_version.is_empty() {
        let path = root.child("resourceVersion");
        errors.push(FieldError::invalid(&path, meta.resource_version.as_str(), "must be specified for an update"));
    }
    if meta.generation < old_meta.generation {
        errors.push(FieldError::invalid(&root.child("generation"), meta.generation, "must not be decremented"));
    }
    for field in ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        let (new_value, old_value) = (object.field(&["metadata", field]), old.field(&["metadata", field]));
        if new_value != old_value {
            let value = new_value.unwrap_or(&Value::Null);
            errors.push(FieldError::immutable(&root.child(field), value));
        }
    }
    validate_common(object, &meta, &mut errors);
    errors
}

fn validate_common(object: &Value, meta: &PartialMeta<'_>, errors: &mut FieldErrors) {
    let root = FieldPath::root("metadata");
    let labels = root.child("labels");
    for (key, value) in &meta.labels {
        if errors.is_full() {
            return;
        }
        for message in qualified_name_errors(key) {
            errors.push(FieldError::invalid(&labels, key.as_str(), message));
        }
        for message in label_value_errors(value) {
            errors.push(FieldError::invalid(&labels, value.as_str(), message));
        }
    }
    let annotations = root.child("annotations");
    for (key, _) in &meta.annotations {
        if errors.is_full() {
            return;
        }
        for message in qualified_name_errors(&key.to_lowercase()) {
            errors.push(FieldError::invalid(&annotations, key.as_str(), message));
        }
    }
    if meta.annotations.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>() > TOTAL_ANNOTATION_SIZE_LIMIT {
        errors.push(FieldError::too_long(&annotations, TOTAL_ANNOTATION_SIZE_LIMIT));
    }
    validate_owners(object, meta, errors);
}

fn validate_owners(object: &Value, meta: &PartialMeta<'_>, errors: &mut FieldErrors) {
    let root = FieldPath::root("metadata");
    let path = root.child("ownerReferences");
    let mut controller: Option<&OwnerReference<'_>> = None;
    for (i, owner) in meta.owner_references.iter().enumerate() {
        if errors.is_full() {
            return;
        }
        if owner.api_version.is_empty() || owner.api_version.ends_with('/') {
            let field = path.child("apiVersion");
            errors.push(FieldError::invalid(&field, owner.api_version.as_str(), "version must not be empty"));
        }
        for (field, value) in [("kind", &owner.kind), ("name", &owner.name), ("uid", &owner.uid)] {
            if value.is_empty() {
                errors.push(FieldError::invalid(&path.child(field), value.as_str(), "must not be empty"));
            }
        }
        if owner.kind.as_str() == "Event" && owner.api_version.as_str() == "v1" {
            errors.push(FieldError::invalid(
                &path,
                &object.owner_references()[i],
                "/v1, Kind=Event is disallowed from being an owner",
            ));
        }
        if owner.controller {
            match controller {
                None => controller = Some(owner),
                Some(first) => {
                    let [first, this] = [first, owner].map(|owner| {
                        let name = format_args!("{}/{}", &*owner.kind, &*owner.name);
                        shown(name, MAX_PATH_BYTES)
                    });
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {this}"
                    );
                    errors.push(FieldError::invalid(&path, object.owner_references(), detail));
                }
            }
        }
    }
}

/// Rejects finalizers that have no domain and are not Kubernetes' own. Finalizers that the old object already has are accepted.
pub fn validate_known_finalizers(object: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    const KNOWN: [&str; 3] = ["kubernetes", ORPHAN, FOREGROUND];
    let path = FieldPath::root("metadata.finalizers");
    for (i, finalizer) in object.finalizers().enumerate() {
        let kept = old.is_some_and(|old| old.finalizers().any(|kept| kept == finalizer));
        if !finalizer.contains('/') && !KNOWN.contains(&finalizer) && !kept {
            let detail = "name is neither a standard finalizer name nor is it fully qualified";
            errors.push(FieldError::invalid(&path.index(i), finalizer, detail));
        }
    }
}

fn validate_finalizers(object: &Value, meta: &PartialMeta<'_>, errors: &mut FieldErrors) {
    let root = FieldPath::root("metadata");
    let path = root.child("finalizers");
    for finalizer in &meta.finalizers {
        if errors.is_full() {
            return;
        }
        for message in qualified_name_errors(finalizer) {
            errors.push(FieldError::invalid(&path, finalizer.as_str(), message));
        }
    }
    let has = |name: &str| meta.finalizers.iter().any(|f| f.as_str() == name);
    if has(ORPHAN) && has(FOREGROUND) {
        let detail = format!("finalizer {ORPHAN} and {FOREGROUND} cannot be both set");
        let value = object.list(&["metadata", "finalizers"]);
        errors.push(FieldError::invalid(&path, value, detail));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::dns_subdomain_errors;

    fn name_errors(name: NameOf<'_>) -> Vec<String> {
        dns_subdomain_errors(&name.checked())
    }

    fn create(metadata: Value) -> Vec<String> {
        let errors = validate_meta_create(&json!({"metadata": metadata}), true, name_errors);
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn metadata_is_validated_on_create() {
        assert_eq!(create(json!({"name": "web", "namespace": "default", "labels": {"app": "web"}})), [""; 0]);
        assert_eq!(
            create(json!({})),
            ["metadata.name: Required value: name or generateName is required", "metadata.namespace: Required value"]
        );
        let two = json!({"name": "web", "namespace": "d", "ownerReferences": [
            {"apiVersion": "v1", "kind": "A", "name": "a", "uid": "1", "controller": true},
            {"apiVersion": "v1", "kind": "B", "name": "b", "uid": "2", "controller": true}]});
        let errors = create(two);
        assert_eq!(errors.len(), 1);
        assert!(errors[0].ends_with("in references for A/a and B/b"), "{errors:?}");
        let both = create(json!({"name": "web", "namespace": "d", "finalizers": ["orphan", "foregroundDeletion"]}));
        assert!(both[0].ends_with("finalizer orphan and foregroundDeletion cannot be both set"));
        let made = create(json!({"name": "web-x", "namespace": "d", "generateName": "web-"}));
        assert_eq!(made, [""; 0]);
        let made = create(json!({"name": "web-x", "namespace": "d", "generateName": "Wide-"}));
        assert!(made[0].starts_with(r#"metadata.generateName: Invalid value: "Wide-": "#));
    }

    #[test]
    fn new_finalizers_must_have_a_domain() {
        let object = json!({"metadata": {"finalizers": ["orphan", "mine", "example.com/x", "kept"]}});
        let old = json!({"metadata": {"finalizers": ["kept"]}});
        let mut errors = FieldErrors::new();
        validate_known_finalizers(&object, Some(&old), &mut errors);
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            errors,
            [
                r#"metadata.finalizers[1]: Invalid value: "mine": name is neither a standard finalizer name nor is it fully qualified"#
            ]
        );
    }

    #[test]
    fn validation_errors_stay_small_for_an_object_with_many_controller_references() {
        let owner =
            |n: usize| json!({"apiVersion": "v1", "kind": "A", "name": format!("{n}"), "uid": "1", "controller": true});
        let owners: Vec<Value> = (0..30_000).map(owner).collect();
        let object = json!({"metadata": {"name": "a", "namespace": "d", "ownerReferences": owners}});
        let errors = validate_meta_create(&object, true, name_errors);
        let bytes: usize = errors.iter().map(|error| error.to_string().len()).sum();
        assert!(errors.is_full() && bytes < 1 << 20, "{bytes}");
        let detail = &errors[0].detail;
        assert!(detail.ends_with("references for A/0 and A/1"), "{detail}");
    }

    #[test]
    fn updates_cannot_change_identifying_metadata() {
        let old = json!({"metadata": {"name": "a", "uid": "1", "resourceVersion": "1"}});
        let new = json!({"metadata": {"name": "a", "uid": "2", "resourceVersion": "1"}});
        let errors: Vec<String> = validate_meta_update(&new, &old).iter().map(ToString::to_string).collect();
        assert_eq!(errors, [r#"metadata.uid: Invalid value: "2": field is immutable"#]);
        let going = json!({"metadata": {"name": "a", "resourceVersion": "1", "deletionTimestamp": "t"}});
        let mut new = going.clone();
        new["metadata"]["finalizers"] = json!(["a.b/c"]);
        let errors = validate_meta_update(&new, &going);
        assert!(errors[0].detail.ends_with(r#"found new finalizers []string{"a.b/c"}"#));
    }
}
