//! Converts an autoscaler's metrics between `autoscaling/v2` and the form in which `autoscaling/v1` keeps them in annotations.
//!
//! Both versions hold the same values, but at different paths and under different names. A table maps one to the other.

use api_machinery::{ObjectExt, ObjectMutExt, Quantity, as_internal};
use serde_json::{Map, Value, json};

/// Maps one field of a HorizontalPodAutoscaler's metric source between API versions. It holds the field's name in `v1`, its path in `v2`,
/// and what `v1` writes if the field is unset. Rows are listed in the field order of the `v1` type.
type Row = (&'static str, &'static [&'static str], Unset);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unset {
    Left,
    Empty,
    Zero,
}
use Unset::{Empty, Left, Zero};

/// The part of an autoscaler that a metric is in: the spec (targets) or the status (current values).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    Spec,
    Status,
}

const NAME: &[&str] = &["metric", "name"];
const SELECTOR: &[&str] = &["metric", "selector"];

/// The conversion table for the autoscaler's metric sources. Each entry holds the source's field name, the field mappings for its spec, and
/// the field mappings for its status.
const SOURCES: [(&str, &[Row], &[Row]); 5] = [
    (
        "object",
        &[
            ("target", &["describedObject"], Left),
            ("metricName", NAME, Empty),
            ("targetValue", &["target", "value"], Zero),
            ("selector", SELECTOR, Left),
            ("averageValue", &["target", "averageValue"], Left),
        ],
        &[
            ("target", &["describedObject"], Left),
            ("metricName", NAME, Empty),
            ("currentValue", &["current", "value"], Zero),
            ("selector", SELECTOR, Left),
            ("averageValue", &["current", "averageValue"], Left),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", NAME, Empty),
            ("targetAverageValue", &["target", "averageValue"], Zero),
            ("selector", SELECTOR, Left),
        ],
        &[
            ("metricName", NAME, Empty),
            ("currentAverageValue", &["current", "averageValue"], Zero),
            ("selector", SELECTOR, Left),
        ],
    ),
    ("resource", OF_RESOURCE, RESOURCE_NOW),
    ("containerResource", OF_RESOURCE, RESOURCE_NOW),
    (
        "external",
        &[
            ("metricName", NAME, Empty),
            ("metricSelector", SELECTOR, Left),
            ("targetValue", &["target", "value"], Left),
            ("targetAverageValue", &["target", "averageValue"], Left),
        ],
        &[
            ("metricName", NAME, Empty),
            ("metricSelector", SELECTOR, Left),
            ("currentValue", &["current", "value"], Zero),
            ("currentAverageValue", &["current", "averageValue"], Left),
        ],
    ),
];
/// The mapping between `autoscaling/v1` and `v2` for the fields of a resource metric in a spec. Only container resource metrics have the
/// field `container`.
const OF_RESOURCE: &[Row] = &[
    ("name", &["name"], Empty),
    ("targetAverageUtilization", &["target", "averageUtilization"], Left),
    ("targetAverageValue", &["target", "averageValue"], Left),
    ("container", &["container"], Left),
];
const RESOURCE_NOW: &[Row] = &[
    ("name", &["name"], Empty),
    ("currentAverageUtilization", &["current", "averageUtilization"], Left),
    ("currentAverageValue", &["current", "averageValue"], Zero),
    ("container", &["container"], Left),
];

/// Returns the name of the field that holds the source of an autoscaler's metric, such as `resource`, and how that source's fields map
/// between `v1` and `v2`. `of` says whether the metric is from the spec or the status.
fn source(metric: &Value, of: Section) -> Option<(&'static str, &'static [Row])> {
    let source = SOURCES.into_iter().find(|(field, ..)| metric.field(&[*field]).is_some());
    source.map(|(field, spec, status)| (field, if of == Section::Spec { spec } else { status }))
}

/// Converts an autoscaler's metric from `autoscaling/v2` to the form that it has in an `autoscaling/v1` annotation.
pub(super) fn to_v1(metric: &Value, of: Section) -> Value {
    let mut written = json!({"type": metric.text(&["type"])});
    if let Some((field, rows)) = source(metric, of) {
        let mut values = Map::new();
        for (name, path, unset) in rows {
            let value = match (metric[field].field(path), unset) {
                (Some(value), _) => Some(in_order(path, value)),
                (None, Left) => None,
                (None, Empty) => Some("".into()),
                (None, Zero) => Some("0".into()),
            };
            values.extend(value.map(|value| ((*name).to_owned(), value)));
        }
        written.set(&[field], values);
    }
    written
}

