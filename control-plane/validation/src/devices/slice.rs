//! Validation of ResourceSlices, in which a driver publishes devices for one node or for several.

use api_machinery::{FieldError, FieldPath, ObjectExt, Timestamp, format_time, go_quote};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use super::device::{counters, device, is_advanced, node_selection, one_term};
use super::{by, each_once, flag, node_operations};
use crate::RestStrategy;
use crate::checks::Errors;
use crate::names;
use crate::node_selectors::node_selector;
use crate::values::{each, fill, get_mut};

const DEVICES_LIMIT: usize = 128;
/// The maximum number of devices in a slice in which any device has taints, counters or lists of values.
const ADVANCED_DEVICES_LIMIT: usize = 64;
const COUNTER_SETS_LIMIT: usize = 8;

pub(crate) struct ResourceSlice {
    pub features: Features,
}

impl RestStrategy for ResourceSlice {
    fn default(&self, object: &mut Value) {
        let Some(spec) = get_mut(object, &["spec"]) else {
            return;
        };
        let taints = each(spec, "devices").flat_map(|device| each(device, "taints"));
        for taint in taints {
            fill(taint, "timeAdded", format_time(Timestamp::now()));
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        slice(object, None, self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        slice(object, Some(old), self.features, errors);
    }

    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        let driver = object.text(&["spec", "driver"]);
        if driver.contains(char::is_uppercase) {
            vec![format!(
                "spec.driver: driver names should be lowercase; {} contains uppercase characters",
                go_quote(driver)
            )]
        } else {
            Vec::new()
        }
    }
}

fn slice(object: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    let path = FieldPath::root("spec");
    names::driver(spec.text(&["driver"]), &path.child("driver"), errors);
    pool(spec, &path.child("pool"), errors);
    if let Some(old) = old {
        for field in [&["pool", "name"][..], &["driver"], &["nodeName"]] {
            immutable_field(spec, &old["spec"], field, &path, errors);
        }
    }
    nodes(spec, &path, errors);
    if !spec.list(&["devices"]).is_empty() && !spec.list(&["sharedCounters"]).is_empty() {
        let detail = "only one of `sharedCounters` or `devices` is allowed";
        errors.push(FieldError::invalid(&path, "", detail));
    }
    contents(spec, old.map(|old| &old["spec"]), features, &path, errors);
    node_operations::skipped(spec, &path, errors);
}

/// Validates the devices and the counter sets of a ResourceSlice. From Kubernetes 1.38 on, a list that is as it was stored is accepted,
/// and a list that changes is validated in full.
fn contents(spec: &Value, old: Option<&Value>, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let by_list = features.since(KubernetesVersion::V1_38);
    let is_due = |field: &str| !by_list || old.is_none_or(|old| old.field(&[field]) != spec.field(&[field]));
    let (devices, devices_path) = (spec.list(&["devices"]), path.child("devices"));
    if is_due("devices") {
        let most = if devices.iter().any(is_advanced) { ADVANCED_DEVICES_LIMIT } else { DEVICES_LIMIT };
        let before = old.filter(|_| !by_list).map_or(&[][..], |old| old.list(&["devices"]));
        each_once(devices, most, by("name"), &devices_path, errors, |one, path, errors| {
            device(one, before.iter().find(|old| old["name"] == one["name"]), features, path, errors);
        });
    }
    if is_due("devices") || is_due("perDeviceNodeSelection") {
        for (i, device) in devices.iter().enumerate() {
            node_selection(device, spec.flag(&["perDeviceNodeSelection"]), features, &devices_path.index(i), errors);
        }
    }
    if is_due("sharedCounters") {
        let (sets, path) = (spec.list(&["sharedCounters"]), path.child("sharedCounters"));
        each_once(sets, COUNTER_SETS_LIMIT, by("name"), &path, errors, |set, path, errors| {
            counters(set, "name", features, path, errors);
        });
    }
}

fn immutable_field(spec: &Value, old: &Value, field: &[&str], path: &FieldPath<'_>, errors: &mut Errors) {
    let value = spec.field(field);
    if value != old.field(field) {
        let empty = if field == ["nodeName"] { Value::Null } else { json!("") };
        let name = field.join(".");
        errors.push(FieldError::immutable(&path.child(&name), value.unwrap_or(&empty)));
    }
}

fn pool(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    super::names::pool(spec.text(&["pool", "name"]), &path.child("name"), errors);
    let number = |field: &str| spec.number(&["pool", field]).unwrap_or_default();
    for (field, least, detail) in [
        ("resourceSliceCount", 1, "must be greater than zero"),
        ("generation", 0, "must be greater than or equal to zero"),
    ] {
        if number(field) < least {
            errors.push(FieldError::invalid(&path.child(field), number(field), detail));
        }
    }
}

/// Checks that a ResourceSlice sets exactly one of the fields that say from which nodes its devices can be used.
fn nodes(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const ONE_OF: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut reported = Vec::new();
    match spec.field(&["nodeName"]).and_then(Value::as_str) {
        None => {}
        Some("") => {
            let detail = "must be either unset or set to a non-empty string";
            errors.push(FieldError::invalid(&path.child("nodeName"), "", detail));
        }
        Some(name) => {
            reported.push("`nodeName`");
            names::subdomain(name, &path.child("nodeName"), errors);
        }
    }
    if let Some(selector) = spec.field(&["nodeSelector"]) {
        reported.push("`nodeSelector`");
        let path = path.child("nodeSelector");
        node_selector(selector, false, &path, errors);
        one_term(selector, &path, errors);
    }
    for (field, shown) in [("allNodes", "`allNodes`"), ("perDeviceNodeSelection", "`perDeviceNodeSelection`")] {
        match flag(spec, field) {
            None => {}
            Some(true) => reported.push(shown),
            Some(false) => {
                let detail = "must be either unset or set to true";
                errors.push(FieldError::invalid(&path.child(field), false, detail));
            }
        }
    }
    match reported.len() {
        0 => errors.push(FieldError::required(path, ONE_OF)),
        1 => {}
        _ => {
            let detail = format!("{ONE_OF}, but multiple fields are set");
            let reported = format!("{{{}}}", reported.join(", "));
            errors.push(FieldError::invalid(path, reported, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored, updated};

    const RESOURCE_SLICE: ResourceSlice = ResourceSlice { features: Features::NEWEST };

    fn slice(change: Value) -> Value {
        let mut slice = json!({"spec": {"driver": "d", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1},
            "devices": [{"name": "gpu"}]}});
        json_patch::merge(&mut slice["spec"], &change);
        slice
    }

    #[test]
    fn resource_slices_are_validated() {
        const ONE_OF: &str =
            "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
        for (change, expected) in [
            (json!({}), vec![]),
            (
                json!({"allNodes": true}),
                vec![format!(
                    "spec: Invalid value: \"{{`nodeName`, `allNodes`}}\": {ONE_OF}, but multiple fields are set"
                )],
            ),
            (json!({"nodeName": null}), vec![format!("spec: Required value: {ONE_OF}")]),
            (
                json!({"devices": [{"name": "a"}, {"name": "a"}]}),
                vec!["spec.devices[1]: Duplicate value: \"a\"".to_owned()],
            ),
            (
                json!({"devices": [{"name": "a", "allNodes": true}]}),
                vec!["spec.devices[0]: Invalid value: null: `nodeName`, `nodeSelector` and `allNodes` can only be set if \
                      `perDeviceNodeSelection` is set to true in the ResourceSlice spec".to_owned()],
            ),
            (
                json!({"devices": null, "sharedCounters": [{"name": "memory"}]}),
                vec!["spec.sharedCounters[0].counters: Required value".to_owned()],
            ),
        ] {
            assert_eq!(created(&RESOURCE_SLICE, slice(change)), expected);
        }
        assert_eq!(
            updated(&RESOURCE_SLICE, slice(json!({"nodeName": "m"})), &slice(json!({}))),
            ["spec.nodeName: Invalid value: \"m\": field is immutable"]
        );
    }

    #[test]
    fn device_taints_are_stamped_with_the_time_at_which_they_are_added() {
        let device = json!({"name": "a", "taints": [{"key": "k", "effect": "None"}]});
        let slice = stored(&RESOURCE_SLICE, slice(json!({"devices": [device]})));
        let device = &slice["spec"]["devices"][0];
        assert!(device["taints"][0]["timeAdded"].is_string());
    }

    #[test]
    fn rules_of_kubernetes_1_38_apply_to_resource_slices() {
        let listed: Vec<_> =
            (0..65).map(|i| json!({"name": format!("d{i}"), "attributes": {"a": {"ints": [1]}}})).collect();
        let consuming = |counter| json!({"devices": [{"name": "a", "consumesCounters": [{"counterSet": "s", "counters": {"c": counter}}]}]});
        for (change, expected) in [
            (json!({"skipNodeOperations": ["NodePrepareResources", "*"]}), ""),
            (json!({"skipNodeOperations": ["NodeUnprepareResources"]}), ""),
            (
                json!({"skipNodeOperations": ["NodePrepareResources"]}),
                "spec.skipNodeOperations: Invalid value: [\"NodePrepareResources\"]: NodePrepareResources cannot be \
                 skipped unless NodeUnprepareResources is also skipped",
            ),
            (json!({"skipNodeOperations": ["*", "*"]}), "spec.skipNodeOperations[1]: Duplicate value: \"*\""),
            (
                json!({"skipNodeOperations": ["x"]}),
                "spec.skipNodeOperations[0]: Unsupported value: \"x\": supported values: \"*\", \
                 \"NodePrepareResources\", \"NodeUnprepareResources\"",
            ),
            (json!({"devices": listed}), "spec.devices: Too many: 65: must have at most 64 items"),
            (
                consuming(json!({"value": "-1"})),
                "spec.devices[0].consumesCounters[0].counters[c].value: Invalid value: \"-1\": must be greater than or \
                 equal to 0",
            ),
            (
                consuming(json!({})),
                "spec.devices[0].consumesCounters[0].counters[c]: Invalid value: \"\": must specify one of: `value`, \
                 `valueFrom`",
            ),
        ] {
            let strategy = ResourceSlice { features: Features::of(KubernetesVersion::V1_38) };
            assert_eq!(created(&strategy, slice(change)).concat(), expected);
        }
    }

    #[test]
    fn devices_that_an_earlier_version_stored_are_accepted_until_their_list_changes() {
        let device = json!({"name": "a", "attributes": {"v": {"version": "1.2.1000000000000000000"}}});
        let old = slice(json!({"devices": [device]}));
        let of = |version| ResourceSlice { features: Features::of(version) };
        assert_eq!(created(&of(KubernetesVersion::V1_37), old.clone()).concat(), "");
        let next_generation = slice(json!({"devices": [device], "pool": {"generation": 2}}));
        assert_eq!(updated(&of(KubernetesVersion::V1_38), next_generation, &old).concat(), "");
        let longer = slice(json!({"devices": [device, {"name": "b"}]}));
        let errors = updated(&of(KubernetesVersion::V1_38), longer, &old).concat();
        assert!(errors.ends_with("spec 2.0.0, with at most 18 digits in numbers"), "{errors}");
    }
}
