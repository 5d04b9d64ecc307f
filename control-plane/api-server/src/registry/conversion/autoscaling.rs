//! Converts between `autoscaling/v1`, which has one CPU percentage, and the stored `v2`, which has a list of metrics.
//!
//! Values for which `v1` has no field are kept in the same annotations and formats as in Kubernetes.
//!
//! Upstream: `pkg/apis/autoscaling/v1/conversion.go`.

mod metrics;

use api_machinery::{Form, ObjectExt, ObjectMutExt, Schema, as_internal, decode, go_json};
use serde_json::{Value, json};
use validation::hpa_annotations::{BEHAVIOR, CONDITIONS, CURRENT_METRICS, METRICS, drop_round_trip_annotations};

use super::ConversionFuncs;
use metrics::Section;

pub(super) const V1: ConversionFuncs = ConversionFuncs { to_stored, from_stored };

/// The path of the target CPU percentage in an `autoscaling/v1` HorizontalPodAutoscaler. In `v2`, that target is an entry in the list of
/// metrics.
const PERCENTAGE: [&str; 2] = ["spec", "targetCPUUtilizationPercentage"];
const CURRENT_PERCENTAGE: [&str; 2] = ["status", "currentCPUUtilizationPercentage"];
const UTILIZATION: [&str; 3] = ["resource", "target", "averageUtilization"];
const CURRENT_UTILIZATION: [&str; 3] = ["resource", "current", "averageUtilization"];

fn is_of_cpu(metric: &Value, utilization: &[&str]) -> bool {
    metric.text(&["type"]) == "Resource"
        && metric.text(&["resource", "name"]) == "cpu"
        && metric.field(utilization).is_some()
}

fn cpu_metric(percentage: Value) -> Value {
    json!({"type": "Resource", "resource": {
        "name": "cpu", "target": {"type": "Utilization", "averageUtilization": percentage},
    }})
}

/// Parses the JSON in an annotation. Returns `None` if the annotation is missing or invalid.
fn unpack(object: &Value, annotation: &str) -> Option<Value> {
    serde_json::from_str(object.annotation(annotation)?).ok()
}

/// Parses the list of metrics in an annotation. Returns `None` if the annotation is missing or invalid.
fn unpack_metrics(object: &Value, annotation: &str, of: Section) -> Option<Vec<Value>> {
    let Some(Value::Array(written)) = unpack(object, annotation) else {
        return None;
    };
    let metrics = written.iter().map(|metric| metrics::from_v1(metric, of));
    Some(metrics.collect())
}

/// Decodes a value that a client wrote in an annotation of a `v1` HorizontalPodAutoscaler, as the `v2` field at `path`. Returns `None` if
/// the value does not fit that field's type.
fn fitting(schema: &Schema, path: &[&str], value: impl Into<Value>) -> Option<Value> {
    let mut object = json!({});
    object.set(path, value);
    let autoscaler = schema.kind("autoscaling", "v2", "HorizontalPodAutoscaler")?;
    decode(schema, autoscaler, &mut object, Form::Complete).ok()?;
    object.remove_field(path)
}

fn to_stored(object: &mut Value, schema: &Schema) {
    let written = unpack_metrics(object, METRICS, Section::Spec);
    let mut measured = match written.and_then(|list| fitting(schema, &["spec", "metrics"], list)) {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    };
    measured.extend(object.remove_field(&PERCENTAGE).map(cpu_metric));
    if measured.is_empty() {
        measured.push(cpu_metric(80.into()));
    }
    object.set(&["spec", "metrics"], measured);
    if let Some(percentage) = object.remove_field(&CURRENT_PERCENTAGE) {
        let current = json!({"name": "cpu", "current": {"averageUtilization": percentage}});
        let list = json!([{"type": "Resource", "resource": current}]);
        object.set(&["status", "currentMetrics"], list);
    }
    let current = unpack_metrics(object, CURRENT_METRICS, Section::Status).map(Value::from);
    let behavior = unpack(object, BEHAVIOR).map(begin_small);
    for (path, value) in [
        (["status", "currentMetrics"], current),
        (["status", "conditions"], unpack(object, CONDITIONS)),
        (["spec", "behavior"], behavior),
    ] {
        if let Some(value) = value.and_then(|value| fitting(schema, &path, value)) {
            object.set(&path, value);
        }
    }
    drop_round_trip_annotations(object);
    object.set(&["apiVersion"], "autoscaling/v2");
}

