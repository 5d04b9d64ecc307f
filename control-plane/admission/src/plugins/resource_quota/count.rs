//! Counts the usage of a whole namespace from the watch caches, to compute a quota's correct status.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Quantity, Status};
use component_helpers::resource::{ResourceList, add, quantities};
use features::Features;
use serde_json::{Value, json};

use super::{IGNORED, devices, scope, to_value, usage};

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
pub(super) async fn usage(
    reader: Arc<dyn ObjectReader>,
    quota: Arc<Value>,
    features: Features,
) -> Result<ResourceList, Status> {
    // It may parse every pod of the namespace, for which other requests and controllers shall not wait.
    let counting = tokio::task::spawn_blocking(move || count(&*reader, &quota, features));
    counting.await.map_err(Status::internal_error)
}

fn count(reader: &dyn ObjectReader, quota: &Value, features: Features) -> ResourceList {
    let hard = quantities(quota.field(&["spec", "hard"]));
    let namespace = Some(quota.namespace());
    let mut used: ResourceList = hard.keys().map(|name| (name.clone(), Quantity::ZERO)).collect();
    let mut charge = |mut amounts: ResourceList| {
        amounts.retain(|name, _| hard.contains_key(name));
        add(&mut used, &amounts);
    };
    let mut kinds = counted(quota);
    kinds.extend(MEASURED.map(|plural| (String::new(), plural.to_owned())));
    for (group, resource) in &kinds {
        let is_limited = hard.keys().any(|name| usage::counts(group, resource, name));
        if !is_limited || IGNORED.contains(&(group.as_str(), resource.as_str())) {
            continue;
        }
        if usage::depends_on_content(group, resource) {
            reader.visit(group, resource, namespace, &mut |object| {
                if scope::matches(quota, group, resource, object, features) {
                    charge(usage::of(reader, group, resource, object));
                }
            });
        } else if scope::matches(quota, group, resource, &Value::Null, features) {
            charge(usage::of_number(group, resource, reader.count(group, resource, namespace)));
        }
    }
    used
}

/// Returns the status of a quota whose usage is `used`, or `None` if the quota already has that status.
pub(super) fn changed_status(quota: &Value, used: &ResourceList) -> Option<Value> {
    let held = quantities(quota.field(&["status", "used"]));
    if held == *used && quota["status"]["hard"] == quota["spec"]["hard"] {
        return None;
    }
    Some(json!({"hard": quota["spec"]["hard"], "used": to_value(used)}))
}
