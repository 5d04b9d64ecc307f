//! The annotations by which a Deployment, ReplicaSet or Job names the Workload that schedules its pods. Since Kubernetes 1.38 they are
//! validated although their feature is off.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use super::checks::Errors;

const WORKLOAD: &str = "scheduling.k8s.io/workload-name";
const TEMPLATE: &str = "scheduling.k8s.io/group-template-name";
const PARENT: &str = "scheduling.k8s.io/parent-compositepodgroup";

fn annotation<'v>(object: &'v Value, key: &str) -> Option<&'v str> {
    object.field(&["metadata", "annotations", key]).and_then(Value::as_str)
}

/// Checks that an object, or the Job template at `path`, has both annotations or neither.
pub(super) fn complete(object: &Value, path: &FieldPath<'_>, features: Features, errors: &mut Errors) {
    let values = [WORKLOAD, TEMPLATE].map(|key| (key, annotation(object, key)));
    if !features.since(KubernetesVersion::V1_38) || values.iter().all(|(_, value)| value.is_none()) {
        return;
    }
    for (key, _) in values.iter().filter(|(_, value)| value.is_none_or(str::is_empty)) {
        let detail = format!("must be set to a non-empty value when {WORKLOAD} or {TEMPLATE} is set");
        errors.push(FieldError::required(&path.child("annotations").key(key), detail));
    }
}

pub(super) fn unchanged(object: &Value, old: &Value, features: Features, errors: &mut Errors) {
    let keys: &[&str] = if old.kind() == "Job" { &[WORKLOAD, TEMPLATE, PARENT] } else { &[WORKLOAD, TEMPLATE] };
    for key in keys.iter().filter(|_| features.since(KubernetesVersion::V1_38)) {
        let value = annotation(object, key);
        if value != annotation(old, key) {
            let path = FieldPath::root("metadata.annotations");
            errors.push(FieldError::invalid(&path.key(key), value.unwrap_or_default(), "field is immutable"));
        }
    }
}