/// Lowercases the first letter of every field name in `value`. A `v1` HorizontalPodAutoscaler keeps its `behavior` in an annotation, in
/// which upstream writes the field names with capitals.
fn begin_small(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(mut name, value)| {
                if let Some(first) = name.get_mut(..1) {
                    first.make_ascii_lowercase();
                }
                (name, begin_small(value))
            });
            Value::Object(fields.collect())
        }
        Value::Array(items) => items.into_iter().map(begin_small).collect(),
        other => other,
    }
}

fn from_stored(object: &mut Value) {
    drop_round_trip_annotations(object);
    let mut list = |path: &[&str]| match object.remove_field(path) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    };
    let measured = list(&["spec", "metrics"]);
    let current = list(&["status", "currentMetrics"]);
    let conditions = list(&["status", "conditions"]);
    let fields = ["type", "status", "lastTransitionTime", "reason", "message"];
    let conditions = conditions.iter().map(|c| metrics::pick(c, &fields));
    let conditions: Vec<Value> = conditions.collect();
    let of_cpu = |metric: &&Value| is_of_cpu(metric, &UTILIZATION);
    if let Some(percentage) = measured.iter().find(of_cpu).and_then(|m| m.field(&UTILIZATION)) {
        object.set(&PERCENTAGE, percentage.clone());
    }
    let of_cpu = |metric: &&Value| is_of_cpu(metric, &CURRENT_UTILIZATION);
    let last = current.iter().rfind(of_cpu);
    if let Some(percentage) = last.and_then(|m| m.field(&CURRENT_UTILIZATION)) {
        object.set(&CURRENT_PERCENTAGE, percentage.clone());
    }
    object.set_default(&["status", "currentReplicas"], 0);
    let others = measured.iter().filter(|metric| !is_of_cpu(metric, &UTILIZATION));
    let others: Vec<Value> = others.map(|metric| metrics::to_v1(metric, Section::Spec)).collect();
    let current = current.iter().map(|metric| metrics::to_v1(metric, Section::Status));
    let current: Vec<Value> = current.collect();
    for (annotation, list) in [(METRICS, others), (CURRENT_METRICS, current), (CONDITIONS, conditions)] {
        if !list.is_empty() {
            let text = go_json(&list.into());
            object.set(&["metadata", "annotations", annotation], text);
        }
    }
    if let Some(behavior) = object.remove_field(&["spec", "behavior"]) {
        let text = go_json(&as_internal("autoscaling.HorizontalPodAutoscalerBehavior", &behavior));
        object.set(&["metadata", "annotations", BEHAVIOR], text);
    }
    object.set(&["apiVersion"], "autoscaling/v1");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored() -> Value {
        json!({"apiVersion": "autoscaling/v2", "metadata": {"name": "a"}, "spec": {
            "maxReplicas": 3,
            "scaleTargetRef": {"kind": "Deployment", "name": "web"},
            "metrics": [
                {"type": "Pods", "pods": {"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "1"}}},
                cpu_metric(50.into()),
            ],
            "behavior": {"scaleDown": {"selectPolicy": "Max", "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]}},
        }, "status": {
            "currentReplicas": 2,
            "desiredReplicas": 2,
            "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7, "averageValue": "1m"}}}],
            "conditions": [{"type": "AbleToScale", "status": "True", "lastTransitionTime": "2024-01-02T03:04:05Z"}],
        }})
    }

    #[test]
    fn v2_autoscaler_is_unchanged_after_conversion_to_v1_and_back() {
        let mut object = stored();
        from_stored(&mut object);
        assert_eq!(object["spec"]["targetCPUUtilizationPercentage"], 50);
        assert_eq!(object["status"]["currentCPUUtilizationPercentage"], 7);
        assert_eq!(
            object.annotation(METRICS),
            Some(r#"[{"type":"Pods","pods":{"metricName":"m","targetAverageValue":"1"}}]"#)
        );
        let behavior = object.annotation(BEHAVIOR).expect("a behaviour");
        assert!(
            behavior
                .starts_with(r#"{"ScaleUp":null,"ScaleDown":{"StabilizationWindowSeconds":null,"SelectPolicy":"Max""#)
        );
        to_stored(&mut object, Schema::newest());
        assert_eq!(object, stored());
    }

    #[test]
    fn malformed_autoscaler_annotations_are_ignored_in_conversion() {
        let mut object = json!({"metadata": {"annotations": {METRICS: "[{\"type\":5}", BEHAVIOR: "{\"ScaleUp\":[]}"}}, "spec": {"maxReplicas": 3}});
        to_stored(&mut object, Schema::newest());
        assert_eq!(object["spec"], json!({"maxReplicas": 3, "metrics": [cpu_metric(80.into())]}));
        assert_eq!(object.annotations(), None);
    }
}
