//! Counts the usage of a whole namespace from the watch caches, to compute a quota's correct status.

use std::collections::BTreeSet;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity};
use component_helpers::resource::{ResourceList, add, quantities};
use serde_json::{Value, json};

use super::{devices, scope, to_value, usage};

/// The core resources that a ResourceQuota can limit under names other than the generic `count/RESOURCE`.
pub(super) const MEASURED: [&str; 7] =
    ["pods", "services", "persistentvolumeclaims", "configmaps", "secrets", "replicationcontrollers", "resourcequotas"];

/// Returns the group and plural name of each resource that a quota limits with `count/…`. ResourceClaims are included if the quota limits
/// devices.
pub(super) fn counted(quota: &Value) -> BTreeSet<(String, String)> {
    let names = quota["spec"]["hard"].as_object().into_iter().flat_map(|hard| hard.keys());
    let limits_devices = names.clone().any(|name| devices::counts(name));
    let claims = limits_devices.then_some((devices::CLAIMS, devices::GROUP));
    let names = names.filter_map(|name| name.strip_prefix("count/"));
    let split = names.map(|name| name.split_once('.').unwrap_or((name, "")));
    split.chain(claims).map(|(plural, group)| (group.to_owned(), plural.to_owned())).collect()
}

/// Returns the usage, in the quota's namespace, of each resource that the quota limits.
pub(super) fn usage(reader: &dyn ObjectReader, quota: &Value) -> ResourceList {
    let hard = quantities(quota.field(&["spec", "hard"]));
    let mut used: ResourceList = hard.keys().map(|name| (name.clone(), Quantity::ZERO)).collect();
    let mut kinds = counted(quota);
    kinds.extend(MEASURED.map(|plural| (String::new(), plural.to_owned())));
    for (group, resource) in kinds {
        if !hard.keys().any(|name| usage::counts(&group, &resource, name)) {
            continue;
        }
        for object in reader.list(&group, &resource, Some(quota.namespace())) {
            if scope::matches(quota, &group, &resource, &object) {
                let mut one = usage::of(reader, &group, &resource, &object);
                one.retain(|name, _| hard.contains_key(name));
                add(&mut used, &one);
            }
        }
    }
    used
}

/// Computes the quota's status from the caches, and returns `None` if the quota already has that status.
pub(super) fn quota_status(reader: &dyn ObjectReader, quota: &Value) -> Option<Value> {
    let used = usage(reader, quota);
    let held = quantities(quota.field(&["status", "used"]));
    if held == used && quota["status"]["hard"] == quota["spec"]["hard"] {
        return None;
    }
    Some(json!({"hard": quota["spec"]["hard"], "used": to_value(&used)}))
}
