//! The options of an operation: `CreateOptions`, `UpdateOptions` or `DeleteOptions`.
//!
//! Few writes reach a plugin that reads the options, so their JSON is built only on demand.

use serde_json::{Value, json};

const API_VERSION: &str = "meta.k8s.io/v1";

/// The options of one operation.
#[derive(Clone, Debug, Default)]
pub enum OperationOptions {
    /// A connect operation, which has no options.
    #[default]
    None,
    Write(WriteOptions),
    Delete(Box<DeleteOptions>),
}

/// The options of a delete, taken from the request body, or from the query if there is no body.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    pub orphan_dependents: Option<bool>,
    pub propagation_policy: Option<String>,
    pub dry_run: bool,
    /// Whether the delete is for an object that cannot be read (`ignoreStoreReadErrorWithClusterBreakingPotential`).
    pub ignores_read_errors: bool,
}

/// The options of a create or an update. A patch counts as one of the two.
#[derive(Clone, Debug)]
pub struct WriteOptions {
    kind: &'static str,
    dry_run: bool,
    field_manager: String,
    field_validation: String,
}

impl OperationOptions {
    pub fn create(field_manager: &str, field_validation: &str, dry_run: bool) -> Self {
        Self::write("CreateOptions", field_manager, field_validation, dry_run)
    }

    pub fn update(field_manager: &str, field_validation: &str, dry_run: bool) -> Self {
        Self::write("UpdateOptions", field_manager, field_validation, dry_run)
    }

    fn write(kind: &'static str, field_manager: &str, field_validation: &str, dry_run: bool) -> Self {
        Self::Write(WriteOptions {
            kind,
            dry_run,
            field_manager: field_manager.to_owned(),
            field_validation: field_validation.to_owned(),
        })
    }

    /// Returns the options as JSON for an AdmissionReview, or null if there are none.
    pub fn to_json(&self) -> Value {
        match self {
            Self::None => Value::Null,
            Self::Write(options) => options.to_json(),
            Self::Delete(options) => delete(options),
        }
    }
}

impl WriteOptions {
    fn to_json(&self) -> Value {
        let mut value = json!({"kind": self.kind, "apiVersion": API_VERSION});
        if self.dry_run {
            value["dryRun"] = json!(["All"]);
        }
        let texts = [("fieldManager", &self.field_manager), ("fieldValidation", &self.field_validation)];
        for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            value[field] = json!(text);
        }
        value
    }
}

fn delete(options: &DeleteOptions) -> Value {
    let mut value = json!({"kind": "DeleteOptions", "apiVersion": API_VERSION});
    if let Some(seconds) = options.grace_period_seconds {
        value["gracePeriodSeconds"] = json!(seconds);
    }
    let preconditions = [("uid", &options.uid), ("resourceVersion", &options.resource_version)];
    for (field, text) in preconditions {
        if let Some(text) = text {
            value["preconditions"][field] = json!(text);
        }
    }
    if let Some(orphan) = options.orphan_dependents {
        value["orphanDependents"] = json!(orphan);
    }
    if let Some(policy) = &options.propagation_policy {
        value["propagationPolicy"] = json!(policy);
    }
    if options.dry_run {
        value["dryRun"] = json!(["All"]);
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_and_delete_options_for_admission_serialize_to_the_same_json_as_upstream() {
        assert_eq!(
            OperationOptions::create("kubectl", "Strict", true).to_json(),
            json!({
                "kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"],
                "fieldManager": "kubectl", "fieldValidation": "Strict",
            })
        );
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            uid: Some("u".into()),
            propagation_policy: Some("Orphan".into()),
            ..DeleteOptions::default()
        };
        assert_eq!(
            OperationOptions::Delete(options.into()).to_json(),
            json!({
                "kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1", "gracePeriodSeconds": 0,
                "preconditions": {"uid": "u"}, "propagationPolicy": "Orphan",
            })
        );
        assert_eq!(OperationOptions::None.to_json(), Value::Null);
    }
}
