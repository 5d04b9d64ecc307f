//! Validation of a container's volume mounts and volume devices.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::context::PodContext;
use super::files::relative;
use crate::checks::{Errors, supported};

const PROPAGATIONS: [&str; 3] = ["Bidirectional", "HostToContainer", "None"];
const RECURSIVE: [&str; 3] = ["Disabled", "Enabled", "IfPossible"];

/// The names and paths of a container's mounts or devices.
struct UsedMounts<'c> {
    names: HashSet<&'c str>,
    locations: HashSet<&'c str>,
}

impl<'c> UsedMounts<'c> {
    fn by(list: &'c [Value], location: &str) -> Self {
        let pairs = list.iter();
        let pairs = pairs.map(|element| (element.text(&["name"]), element.text(&[location])));
        let locations: HashMap<&str, &str> = pairs.collect();
        Self { names: locations.keys().copied().collect(), locations: locations.into_values().collect() }
    }
}

pub(super) fn check(pod_context: &PodContext<'_>, container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (mounts, devices) = (container.list(&["volumeMounts"]), container.list(&["volumeDevices"]));
    let taken = UsedMounts::by(devices, "devicePath");
    let list = path.child("volumeMounts");
    let mut locations = HashSet::new();
    for (i, mount) in mounts.iter().enumerate() {
        let path = list.index(i);
        let (name, location) = (mount.text(&["name"]), mount.text(&["mountPath"]));
        if name.is_empty() {
            errors.push(FieldError::required(&path.child("name"), ""));
        }
        if !pod_context.volumes.contains_key(name) {
            errors.push(FieldError::not_found(&path.child("name"), name));
        }
        if location.is_empty() {
            errors.push(FieldError::required(&path.child("mountPath"), ""));
        }
        let mut reject = |field: &str, value: &str, detail: &str| {
            errors.push(FieldError::invalid(&path.child(field), value, detail));
        };
        if !locations.insert(location) {
            reject("mountPath", location, "must be unique");
        }
        if taken.names.contains(name) {
            reject("name", name, "must not already exist in volumeDevices");
        }
        if taken.locations.contains(location) {
            let detail = "must not already exist as a path in volumeDevices";
            reject("mountPath", location, detail);
        }
        part_of_volume(mount, &path, &list, errors);
        propagation(container, mount, &list, errors);
        recursion(mount, &list.child("recursiveReadOnly"), errors);
    }
    volume_devices(pod_context, devices, mounts, &path.child("volumeDevices"), errors);
}

/// Validates a volume mount's `subPath` and `subPathExpr`. An invalid value is reported under `list`, the field path of the whole list of
/// mounts, without the mount's index.
fn part_of_volume(mount: &Value, path: &FieldPath<'_>, list: &FieldPath<'_>, errors: &mut Errors) {
    let (plain, expression) = (mount.text(&["subPath"]), mount.text(&["subPathExpr"]));
    relative(plain, &list.child("subPath"), errors);
    if !plain.is_empty() && !expression.is_empty() {
        let detail = "subPathExpr and subPath are mutually exclusive";
        let path = path.child("subPathExpr");
        errors.push(FieldError::invalid(&path, expression, detail));
    }
    relative(expression, &list.child("subPathExpr"), errors);
}

