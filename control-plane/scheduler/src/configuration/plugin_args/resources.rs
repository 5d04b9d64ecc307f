//! Settings of the plugins that look at resources: NodeResourcesFit and NodeResourcesBalancedAllocation.

use api_machinery::{FieldError, FieldPath, qualified_name_errors};
use serde::Deserialize;
use serde_json::Value;

use super::{Errors, decode, within};
use crate::args::{Args, Strategy};
use crate::resources::ResourceName;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ResourceSpec {
    name: String,
    weight: Option<i64>,
}

/// Validates a list of resources with scoring weights, and returns each resource's name and weight. `most` is the highest allowed weight.
/// An empty list defaults to CPU and memory.
fn resources(specs: &[ResourceSpec], most: i64, path: &FieldPath<'_>, errors: &mut Errors) -> Vec<(ResourceName, i64)> {
    if specs.is_empty() {
        return vec![(ResourceName::Cpu, 1), (ResourceName::Memory, 1)];
    }
    let list = path.child("resources");
    let specs = specs.iter().enumerate().map(|(at, spec)| {
        let path = list.index(at);
        if spec.name.is_empty() {
            errors.push(FieldError::required(&path.child("name"), "the name of a resource, such as cpu"));
        }
        let cached = spec.weight.filter(|weight| *weight != 0);
        let weight = within(cached, 1, 1..=most, &path.child("weight"), errors);
        (ResourceName::new(&spec.name), weight)
    });
    specs.collect()
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Balanced {
    resources: Vec<ResourceSpec>,
}

pub fn balanced(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: Balanced = decode(value, path, errors);
    let resources = resources(&cached.resources, 1, path, errors);
    args.balanced = resources.into_iter().map(|(name, _)| name).collect();
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct NodeResources {
    ignored_resources: Vec<String>,
    ignored_resource_groups: Vec<String>,
    scoring_strategy: Option<ScoringStrategy>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct ScoringStrategy {
    #[serde(rename = "type")]
    kind: String,
    resources: Vec<ResourceSpec>,
    requested_to_capacity_ratio: Option<Shape>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Shape {
    shape: Vec<Point>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Point {
    utilization: i64,
    score: i64,
}

pub fn fit(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: NodeResources = decode(value, path, errors);
    for (field, names) in
        [("ignoredResources", &cached.ignored_resources), ("ignoredResourceGroups", &cached.ignored_resource_groups)]
    {
        let list = path.child(field);
        for (at, name) in names.iter().enumerate() {
            let wrong = qualified_name_errors(name).into_iter();
            let wrong = wrong.map(|detail| FieldError::invalid(&list.index(at), name.as_str(), detail));
            errors.extend(wrong);
        }
    }
    let mine = &mut args.node_resources;
    mine.ignored = cached.ignored_resources;
    mine.ignored_groups = cached.ignored_resource_groups;
    let Some(cached) = cached.scoring_strategy else {
        return;
    };
    let path = path.child("scoringStrategy");
    mine.scored = resources(&cached.resources, 100, &path, errors);
    let ratio = path.child("requestedToCapacityRatio");
    if cached.kind != "RequestedToCapacityRatio" && cached.requested_to_capacity_ratio.is_some() {
        let detail = "must be nil when type is not RequestedToCapacityRatio";
        errors.push(FieldError::forbidden(&ratio, detail));
    }
    mine.strategy = match (cached.kind.as_str(), cached.requested_to_capacity_ratio) {
        ("LeastAllocated", _) => Strategy::LeastAllocated,
        ("MostAllocated", _) => Strategy::MostAllocated,
        ("RequestedToCapacityRatio", Some(line)) => Strategy::Ratio(shape(&line.shape, &ratio.child("shape"), errors)),
        ("RequestedToCapacityRatio", None) => {
            let detail = "must be specified when type is RequestedToCapacityRatio";
            errors.push(FieldError::required(&ratio, detail));
            return;
        }
        (kind, _) => {
            let kinds = ["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"];
            errors.push(FieldError::not_supported(&path.child("type"), kind, &kinds));
            return;
        }
    };
}

/// Validates the points of a scoring function's shape, and scales their scores to the range that plugins use.
pub fn shape(points: &[Point], path: &FieldPath<'_>, errors: &mut Errors) -> Vec<(i64, i64)> {
    if points.is_empty() {
        errors.push(FieldError::required(path, "at least one point must be specified"));
    }
    let mut last = None;
    let mut line = Vec::new();
    for (at, point) in points.iter().enumerate() {
        let path = path.index(at);
        let utilization = path.child("utilization");
        let percent = within(Some(point.utilization), 0, 0..=100, &utilization, errors);
        if last.is_some_and(|last| percent <= last) {
            let detail = "values must be sorted in increasing order";
            errors.push(FieldError::invalid(&utilization, percent, detail));
        }
        last = Some(percent);
        let score = within(Some(point.score), 0, 0..=10, &path.child("score"), errors);
        line.push((percent, score * 10));
    }
    line
}
