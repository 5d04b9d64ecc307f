//! Drops the fields of pods and templates whose features are disabled, as an upstream server with those feature gates off does. An object
//! that already has them keeps them.
//!
//! Upstream: `pkg/api/pod/util.go`.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::Value;

use super::values::{each, get_mut};

const LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const STATUSES: [&str; 3] = [
    "initContainerStatuses",
    "containerStatuses",
    "ephemeralContainerStatuses",
];
/// The sources of projected volumes whose features are disabled.
const SOURCES: [&str; 2] = ["clusterTrustBundle", "podCertificate"];
const CLAIMS: &str = "nodeAllocatableResourceClaimStatuses";

/// Drops the disabled fields from a template or a pod. `old` is the one that an update replaces.
pub(super) fn template(template: &mut Value, old: Option<&Value>) {
    let old = old.and_then(|old| old.field(&["spec"]));
    if let Some(spec) = template.get_mut("spec") {
        self::spec(spec, old.unwrap_or(&Value::Null));
    }
}

fn spec(spec: &mut Value, old: &Value) {
    if spec.get("schedulingGroup").is_some() && old.field(&["schedulingGroup"]).is_none() {
        spec.remove_field(&["schedulingGroup"]);
    }
    for source in SOURCES {
        if sources(spec).any(|known| known.get(source).is_some())
            && !sources(old).any(|known| known.get(source).is_some())
        {
            for volume in each(spec, "volumes") {
                if let Some(projected) = get_mut(volume, &["projected"]) {
                    each(projected, "sources")
                        .for_each(|known| drop(known.remove_field(&[source])));
                }
            }
        }
    }
    if has_stop_signal(spec) && !has_stop_signal(old) {
        for list in LISTS {
            each(spec, list).for_each(remove_stop_signal);
        }
    }
}

/// The sources of all projected volumes.
fn sources(spec: &Value) -> impl Iterator<Item = &Value> {
    let volumes = spec.list(&["volumes"]).iter();
    volumes.flat_map(|volume| volume.list(&["projected", "sources"]))
}

fn has_stop_signal(spec: &Value) -> bool {
    let mut containers = LISTS.iter().flat_map(|list| spec.list(&[list]));
    containers.any(|container| container.field(&["lifecycle", "stopSignal"]).is_some())
}

fn remove_stop_signal(container: &mut Value) {
    let signal = container.remove_field(&["lifecycle", "stopSignal"]);
    let is_empty = container
        .map(&["lifecycle"])
        .is_some_and(|rest| rest.is_empty());
    if signal.is_some() && is_empty {
        container.remove_field(&["lifecycle"]);
    }
}

/// Drops the disabled fields from a pod's status in a write through `/status`.
pub(super) fn status(pod: &mut Value, old: &Value) {
    if old.list(&["status", CLAIMS]).is_empty() {
        pod.remove_field(&["status", CLAIMS]);
    }
    if has_volume_status(pod) && !has_volume_status(old) {
        for list in STATUSES {
            let Some(status) = pod.get_mut("status") else {
                return;
            };
            for container in each(status, list) {
                each(container, "volumeMounts")
                    .for_each(|mount| drop(mount.remove_field(&["volumeStatus"])));
            }
        }
    }
}

fn has_volume_status(pod: &Value) -> bool {
    let containers = STATUSES.iter().flat_map(|list| pod.list(&["status", list]));
    let mut mounts = containers.flat_map(|container| container.list(&["volumeMounts"]));
    mounts.any(|mount| mount.field(&["volumeStatus"]).is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn disabled_fields_are_dropped_from_new_objects_and_kept_in_old_ones() {
        let with = json!({"spec": {"schedulingGroup": {"podGroupName": "g"},
            "containers": [{"name": "a", "lifecycle": {"stopSignal": "SIGINT"}}],
            "volumes": [{"name": "v", "projected": {"sources": [{"clusterTrustBundle": {"path": "a"}}, {"secret": {}}]}}]}});
        let without = json!({"spec": {"containers": [{"name": "a"}],
            "volumes": [{"name": "v", "projected": {"sources": [{}, {"secret": {}}]}}]}});
        for (old, expect) in [
            (None, &without),
            (Some(&without), &without),
            (Some(&with), &with),
        ] {
            let mut new = with.clone();
            template(&mut new, old);
            assert_eq!(new, *expect, "{old:?}");
        }
    }
}
