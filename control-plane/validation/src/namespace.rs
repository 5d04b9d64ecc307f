//! Defaulting and validation of namespaces.
//!
//! Upstream: `pkg/registry/core/namespace`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, qualified_name_errors};
use features::Features;
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::{Errors, invalid_each};
use super::subresources::SubresourceStrategy;
use super::values::fill_text;

const NAME_LABEL: &str = "kubernetes.io/metadata.name";
const FINALIZER: &str = "kubernetes";
const STANDARD_FINALIZERS: [&str; 3] = [FINALIZER, "orphan", "foregroundDeletion"];

pub(super) struct Namespace;

impl RestStrategy for Namespace {
    fn default(&self, namespace: &mut Value) {
        label(namespace);
        if let Some(status) = namespace.get_mut("status") {
            fill_text(status, "phase", "Active");
        }
    }

    fn prepare_create(&self, namespace: &mut Value) {
        // A name that was generated is known only now.
        label(namespace);
        let mut finalizers = namespace.list(&["spec", "finalizers"]).to_vec();
        if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
            finalizers.push(FINALIZER.into());
        }
        namespace.set(&["spec", "finalizers"], finalizers);
        namespace.set(&["status"], json!({"phase": "Active"}));
    }

    fn prepare_update(&self, namespace: &mut Value, old: &Value) {
        // Only `/finalize` changes these.
        match old.field(&["spec", "finalizers"]) {
            Some(finalizers) => namespace.set(&["spec", "finalizers"], finalizers.clone()),
            None => drop(namespace.remove_field(&["spec", "finalizers"])),
        }
    }

    fn validate_create(&self, namespace: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec.finalizers");
        let finalizers = namespace.list(&["spec", "finalizers"]).iter();
        finalizers.for_each(|finalizer| finalizer_name(finalizer, &path, errors));
    }

    fn validate_status_update(&self, namespace: &Value, _old: &Value, errors: &mut Errors) {
        let phase = namespace.text(&["status", "phase"]);
        let (expected, detail) = if namespace.is_being_deleted() {
            ("Terminating", "may only be 'Terminating' if `deletionTimestamp` is not empty")
        } else {
            ("Active", "may only be 'Active' if `deletionTimestamp` is empty")
        };
        if phase != expected {
            errors.push(FieldError::invalid(&FieldPath::root("status.Phase"), phase, detail));
        }
    }
}

/// The strategy of a namespace's `/finalize` subresource. Each controller removes its finalizer after cleaning up, and removing the last
/// one lets the namespace be deleted.
pub(super) struct Finalize;

impl SubresourceStrategy for Finalize {
    fn validate(&self, namespace: &Value, _old: &Value, _: Features, errors: &mut Errors) {
        let list = FieldPath::root("spec.finalizers");
        for (i, finalizer) in namespace.list(&["spec", "finalizers"]).iter().enumerate() {
            finalizer_name(finalizer, &list.index(i), errors);
        }
    }
}

fn finalizer_name(finalizer: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = finalizer.as_str().unwrap_or_default();
    invalid_each(path, name, qualified_name_errors(name), errors);
    if !name.contains('/') && !STANDARD_FINALIZERS.contains(&name) {
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

fn label(namespace: &mut Value) {
    let name = namespace.name().to_owned();
    if !name.is_empty() {
        namespace.set(&["metadata", "labels", NAME_LABEL], name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::stored;

    #[test]
    fn namespace_gets_its_name_label_and_finalizer() {
        assert_eq!(
            stored(&Namespace, json!({"metadata": {"name": "prod"}})),
            json!({"metadata": {"name": "prod", "labels": {"kubernetes.io/metadata.name": "prod"}},
                "spec": {"finalizers": ["kubernetes"]}, "status": {"phase": "Active"}})
        );
    }
}