fn propagation(container: &Value, mount: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let Some(mode) = mount.field(&["mountPropagation"]).and_then(Value::as_str) else {
        return;
    };
    let path = list.child("mountPropagation");
    supported(mode, &PROPAGATIONS, &path, errors);
    if mode == "Bidirectional" && !container.flag(&["securityContext", "privileged"]) {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Validates `recursiveReadOnly`, which says whether mounts below a read-only mount are read-only too.
fn recursion(mount: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mode = mount.field(&["recursiveReadOnly"]).and_then(Value::as_str);
    match mode {
        None | Some("Disabled") => {}
        Some("Enabled" | "IfPossible") => {
            if !mount.flag(&["readOnly"]) {
                let detail = "may only be specified when readOnly is true";
                errors.push(FieldError::forbidden(path, detail));
            }
            let propagation = mount.field(&["mountPropagation"]);
            if propagation.is_some_and(|propagation| propagation != "None") {
                let detail = "may only be specified when mountPropagation is None or not specified";
                errors.push(FieldError::forbidden(path, detail));
            }
        }
        Some(mode) => errors.push(FieldError::not_supported(path, mode, &RECURSIVE)),
    }
}

fn volume_devices(
    pod_context: &PodContext<'_>,
    devices: &[Value],
    mounts: &[Value],
    list: &FieldPath<'_>,
    errors: &mut Errors,
) {
    if devices.is_empty() {
        return;
    }
    let taken = UsedMounts::by(mounts, "mountPath");
    let (mut names, mut locations) = (HashSet::new(), HashSet::new());
    for (i, device) in devices.iter().enumerate() {
        let path = list.index(i);
        let (name, location) = (device.text(&["name"]), device.text(&["devicePath"]));
        let (name_path, item_path) = (path.child("name"), path.child("devicePath"));
        if name.is_empty() {
            errors.push(FieldError::required(&name_path, ""));
        } else if !names.insert(name) {
            reject(&name_path, name, "must be unique", errors);
        }
        match pod_context.volumes.get(name) {
            None => errors.push(FieldError::not_found(&name_path, name)),
            Some(volume) if !is_claim(volume) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                reject(&name_path, name, detail, errors);
            }
            Some(_) => {}
        }
        if location.is_empty() {
            errors.push(FieldError::required(&item_path, ""));
        }
        if locations.contains(location) {
            reject(&item_path, location, "must be unique", errors);
        }
        if location.split('/').any(|step| step == "..") {
            let detail = "can not contain backsteps ('..')";
            reject(&item_path, location, detail, errors);
        } else {
            locations.insert(location);
        }
        if taken.names.contains(name) {
            let detail = "must not already exist in volumeMounts";
            reject(&name_path, name, detail, errors);
        }
        if taken.locations.contains(location) {
            let detail = "must not already exist as a path in volumeMounts";
            reject(&item_path, location, detail, errors);
        }
    }
}

fn is_claim(volume: &Value) -> bool {
    let claims = ["persistentVolumeClaim", "ephemeral"];
    claims.iter().any(|kind| volume.field(&[kind]).is_some())
}

fn reject(path: &FieldPath<'_>, value: &str, detail: &str, errors: &mut Errors) {
    errors.push(FieldError::invalid(path, value, detail));
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_mounts_must_name_an_existing_volume_and_have_distinct_paths() {
        let holder = json!({"spec": {}});
        let volumes = json!([{"name": "files", "emptyDir": {}}, {"name": "disk", "persistentVolumeClaim": {}}]);
        let mut pod_context = PodContext::of(&holder, true, None, Features::NEWEST);
        let named = volumes.as_array().into_iter().flatten();
        pod_context.volumes = named.map(|volume| (volume.text(&["name"]), volume)).collect();
        let mount = |more: Value| {
            let mut mount = json!({"name": "files", "mountPath": "/a"});
            more.as_object().into_iter().flatten().for_each(|(k, v)| mount[k] = v.clone());
            json!({"volumeMounts": [mount]})
        };
        let device = |name: &str| json!({"volumeDevices": [{"name": name, "devicePath": "/dev/a"}]});
        for (container, expect) in [
            (mount(json!({})), ""),
            (mount(json!({"name": "x"})), "volumeMounts[0].name: Not found: \"x\""),
            (mount(json!({"subPath": "../b"})), "volumeMounts.subPath: Invalid value: \"../b\": must not contain '..'"),
            (
                mount(json!({"mountPropagation": "Both"})),
                "volumeMounts.mountPropagation: Unsupported value: \"Both\": \
                supported values: \"Bidirectional\", \"HostToContainer\", \"None\"",
            ),
            (
                mount(json!({"mountPropagation": "Bidirectional"})),
                "volumeMounts.mountPropagation: Forbidden: Bidirectional \
                mount propagation is available only to privileged containers",
            ),
            (
                mount(json!({"recursiveReadOnly": "Enabled"})),
                "volumeMounts.recursiveReadOnly: Forbidden: may only be \
                specified when readOnly is true",
            ),
            (device("disk"), ""),
            (
                device("files"),
                "volumeDevices[0].name: Invalid value: \"files\": can only use volume source type of \
                PersistentVolumeClaim or Ephemeral for block mode",
            ),
        ] {
            let mut errors = Errors::new();
            check(&pod_context, &container, &FieldPath::root(""), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts.concat(), expect, "{container}");
        }
    }
}
