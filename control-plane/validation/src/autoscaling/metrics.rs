//! Validation of a horizontal pod autoscaler's metrics: each has one source, with a target.

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity, dns_label_errors, path_segment_errors};
use serde_json::Value;

use super::super::checks::{Errors, invalid_each};
use super::super::resources::container_resource_name;
use super::{Group, reference};

/// The metric types in upstream's order, each with the name of the field that holds a metric source of that type.
const TYPES: [(&str, &str); 5] = [
    ("ContainerResource", "containerResource"),
    ("External", "external"),
    ("Object", "object"),
    ("Pods", "pods"),
    ("Resource", "resource"),
];
/// The metric source fields of a HorizontalPodAutoscaler's metric, each with its validator, in the order in which upstream checks them.
/// Only the first field that is set is validated.
const SOURCES: [(&str, Source); 5] = [
    ("object", object),
    ("external", external),
    ("pods", pods),
    ("resource", resource),
    ("containerResource", container_resource),
];
type Source = fn(&Value, Group, &FieldPath<'_>, &mut Errors);

const TARGET_TYPES: [&str; 3] = ["Utilization", "Value", "AverageValue"];

/// Validates all metrics of an autoscaler. `described` says whether the `apiVersion` of an Object metric's `describedObject` must name an
/// API group.
pub(super) fn validate(spec: &Value, described: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("metrics");
    let metrics = spec.list(&["metrics"]);
    for (i, metric) in metrics.iter().enumerate() {
        one(metric, described, &path.index(i), errors);
    }
    let from_outside = |metric: &Value| matches!(metric.text(&["type"]), "Object" | "External");
    if spec.number(&["minReplicas"]) == Some(0) && !metrics.iter().any(from_outside) {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.push(FieldError::forbidden(&path, why));
    }
}

fn one(metric: &Value, described: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    let expected = metric.text(&["type"]);
    let type_path = path.child("type");
    if expected.is_empty() {
        let why = "must specify a metric source type";
        errors.push(FieldError::required(&type_path, why));
    }
    let own = TYPES.iter().find(|(name, _)| *name == expected);
    if own.is_none() {
        let names = TYPES.map(|(name, _)| name);
        // Upstream says it once for the value and once for its choice of a source.
        for _ in 0..2 {
            errors.push(FieldError::not_supported(&type_path, expected, &names));
        }
    }
    let there = SOURCES.iter().filter(|(name, _)| metric.field(&[name]).is_some());
    let there: Vec<_> = there.collect();
    if let Some((name, check)) = there.first() {
        check(&metric[*name], described, &path.child(name), errors);
    }
    let own = own.map(|(_, field)| *field);
    if let Some(own) = own.filter(|own| there.iter().all(|(name, _)| name != own)) {
        let why = "must populate information for the given metric source";
        errors.push(FieldError::required(&path.child(own), why));
    }
    if there.len() > 1 {
        for (name, _) in there.iter().filter(|(name, _)| Some(*name) != own) {
            let why = "must populate the given metric source only";
            errors.push(FieldError::forbidden(&path.child(name), why));
        }
    }
}

fn object(source: &Value, described: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    let object = source.field(&["describedObject"]).unwrap_or(&Value::Null);
    reference(object, described, &path.child("describedObject"), errors);
    identifier(source, path, errors);
    let target = target(source, path, errors);
    if !target.has("value") && !target.has("averageValue") {
        let why = "must set either a target value or averageValue";
        errors.push(FieldError::required(&path.child("target.averageValue"), why));
    }
}

fn external(source: &Value, _: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    identifier(source, path, errors);
    let target = target(source, path, errors);
    match (target.has("value"), target.has("averageValue")) {
        (false, false) => {
            let why = "must set either a target value for metric or a per-pod target";
            errors.push(FieldError::required(&path.child("target.averageValue"), why));
        }
        (true, true) => {
            let why = "may not set both a target value for metric and a per-pod target";
            errors.push(FieldError::forbidden(&path.child("target.value"), why));
        }
        _ => {}
    }
}

fn pods(source: &Value, _: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    identifier(source, path, errors);
    if !target(source, path, errors).has("averageValue") {
        let why = "must specify a positive target averageValue";
        errors.push(FieldError::required(&path.child("target.averageValue"), why));
    }
}

fn resource(source: &Value, _: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    if source.text(&["name"]).is_empty() {
        let why = "must specify a resource name";
        errors.push(FieldError::required(&path.child("name"), why));
    }
    of_resource(source, path, errors);
}

fn container_resource(source: &Value, _: Group, path: &FieldPath<'_>, errors: &mut Errors) {
    let name_path = path.child("name");
    match source.text(&["name"]) {
        "" => errors.push(FieldError::required(&name_path, "must specify a resource name")),
        name => container_resource_name(name, &name_path, errors),
    }
    let container_path = path.child("container");
    match source.text(&["container"]) {
        "" => errors.push(FieldError::required(&container_path, "must specify a container")),
        name => invalid_each(&container_path, name, dns_label_errors(name), errors),
    }
    of_resource(source, path, errors);
}

/// Validates a resource metric of pods or containers, whose target is either a utilization of the requests or an average value.
fn of_resource(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let target = target(source, path, errors);
    match (target.has("averageUtilization"), target.has("averageValue")) {
        (false, false) => {
            let why = "must set either a target raw value or a target utilization";
            let path = path.child("target.averageUtilization");
            errors.push(FieldError::required(&path, why));
        }
        (true, true) => {
            let why = "may not set both a target raw value and a target utilization";
            errors.push(FieldError::forbidden(&path.child("target.averageValue"), why));
        }
        _ => {}
    }
}

fn identifier(source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("metric.name");
    match source.text(&["metric", "name"]) {
        "" => errors.push(FieldError::required(&path, "must specify a metric name")),
        name => invalid_each(&path, name, path_segment_errors(name), errors),
    }
}

/// The `target` of a HorizontalPodAutoscaler's metric, after its fields have been validated.
struct Target<'a>(&'a Value);

impl Target<'_> {
    fn has(&self, field: &str) -> bool {
        self.0.field(&["target", field]).is_some()
    }
}

fn target<'a>(source: &'a Value, path: &FieldPath<'_>, errors: &mut Errors) -> Target<'a> {
    let path = path.child("target");
    let expected = source.text(&["target", "type"]);
    let type_path = path.child("type");
    if expected.is_empty() {
        let why = "must specify a metric target type";
        errors.push(FieldError::required(&type_path, why));
    }
    if !TARGET_TYPES.contains(&expected) {
        let why = "must be either Utilization, Value, or AverageValue";
        errors.push(FieldError::invalid(&type_path, expected, why));
    }
    for field in ["value", "averageValue"] {
        let text = source.text(&["target", field]);
        let amount = Quantity::parse(text).ok();
        if amount.is_some_and(|amount| amount.sign() < 1) {
            errors.push(FieldError::invalid(&path.child(field), text, "must be positive"));
        }
    }
    let utilization = source.number(&["target", "averageUtilization"]);
    if let Some(percent) = utilization.filter(|percent| *percent < 1) {
        let path = path.child("averageUtilization");
        errors.push(FieldError::invalid(&path, percent, "must be greater than 0"));
    }
    Target(source)
}
