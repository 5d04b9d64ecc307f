//! Validation of HorizontalPodAutoscalers, in their stored version `v2`.
//!
//! Upstream: `pkg/apis/autoscaling/validation`.

mod behavior;
mod metrics;

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, path_segment_errors};
use features::{Features, Gate};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::{Errors, invalid_each, not_negative};
use super::values::{fill, get_mut, map_in};

pub(super) struct HorizontalPodAutoscaler {
    pub features: Features,
}

impl RestStrategy for HorizontalPodAutoscaler {
    fn default(&self, object: &mut Value) {
        crate::hpa_annotations::drop_round_trip_annotations(object);
        let Some(spec) = get_mut(object, &["spec"]) else {
            return;
        };
        fill(spec, "minReplicas", 1);
        if spec.list(&["metrics"]).is_empty() {
            let target = json!({"type": "Utilization", "averageUtilization": 80});
            spec.set(&["metrics"], json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
        }
        let Some(behavior) = get_mut(spec, &["behavior"]) else {
            return;
        };
        if let Some(up) = map_in(behavior, "scaleUp") {
            fill(up, "selectPolicy", "Max");
            fill(up, "stabilizationWindowSeconds", 0);
            let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
            fill(up, "policies", json!([pods, {"type": "Percent", "value": 100, "periodSeconds": 15}]));
        }
        if let Some(down) = map_in(behavior, "scaleDown") {
            fill(down, "selectPolicy", "Max");
            fill(down, "policies", json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]));
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"desiredReplicas": 0, "currentMetrics": null}));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let groups = Groups { target: target_group(object), described: Group::MayBeEmpty };
        validate(object, fewest_replicas(self.features), groups, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        // What an old object has may stay, though it could not be created any more.
        let fewest = old.number(&["spec", "minReplicas"]).unwrap_or(1).min(fewest_replicas(self.features));
        let target = |object: &Value, field: &str| {
            let target = object.text(&["spec", "scaleTargetRef", field]);
            target.to_owned()
        };
        let same = ["apiVersion", "kind"].iter().all(|field| target(object, field) == target(old, field));
        let described = old.list(&["spec", "metrics"]).iter();
        let mut versions = described
            .filter(|metric| metric.text(&["type"]) == "Object")
            .filter_map(|metric| metric.field(&["object", "describedObject"]))
            .map(|described| described.text(&["apiVersion"]));
        let groups = Groups {
            target: if same { Group::Any } else { target_group(object) },
            described: if versions.any(|v| Group::MayBeEmpty.rejection(v).is_some()) {
                Group::Any
            } else {
                Group::MayBeEmpty
            },
        };
        validate(object, fewest.max(0), groups, errors);
    }

    fn validate_status_update(&self, object: &Value, _: &Value, errors: &mut Errors) {
        let status = object.field(&["status"]).unwrap_or(&Value::Null);
        for field in ["currentReplicas", "desiredReplicas"] {
            not_negative(status, field, &FieldPath::root("status"), errors);
        }
    }
}

/// Whether the `apiVersion` in an autoscaler's object reference must have an API group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Group {
    Needed,
    /// The `apiVersion` in an autoscaler's object reference may omit the API group, which then means the core group.
    MayBeEmpty,
    /// The `apiVersion` of the autoscaler's object reference is not validated, so any value is accepted.
    Any,
}

#[derive(Clone, Copy)]
struct Groups {
    target: Group,
    described: Group,
}

impl Group {
    /// Checks the `apiVersion` of an object reference in a HorizontalPodAutoscaler. `self` says whether it must name an API group. Returns
    /// the error message if it is invalid.
    fn rejection(self, api_version: &str) -> Option<String> {
        let slashes = api_version.matches('/').count();
        match self {
            Self::Any => None,
            _ if slashes > 1 => Some(format!("unexpected GroupVersion string: {api_version}")),
            Self::Needed if slashes == 0 || api_version.starts_with('/') => {
                Some("apiVersion must specify API group".to_owned())
            }
            _ => None,
        }
    }
}

/// Returns the lowest `minReplicas` that a HorizontalPodAutoscaler may have: 0 with the feature gate `HPAScaleToZero`, and otherwise 1.
fn fewest_replicas(features: Features) -> i64 {
    i64::from(!features.enabled(Gate::HPAScaleToZero))
}

/// Returns whether the `apiVersion` of an autoscaler's `scaleTargetRef` must name an API group. The group may be empty only for
/// ReplicationControllers, the only scalable kind of the core group.
fn target_group(object: &Value) -> Group {
    match object.text(&["spec", "scaleTargetRef", "kind"]) {
        "ReplicationController" => Group::MayBeEmpty,
        _ => Group::Needed,
    }
}

fn validate(object: &Value, fewest: i64, groups: Groups, errors: &mut Errors) {
    let path = FieldPath::root("spec");
    let null = Value::Null;
    let spec = object.field(&["spec"]).unwrap_or(&null);
    let (min, max) = (spec.number(&["minReplicas"]), spec.number(&["maxReplicas"]));
    if let Some(min) = min.filter(|min| *min < fewest) {
        let why = format!("must be greater than or equal to {fewest}");
        errors.push(FieldError::invalid(&path.child("minReplicas"), min, why));
    }
    let max_path = path.child("maxReplicas");
    let max = max.unwrap_or(0);
    if max == 0 {
        let why = "must be set and greater than 0";
        errors.push(FieldError::required(&max_path, why));
    } else if max < 0 {
        let why = "must be greater than or equal to 1";
        errors.push(FieldError::invalid(&max_path, max, why));
    }
    if min.is_some_and(|min| max < min) {
        let why = "must be greater than or equal to `minReplicas`";
        errors.push(FieldError::invalid(&max_path, max, why));
    }
    let target = spec.field(&["scaleTargetRef"]).unwrap_or(&null);
    reference(target, groups.target, &path.child("scaleTargetRef"), errors);
    metrics::validate(spec, groups.described, &path, errors);
    behavior::validate(spec, &path, errors);
}

/// Validates a reference to another object by kind, name and API version.
fn reference(target: &Value, group: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["kind", "name"] {
        let path = path.child(field);
        match target.text(&[field]) {
            "" => errors.push(FieldError::required(&path, "")),
            text => invalid_each(&path, text, path_segment_errors(text), errors),
        }
    }
    let version = target.text(&["apiVersion"]);
    if let Some(why) = group.rejection(version) {
        errors.push(FieldError::invalid(&path.child("apiVersion"), version, why));
    }
}

#[cfg(test)]
mod tests;
