//! Settings of plugins: `pluginConfig` of a profile.
//!
//! Upstream: `pkg/scheduler/apis/config/validation/validation_pluginargs.go`.

mod resources;

use std::time::Duration;

use api_machinery::{FieldError, FieldPath, qualified_name_errors};
use k8s_openapi::api::core::v1::{NodeAffinity, NodeSelectorTerm, TopologySpreadConstraint};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::document::PluginConfig;
use super::plugin_sets::{exists, is_unimplemented, unknown};
use crate::args::Args;
use crate::spread::Constraint;

type Errors = Vec<FieldError>;

/// A function that parses one plugin's arguments into the profile's `Args`.
type Read = fn(&Value, &FieldPath<'_>, &mut Args, &mut Errors);

static TABLE: &[(&str, Read)] = &[
    ("DefaultPreemption", preemption),
    ("DynamicResources", dynamic_resources),
    ("InterPodAffinity", pod_affinity),
    ("NodeAffinity", node_affinity),
    ("NodeResourcesBalancedAllocation", resources::balanced),
    ("NodeResourcesFit", resources::fit),
    ("PodTopologySpread", spread),
    ("VolumeBinding", volume_binding),
];

pub fn read(configs: &[PluginConfig], path: &FieldPath<'_>, warnings: &mut Vec<String>, errors: &mut Errors) -> Args {
    let mut args = Args::default();
    let list = path.child("pluginConfig");
    for (at, config) in configs.iter().enumerate() {
        let path = list.index(at);
        let name = config.name.as_str();
        if configs[..at].iter().any(|other| other.name == name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        match TABLE.iter().find(|(plugin, _)| *plugin == name) {
            Some((_, read)) => read(&config.args, &path.child("args"), &mut args, errors),
            None if is_unimplemented(name) => {
                warnings.push(format!("{path}: has no effect, this scheduler has no plugin {name}"));
            }
            None if exists(name) => {
                let detail = format!("{name} has no settings; remove this entry");
                errors.push(FieldError::forbidden(&path.child("args"), detail));
            }
            None => errors.push(unknown(&path.child("name"), name)),
        }
    }
    args
}

/// Deserializes a plugin's arguments, ignoring `apiVersion` and `kind`.
fn decode<T: DeserializeOwned + Default>(value: &Value, path: &FieldPath<'_>, errors: &mut Errors) -> T {
    let mut value = value.clone();
    if let Some(fields) = value.as_object_mut() {
        fields.remove("apiVersion");
        fields.remove("kind");
    }
    if value.is_null() {
        return T::default();
    }
    serde_json::from_value(value).unwrap_or_else(|error| {
        errors.push(FieldError::forbidden(path, error.to_string()));
        T::default()
    })
}

/// Returns a numeric plugin argument, or `default` if it is unset, and records an error if it is outside `range`.
fn within(
    value: Option<i64>,
    default: i64,
    range: std::ops::RangeInclusive<i64>,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) -> i64 {
    let value = value.unwrap_or(default);
    if !range.contains(&value) {
        let (from, to) = (range.start(), range.end());
        let detail = match *to {
            i64::MAX => format!("not in valid range [{from}, inf)"),
            to => format!("not in valid range [{from}, {to}]"),
        };
        errors.push(FieldError::invalid(path, value, detail));
    }
    value
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Preemption {
    min_candidate_nodes_percentage: Option<i64>,
    min_candidate_nodes_absolute: Option<i64>,
}

fn preemption(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: Preemption = decode(value, path, errors);
    let [percentage, absolute] = ["minCandidateNodesPercentage", "minCandidateNodesAbsolute"];
    let (percent, number) = (
        within(cached.min_candidate_nodes_percentage, 10, 0..=100, &path.child(percentage), errors),
        within(cached.min_candidate_nodes_absolute, 100, 0..=i64::MAX, &path.child(absolute), errors),
    );
    if percent == 0 && number == 0 {
        let detail = format!("cannot be zero at the same time as {absolute}");
        errors.push(FieldError::invalid(&path.child(percentage), percent, detail));
    }
    args.preemption.min_candidate_nodes_percentage = percent.try_into().unwrap_or(0);
    args.preemption.min_candidate_nodes_absolute = number.try_into().unwrap_or(0);
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct PodAffinity {
    hard_pod_affinity_weight: Option<i64>,
    ignore_preferred_terms_of_existing_pods: bool,
}

fn pod_affinity(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: PodAffinity = decode(value, path, errors);
    let weight = path.child("hardPodAffinityWeight");
    args.pod_affinity.hard_weight = within(cached.hard_pod_affinity_weight, 1, 0..=100, &weight, errors);
    args.pod_affinity.ignores_wishes_of_others = cached.ignore_preferred_terms_of_existing_pods;
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct AddedAffinity {
    added_affinity: Option<NodeAffinity>,
}

fn node_affinity(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: AddedAffinity = decode(value, path, errors);
    let Some(added) = cached.added_affinity else {
        return;
    };
    let path = path.child("addedAffinity");
    if let Some(required) = &added.required_during_scheduling_ignored_during_execution {
        let path = path.child("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let terms = &required.node_selector_terms;
        if terms.is_empty() {
            errors.push(FieldError::required(&path, "must have at least one node selector term"));
        }
        let terms = terms.iter().enumerate();
        terms.for_each(|(at, term)| node_term(term, &path.index(at), errors));
    }
    let preferred = added.preferred_during_scheduling_ignored_during_execution.iter();
    let list = path.child("preferredDuringSchedulingIgnoredDuringExecution");
    for (at, term) in preferred.flatten().enumerate() {
        node_term(&term.preference, &list.index(at).child("preference"), errors);
    }
    args.node_affinity.added = Some(added);
}

fn node_term(term: &NodeSelectorTerm, path: &FieldPath<'_>, errors: &mut Errors) {
    const OPERATORS: &[&str] = &["In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"];
    let list = path.child("matchExpressions");
    for (at, expression) in term.match_expressions.iter().flatten().enumerate() {
        let operator = expression.operator.as_str();
        let path = list.index(at);
        let count = expression.values.as_ref().map_or(0, Vec::len);
        let (is_right, detail) = match operator {
            "In" | "NotIn" => (count > 0, "this operator needs at least one value"),
            "Exists" | "DoesNotExist" => (count == 0, "this operator takes no values"),
            "Gt" | "Lt" => (count == 1, "this operator needs one value"),
            _ => {
                let path = path.child("operator");
                errors.push(FieldError::not_supported(&path, operator, OPERATORS));
                continue;
            }
        };
        if !is_right {
            errors.push(FieldError::invalid(&path.child("operator"), operator, detail));
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Spread {
    default_constraints: Vec<TopologySpreadConstraint>,
    defaulting_type: Option<String>,
}

fn spread(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: Spread = decode(value, path, errors);
    let kind = path.child("defaultingType");
    match cached.defaulting_type.as_deref() {
        Some("List") => {}
        None | Some("System" | "") if cached.default_constraints.is_empty() => return,
        None | Some("System" | "") => {
            let detail = "when .defaultConstraints are not empty; use List";
            return errors.push(FieldError::invalid(&kind, "System", detail));
        }
        Some(other) => {
            return errors.push(FieldError::not_supported(&kind, other, &["List", "System"]));
        }
    }
    let list = path.child("defaultConstraints");
    let constraints = cached.default_constraints.iter().enumerate().map(|(at, c)| {
        let path = list.index(at);
        within(Some(c.max_skew.into()), 1, 1..=i64::MAX, &path.child("maxSkew"), errors);
        let wrong = qualified_name_errors(&c.topology_key).into_iter();
        let key = path.child("topologyKey");
        errors.extend(wrong.map(|detail| FieldError::invalid(&key, c.topology_key.as_str(), detail)));
        let actions = ["DoNotSchedule", "ScheduleAnyway"];
        let action = c.when_unsatisfiable.as_str();
        if !actions.contains(&action) {
            let path = path.child("whenUnsatisfiable");
            errors.push(FieldError::not_supported(&path, action, &actions));
        }
        if c.label_selector.is_some() {
            let detail = "constraint must not define a selector, as they deduced for each pod";
            errors.push(FieldError::forbidden(&path.child("labelSelector"), detail));
        }
        Constraint::new(c, &Default::default())
    });
    args.spread.defaults = constraints.collect();
    args.spread.some_labels_suffice = false;
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct VolumeBinding {
    bind_timeout_seconds: Option<i64>,
    shape: Option<Vec<resources::Point>>,
}

fn volume_binding(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let cached: VolumeBinding = decode(value, path, errors);
    let timeout = path.child("bindTimeoutSeconds");
    let seconds = within(cached.bind_timeout_seconds, 600, 0..=i64::MAX, &timeout, errors);
    args.volume_binding.bind_timeout = Duration::from_secs(seconds.try_into().unwrap_or(0));
    let points = cached.shape.filter(|points| !points.is_empty());
    args.volume_binding.shape = points.map(|points| resources::shape(&points, &path.child("shape"), errors));
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct DynamicResources {
    filter_timeout: Option<String>,
    binding_timeout: Option<String>,
}

fn dynamic_resources(value: &Value, path: &FieldPath<'_>, args: &mut Args, errors: &mut Errors) {
    let given: DynamicResources = decode(value, path, errors);
    let args = &mut args.dynamic_resources;
    for (field, text, least, timeout) in [
        ("filterTimeout", given.filter_timeout, 0, &mut args.filter_timeout),
        ("bindingTimeout", given.binding_timeout, 1, &mut args.binding_timeout),
    ] {
        let Some(text) = text else {
            continue;
        };
        let parsed = component_helpers::parse_duration(&text).ok();
        let parsed = parsed.and_then(|duration| Duration::try_from(duration).ok());
        match parsed.filter(|duration| duration.as_secs() >= least) {
            Some(duration) => *timeout = duration,
            None => {
                let detail = format!("must be a duration of at least {least}s, such as 10s");
                errors.push(FieldError::invalid(&path.child(field), text.as_str(), detail));
            }
        }
    }
}
