//! Determines the plugins of a profile and their score weights.
//!
//! As upstream, a setting for one extension point overrides `multiPoint`, which overrides the default. Enabling a plugin overrides
//! disabling it.
//!
//! Upstream: `pkg/scheduler/apis/config/v1/default_plugins.go`.

use api_machinery::{FieldError, FieldPath};

use super::document::{Plugin, PluginSet, PluginSets};
use crate::plugins::{DEFERRED_POD_SCHEDULING, FILTERS, POST_FILTERS, RESERVES, SCORES};
use crate::profile::Profile;

const MULTI_POINT: &str = "multiPoint";

/// The names of the extension points that a scheduler configuration file may use.
const POINTS: &[&str] = &[
    "preEnqueue",
    "queueSort",
    "preFilter",
    "filter",
    "postFilter",
    "preScore",
    "score",
    "reserve",
    "permit",
    "preBind",
    "bind",
    "postBind",
    MULTI_POINT,
    "placementGenerate",
    "placementScore",
    "placementFeasible",
    "podGroupPostFilter",
];

/// The plugins whose behavior is built into the scheduler's core, each with the extension point that it implements.
const BUILT_IN: &[(&str, &str)] =
    &[("SchedulingGates", "preEnqueue"), ("PrioritySort", "queueSort"), ("DefaultBinder", "bind")];

/// The names of some plugins of upstream's scheduler. If a configuration names one of them and this scheduler does not implement it, the
/// plugin is recognized as unimplemented instead of unknown.
const UPSTREAM_PLUGINS: &[&str] = &[
    "GangScheduling",
    "NodeVolumeLimits",
    "PodGroupPodsCount",
    "TopologyPlacementGenerator",
    "VolumeBinding",
    "VolumeRestrictions",
    "VolumeZone",
];

/// Returns whether this scheduler implements the plugin called `name`.
pub fn exists(name: &str) -> bool {
    FILTERS.iter().any(|row| row.name == name)
        || SCORES.iter().any(|row| row.name == name)
        || RESERVES.iter().any(|row| row.name == name)
        || POST_FILTERS.iter().any(|row| row.name == name)
        || BUILT_IN.iter().any(|(built_in, _)| *built_in == name)
}

/// Returns whether `name` is an upstream plugin that this scheduler does not implement.
pub fn is_unimplemented(name: &str) -> bool {
    UPSTREAM_PLUGINS.contains(&name) && !exists(name)
}

pub fn apply(
    sets: &PluginSets,
    profile: &mut Profile,
    path: &FieldPath<'_>,
    warnings: &mut Vec<String>,
    errors: &mut Vec<FieldError>,
) {
    for (point, set) in sets {
        if !POINTS.contains(&point.as_str()) {
            errors.push(FieldError::not_supported(path, point.as_str(), POINTS));
        }
        check_names(set, point, &path.child(point), warnings, errors);
    }
    let is_on = |name: &str, point: &str| weight(sets, name, point, 1).is_some();
    for (name, point) in BUILT_IN.iter().skip(1) {
        if !is_on(name, point) {
            let path = path.child(point);
            let detail = format!("{name} must be enabled: it is the only plugin for this");
            errors.push(FieldError::required(&path, detail));
        }
    }
    profile.pre_enqueues.retain(|row| is_on(row.name, "preEnqueue"));
    profile.filters.retain(|row| is_on(row.name, "filter") && !is_off(sets.get("preFilter"), row.name));
    profile.filters.retain(|row| row.name != DEFERRED_POD_SCHEDULING || is_on(row.name, "bind"));
    profile.scores = SCORES
        .iter()
        .filter(|row| !is_off(sets.get("preScore"), row.name))
        .filter_map(|row| Some((row, weight(sets, row.name, "score", row.weight)?)))
        .collect();
    profile.reserves.retain(|row| is_on(row.name, "reserve") && !is_off(sets.get("preBind"), row.name));
    profile.post_filters.retain(|row| is_on(row.name, "postFilter"));
}

fn find<'a>(plugins: &'a [Plugin], name: &str) -> Option<&'a Plugin> {
    plugins.iter().find(|plugin| plugin.name == name)
}

fn is_off(set: Option<&PluginSet>, name: &str) -> bool {
    set.is_some_and(|set| {
        let disabled = &set.disabled;
        find(&set.enabled, name).is_none() && (find(disabled, name).is_some() || find(disabled, "*").is_some())
    })
}

/// Returns the plugin's weight at an extension point, or `None` if it is disabled there.
fn weight(sets: &PluginSets, name: &str, point: &str, default: i64) -> Option<i64> {
    for set in [point, MULTI_POINT].iter().filter_map(|p| sets.get(*p)) {
        if let Some(plugin) = find(&set.enabled, name) {
            return Some(plugin.weight.filter(|weight| *weight != 0).unwrap_or(1));
        }
        if is_off(Some(set), name) {
            return None;
        }
    }
    Some(default)
}

/// Returns whether the plugin can be explicitly enabled at this extension point.
fn extends(name: &str, point: &str) -> bool {
    match point {
        "filter" => FILTERS.iter().any(|row| row.name == name),
        "postFilter" => POST_FILTERS.iter().any(|row| row.name == name),
        "reserve" => RESERVES.iter().any(|row| row.name == name),
        "score" => SCORES.iter().any(|row| row.name == name),
        _ => true,
    }
}

fn check_names(
    set: &PluginSet,
    point: &str,
    path: &FieldPath<'_>,
    warnings: &mut Vec<String>,
    errors: &mut Vec<FieldError>,
) {
    for (field, plugins) in [("enabled", &set.enabled), ("disabled", &set.disabled)] {
        let list = path.child(field);
        for (at, plugin) in plugins.iter().enumerate() {
            let path = list.index(at);
            let name = plugin.name.as_str();
            if plugins[..at].iter().any(|other| other.name == name) {
                errors.push(FieldError::duplicate(&path.child("name"), name));
            }
            let weight = plugin.weight.unwrap_or(0);
            if !(0..=i64::from(i32::MAX)).contains(&weight) {
                let detail = format!("not in valid range [0, {}]", i32::MAX);
                errors.push(FieldError::invalid(&path.child("weight"), weight, detail));
            }
            if exists(name) || (name == "*" && field == "disabled") {
                if field == "enabled" && !extends(name, point) {
                    let detail = format!("this plugin does nothing at the extension point {point}");
                    errors.push(FieldError::invalid(&path.child("name"), name, detail));
                }
                continue;
            }
            if is_unimplemented(name) {
                let what = format!("{path}: has no effect, this scheduler has no plugin {name}");
                warnings.extend((field == "enabled").then_some(what));
                continue;
            }
            errors.push(unknown(&path.child("name"), name));
        }
    }
}

/// Builds the error for an unknown plugin name, listing the supported plugins.
pub fn unknown(path: &FieldPath<'_>, name: &str) -> FieldError {
    let mut known: Vec<&str> = FILTERS.iter().map(|row| row.name).collect();
    known.extend(SCORES.iter().map(|row| row.name));
    known.extend(RESERVES.iter().map(|row| row.name));
    known.extend(POST_FILTERS.iter().map(|row| row.name));
    known.extend(BUILT_IN.iter().map(|(name, _)| *name));
    known.sort_unstable();
    known.dedup();
    FieldError::not_supported(path, name, &known)
}