/// Returns `value`, the part of an autoscaler's metric at `path`, with its JSON fields in the order in which upstream's Go types declare
/// them.
fn in_order(path: &[&str], value: &Value) -> Value {
    match path {
        ["describedObject"] => pick(value, &["kind", "name", "apiVersion"]),
        ["metric", "selector"] => as_internal("metav1.LabelSelector", value),
        _ => value.clone(),
    }
}

/// Returns an object with those of `fields` that `value` has, in the order of `fields`.
pub(super) fn pick(value: &Value, fields: &[&str]) -> Value {
    let fields = fields.iter();
    let pairs = fields.filter_map(|field| Some((*field, value.get(field)?.clone())));
    pairs.collect()
}

/// Converts an autoscaler's metric from the form that it has in an `autoscaling/v1` annotation to its `autoscaling/v2` form. `of` says
/// whether the metric belongs to the spec or to the status.
pub(super) fn from_v1(written: &Value, of: Section) -> Value {
    let mut metric = json!({"type": written.text(&["type"])});
    if let Some((field, rows)) = source(written, of) {
        let mut values = json!({});
        for (name, path, _) in rows {
            if let Some(value) = written[field].field(&[*name]) {
                values.set(path, value.clone());
            }
        }
        if of == Section::Spec {
            let target = target_type(field, &mut values);
            values.set(&["target", "type"], target);
        }
        metric.set(&[field], values);
    }
    metric
}

/// Infers the `autoscaling/v2` target type of an autoscaler's metric from which of its fields are set, because `v1` has no field for the
/// type.
fn target_type(field: &str, values: &mut Value) -> &'static str {
    let has = |values: &Value, name: &str| values.field(&["target", name]).is_some();
    let average = has(values, "averageValue");
    match field {
        "object" if average => {
            // It cannot leave out the value that is not meant.
            let value = Quantity::parse(values.text(&["target", "value"]));
            if value.is_ok_and(Quantity::is_zero) {
                values.remove_field(&["target", "value"]);
            }
            "AverageValue"
        }
        "object" => "Value",
        "external" if has(values, "value") => "Value",
        "resource" | "containerResource" if has(values, "averageUtilization") => "Utilization",
        _ => "AverageValue",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hpa_metrics_convert_to_the_upstream_v1_annotation_format_and_back() {
        for (of, metric, expect) in [
            (
                Section::Spec,
                json!({"type": "Pods", "pods": {"metric": {"name": "m", "selector": {"matchLabels": {"a": "b"}}},
                    "target": {"type": "AverageValue", "averageValue": "100"}}}),
                r#"{"type":"Pods","pods":{"metricName":"m","targetAverageValue":"100","selector":{"matchLabels":{"a":"b"}}}}"#,
            ),
            (
                Section::Spec,
                json!({"type": "Object", "object": {"describedObject": {"kind": "Ingress", "name": "web"}, "metric": {"name": "m"},
                    "target": {"type": "AverageValue", "averageValue": "2"}}}),
                r#"{"type":"Object","object":{"target":{"kind":"Ingress","name":"web"},"metricName":"m","targetValue":"0","averageValue":"2"}}"#,
            ),
            (
                Section::Spec,
                json!({"type": "ContainerResource", "containerResource": {"name": "memory", "container": "web",
                    "target": {"type": "Utilization", "averageUtilization": 60}}}),
                r#"{"type":"ContainerResource","containerResource":{"name":"memory","targetAverageUtilization":60,"container":"web"}}"#,
            ),
            (
                Section::Status,
                json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 50, "averageValue": "0"}}}),
                r#"{"type":"Resource","resource":{"name":"cpu","currentAverageUtilization":50,"currentAverageValue":"0"}}"#,
            ),
        ] {
            let written = to_v1(&metric, of);
            assert_eq!(written.to_string(), expect);
            assert_eq!(from_v1(&written, of), metric);
        }
    }
}
