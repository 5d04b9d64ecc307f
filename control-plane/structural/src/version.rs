//! One version of a custom resource, and the rules for its objects.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/registry/customresource/strategy.go`.

use api_machinery::{
    FieldError, FieldErrorType, FieldErrors, FieldPath, ObjectExt, SelectableField, go_quote, qualified_name_errors,
};
use features::Features;
use serde_json::Value;

use crate::metrics::EVALUATION;
use crate::schema::EMPTY_PATH;
use crate::{Columns, Need, Scale, Schema};

/// One version of a custom resource.
#[derive(Debug)]
pub struct Version {
    /// The version's name, such as `v1`.
    pub name: Box<str>,
    /// The version's `apiVersion`, such as `example.org/v1`.
    pub api_version: Box<str>,
    pub kind: Box<str>,
    pub served: bool,
    /// Whether objects are stored in this version.
    pub storage: bool,
    /// The warning for users of this version, if it is deprecated.
    pub deprecation_warning: Option<Box<str>>,
    pub schema: Schema,
    /// Whether `status` is a subresource, so that writes to the object itself do not change it.
    pub has_status: bool,
    pub scale: Option<Scale>,
    pub columns: Columns,
    /// The fields that field selectors may use, in addition to the name and the namespace.
    pub selectable_fields: Vec<SelectableField>,
    /// The Kubernetes version and feature gates of the cluster.
    pub(crate) features: Features,
}

impl Version {
    /// Validates a new object, including its `apiVersion` and `kind`. Its metadata is not checked here: those errors are already in
    /// `errors`.
    pub fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        if self.check_type(object, errors) {
            self.schema.check(object, None, self.features, errors);
            if let Some(scale) = &self.scale {
                scale.check_spec(object, errors);
                scale.check_status(object, errors);
            }
        }
        self.schema.check_embedded(object, errors);
        self.schema.check_unique(object, errors);
        self.check_rules(object, None, errors);
    }

    /// Validates an update. Invalid values that have not changed are accepted (KEP-4008). Returns messages for the user's `Warning` headers
    /// about the rules that were already violated.
    pub fn validate_update(&self, object: &Value, old: &Value, errors: &mut FieldErrors) -> Vec<String> {
        if self.check_type(object, errors) {
            self.schema.check(object, Some(old), self.features, errors);
            if let Some(scale) = &self.scale {
                scale.check_spec(object, errors);
                scale.check_status(object, errors);
            }
        }
        self.schema.check_embedded(object, errors);
        self.check_still_unique(object, old, errors);
        self.check_rules(object, Some(old), errors)
    }

    /// Validates an update of a custom resource through its `status` subresource. Returns warnings about the CEL rules that the old object
    /// already violated.
    pub fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut FieldErrors) -> Vec<String> {
        if self.check_type(object, errors) {
            if let Some(status) = object.get("status") {
                self.schema.check_status(status, old.get("status"), self.features, errors);
            }
            if let Some(scale) = &self.scale {
                scale.check_status(object, errors);
            }
        }
        self.check_still_unique(object, old, errors);
        self.check_rules(object, Some(old), errors)
    }

    /// Returns how much of the field at `path` in a stored custom resource must be parsed to process an update: nothing, some parts, or all
    /// of it. It assumes that the update does not change the field, and that the object was stored under this version's schema.
    pub fn need(&self, path: &[&str]) -> Need {
        let is_scaled = self.scale.as_ref().is_some_and(|scale| scale.reads(path));
        match self.schema.need(path) {
            Need::Nothing if is_scaled => Need::Parts,
            need => need,
        }
    }

    /// Returns the warnings about a new or updated custom resource, for the response's `Warning` headers.
    pub fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let known: Vec<&str> = old.map_or_else(Vec::new, |old| old.finalizers().collect());
        let mut added: Vec<&str> = object.finalizers().filter(|name| !known.contains(name)).collect();
        added.sort_unstable();
        added.dedup();
        added.into_iter().flat_map(finalizer_warnings).collect()
    }

    fn check_type(&self, object: &Value, errors: &mut FieldErrors) -> bool {
        let mut right = true;
        for (field, expected) in [("kind", &self.kind), ("apiVersion", &self.api_version)] {
            let given = object.text(&[field]);
            if given != &**expected {
                right = false;
                let path = FieldPath::root(field);
                errors.push(FieldError::invalid(&path, given, format!("must be {expected}")));
            }
        }
        right
    }

    fn check_still_unique(&self, object: &Value, old: &Value, errors: &mut FieldErrors) {
        let mut found = FieldErrors::new();
        self.schema.check_unique(object, &mut found);
        if !found.is_empty() {
            let mut before = FieldErrors::new();
            self.schema.check_unique(old, &mut before);
            if before.is_empty() {
                errors.extend(found.iter().cloned());
            }
        }
    }

    /// Evaluates the `x-kubernetes-validations` rules and adds violations to `errors`, unless earlier errors make the object unfit for
    /// evaluation. Returns warnings for the rules that were already violated before the update.
    fn check_rules(&self, object: &Value, old: Option<&Value>, errors: &mut FieldErrors) -> Vec<String> {
        if !self.schema.has_rules() {
            return Vec::new();
        }
        if errors.iter().any(blocks_rules) {
            let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                          complete validation";
            let path = FieldPath::root(EMPTY_PATH);
            errors.push(FieldError::invalid(&path, Value::Null, detail));
            return Vec::new();
        }
        EVALUATION.with([]).time(|| self.schema.evaluate(object, old, self.features, errors))
    }
}

/// Returns whether this schema validation error prevents the evaluation of the CRD's CEL rules. After such an error, the object's values
/// may not have the form that the rules expect.
fn blocks_rules(error: &FieldError) -> bool {
    matches!(
        error.error_type,
        FieldErrorType::NotSupported
            | FieldErrorType::Required
            | FieldErrorType::TooLong
            | FieldErrorType::TooMany
            | FieldErrorType::TypeInvalid
    )
}

fn finalizer_warnings(name: &str) -> Vec<String> {
    const STANDARD: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];
    let start = format!("metadata.finalizers: {}: ", go_quote(name));
    let mut warnings: Vec<String> =
        qualified_name_errors(name).into_iter().map(|problem| format!("{start}{problem}")).collect();
    if !name.contains('/') && !STANDARD.contains(&name) {
        let path = if name.contains('.') { " including a path (/)" } else { "" };
        warnings.push(format!(
            "{start}prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
        ));
    }
    warnings
}
