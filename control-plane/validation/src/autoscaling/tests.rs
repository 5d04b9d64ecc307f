//! Tests of invalid autoscalers, each of which differs from a valid one by a single change.

use serde_json::{Value, json};

use super::*;
use crate::check::{created, stored, updated};

const AUTOSCALER: HorizontalPodAutoscaler = HorizontalPodAutoscaler { features: Features::NEWEST };

fn good() -> Value {
    let target = |kind: &str, field: &str, value: Value| json!({"type": kind, field: value});
    json!({"metadata": {}, "spec": {
        "minReplicas": 2, "maxReplicas": 10,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "metrics": [
            {"type": "Resource", "resource": {"name": "cpu", "target": target("Utilization", "averageUtilization", 70.into())}},
            {"type": "ContainerResource", "containerResource": {"name": "memory", "container": "web",
                "target": target("AverageValue", "averageValue", "500Mi".into())}},
            {"type": "Pods", "pods": {"metric": {"name": "m"}, "target": target("AverageValue", "averageValue", "1".into())}},
            {"type": "Object", "object": {"metric": {"name": "m"}, "target": target("Value", "value", "2k".into()),
                "describedObject": {"apiVersion": "v1", "kind": "Service", "name": "web"}}},
            {"type": "External", "external": {"metric": {"name": "m"}, "target": target("Value", "value", "1".into())}},
        ],
        "behavior": {"scaleDown": {"tolerance": "50m", "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]}},
    }})
}

/// Returns the validation errors of an autoscaler whose value at `pointer` is replaced, or removed for `None`.
fn errors_with(pointer: &str, value: Option<Value>) -> Vec<String> {
    let mut object = good();
    let (parent, field) = pointer.rsplit_once('/').expect("a pointer");
    let parent = object.pointer_mut(parent).expect(pointer);
    match value {
        Some(value) => parent[field] = value,
        None => drop(parent.as_object_mut().expect("a map").shift_remove(field)),
    }
    created(&AUTOSCALER, object)
}

/// The test cases: a JSON pointer, its new value as JSON (empty to remove it), and the expected errors.
#[rustfmt::skip]
const CHANGES: &[(&str, &str, &[&str])] = &[
    ("/spec/maxReplicas", "", &[
        "spec.maxReplicas: Required value: must be set and greater than 0",
        "spec.maxReplicas: Invalid value: 0: must be greater than or equal to `minReplicas`",
    ]),
    ("/spec/minReplicas", "-1", &["spec.minReplicas: Invalid value: -1: must be greater than or equal to 0"]),
    ("/spec/scaleTargetRef/apiVersion", "", &[
        "spec.scaleTargetRef.apiVersion: Invalid value: \"\": apiVersion must specify API group",
    ]),
    ("/spec/scaleTargetRef/name", "\"a/b\"", &["spec.scaleTargetRef.name: Invalid value: \"a/b\": may not contain '/'"]),
    ("/spec/metrics/0/resource/target", "", &[
        "spec.metrics[0].resource.target.type: Required value: must specify a metric target type",
        "spec.metrics[0].resource.target.type: Invalid value: \"\": must be either Utilization, Value, or AverageValue",
        "spec.metrics[0].resource.target.averageUtilization: Required value: must set either a target raw value or a target utilization",
    ]),
    ("/spec/metrics/1/containerResource/target/averageValue", "\"0\"", &[
        "spec.metrics[1].containerResource.target.averageValue: Invalid value: \"0\": must be positive",
    ]),
    ("/spec/metrics/2/pods", "", &[
        "spec.metrics[2].pods: Required value: must populate information for the given metric source",
    ]),
    ("/spec/metrics/3/object/describedObject/kind", "", &["spec.metrics[3].object.describedObject.kind: Required value"]),
    ("/spec/metrics/4/pods", "{}", &["spec.metrics[4].pods: Forbidden: must populate the given metric source only"]),
    ("/spec/behavior/scaleDown/policies", "[]", &[
        "spec.behavior.scaleDown.policies: Required value: must specify at least one Policy",
    ]),
    ("/spec/behavior/scaleDown/tolerance", "\"-1\"", &[
        "spec.behavior.scaleDown.tolerance: Invalid value: \"-1\": must be greater than or equal to 0",
    ]),
    ("/spec/behavior/scaleDown/selectPolicy", "\"Least\"", &[
        "spec.behavior.scaleDown.selectPolicy: Unsupported value: \"Least\": supported values: \"Disabled\", \"Max\", \"Min\"",
    ]),
];

#[test]
fn each_invalid_autoscaler_field_is_rejected_with_the_same_message_as_upstream() {
    assert_eq!(created(&AUTOSCALER, good()), [""; 0]);
    for (pointer, value, expect) in CHANGES {
        let value = serde_json::from_str(value).ok();
        assert_eq!(errors_with(pointer, value), *expect, "{pointer}");
    }
}

#[test]
fn autoscaler_may_target_a_replication_controller_without_naming_an_api_group() {
    let mut object = good();
    object["spec"]["scaleTargetRef"] = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": "web"});
    assert_eq!(created(&AUTOSCALER, object), [""; 0]);
}

/// Checks that an autoscaler that was stored before a validation rule existed can still be updated, although it violates that rule.
#[test]
fn autoscaler_with_an_existing_violation_can_still_be_updated() {
    let strategy = HorizontalPodAutoscaler { features: Features::NEWEST.with(Gate::HPAScaleToZero, false) };
    let mut old = good();
    old["spec"]["minReplicas"] = 0.into();
    old["spec"]["scaleTargetRef"]["apiVersion"] = "".into();
    let mut new = old.clone();
    new["spec"]["maxReplicas"] = 5.into();
    assert_eq!(updated(&strategy, new.clone(), &old), [""; 0]);
    new["spec"]["scaleTargetRef"]["kind"] = "StatefulSet".into();
    assert_eq!(updated(&strategy, new, &old).len(), 1);
    let fresh = stored(&strategy, good());
    assert_eq!(fresh["spec"]["behavior"]["scaleDown"]["selectPolicy"], "Max");
}
