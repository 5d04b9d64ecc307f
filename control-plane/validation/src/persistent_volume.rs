//! Defaulting and validation of PersistentVolumes.
//!
//! Upstream: `pkg/registry/core/persistentvolume`.

use api_machinery::{
    FieldError, FieldPath, InternalTypes, ObjectExt, ObjectMutExt, Timestamp, as_internal, format_time,
};
use features::Features;
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::Errors;
use super::values::{fill, fill_text, get_mut};
use super::volume_defaults;
use super::volume_sources;

mod spec;
mod warnings;

pub(super) use spec::volume_spec;
use warnings::{MOUNT_OPTIONS, warnings};

const PHASE_TIME: [&str; 2] = ["status", "lastPhaseTransitionTime"];
/// The volume sources that accept mount options from an annotation.
const WITH_MOUNT_OPTIONS: [&str; 13] = [
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "nfs",
    "rbd",
    "quobyte",
    "iscsi",
    "cinder",
    "cephfs",
    "azureFile",
    "vsphereVolume",
    "azureDisk",
    "photonPersistentDisk",
];
/// The deprecated node labels, each with its stable name.
const RENAMED_LABELS: [(&str, &str); 5] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
];

pub(super) struct PersistentVolume {
    pub features: Features,
}

impl RestStrategy for PersistentVolume {
    fn default(&self, object: &mut Value) {
        if object.text(&["status", "phase"]).is_empty() {
            object.set(&["status", "phase"], "Pending");
        }
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill_text(spec, "persistentVolumeReclaimPolicy", "Retain");
            fill(spec, "volumeMode", "Filesystem");
            if let Some(host_path) = get_mut(spec, &["hostPath"]) {
                fill(host_path, "type", "");
            }
            volume_defaults::old_sources(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let now = object.creation_timestamp().to_owned();
        object.set(&["status"], json!({"phase": "Pending"}));
        object.set(&PHASE_TIME, now);
    }

    fn prepare_status_update(&self, object: &mut Value, old: &Value, now: Timestamp) {
        let phase = |object: &Value| object.text(&["status", "phase"]).to_owned();
        let (new_time, old_time) = (object.field(&PHASE_TIME), old.field(&PHASE_TIME));
        if phase(object) != phase(old) {
            if new_time.is_none() || new_time == old_time {
                object.set(&PHASE_TIME, format_time(now));
            }
        } else if let (None, Some(time)) = (new_time, old_time) {
            object.set(&PHASE_TIME, time.clone());
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        whole_spec(object, errors);
        let takes_options = |field: &&str| object.field(&["spec", field]).is_some();
        if object.annotation(MOUNT_OPTIONS).is_some() && !WITH_MOUNT_OPTIONS.iter().any(takes_options) {
            let path = FieldPath::root("metadata.annotations");
            let detail = "may not specify mount options for this volume type";
            errors.push(FieldError::forbidden(&path.child(MOUNT_OPTIONS), detail));
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        // Upstream does it twice, too, which shows in the causes.
        whole_spec(object, errors);
        fixed_source(object, old, self.features, errors);
        let mode = |object: &Value| object.field(&["spec", "volumeMode"]).cloned();
        if mode(object) != mode(old) {
            let value = mode(object).unwrap_or(Value::Null);
            errors.push(FieldError::immutable(&FieldPath::root("volumeMode"), value));
        }
        fixed_affinity(object, old, errors);
        const CLASS: [&str; 2] = ["spec", "volumeAttributesClassName"];
        if old.field(&CLASS).is_some() && object.field(&CLASS).is_none() {
            let path = FieldPath::root("spec.volumeAttributesClassName");
            let detail = "update from non-nil value to nil is forbidden";
            errors.push(FieldError::forbidden(&path, detail));
        }
    }

    fn warnings(&self, object: &Value, _: Option<&Value>) -> Vec<String> {
        warnings(object)
    }
}

fn whole_spec(object: &Value, errors: &mut Errors) {
    let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
    volume_spec(spec, Some(object.name()), &FieldPath::root("spec"), errors);
}

/// Checks that a PersistentVolume's source has not changed. The only exception is that a CSI volume's `controllerExpandSecretRef` may be
/// set if it was unset.
fn fixed_source(object: &Value, old: &Value, features: Features, errors: &mut Errors) {
    const SECRET: [&str; 2] = ["csi", "controllerExpandSecretRef"];
    let sources = |object: &Value| {
        let spec = object.map(&["spec"]).cloned().unwrap_or_default();
        let sources = volume_sources::fields().filter_map(|field| {
            let source = spec.get(field).filter(|source| !source.is_null())?;
            Some((field.to_owned(), source.clone()))
        });
        Value::Object(sources.collect())
    };
    let (mut new, old) = (sources(object), sources(old));
    if old.field(&["csi"]).is_some() && old.field(&SECRET).is_none() {
        new.remove_field(&SECRET);
    }
    if new != old {
        let diff = InternalTypes::of(features.version()).diff("core.PersistentVolumeSource", &old, &new);
        let detail = format!("spec.persistentvolumesource is immutable after creation\n{diff}");
        let path = FieldPath::root("spec.persistentvolumesource");
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Checks that a volume's node affinity has not changed, except for labels renamed to their stable names.
fn fixed_affinity(object: &Value, old: &Value, errors: &mut Errors) {
    let Some(old) = old.field(&["spec", "nodeAffinity"]) else {
        return;
    };
    let new = object.field(&["spec", "nodeAffinity"]).unwrap_or(&Value::Null);
    let mut renamed = old.clone();
    apply_renamed_labels(&mut renamed, new);
    if renamed != *new {
        let detail = "field is immutable, except for updating from beta label to GA";
        let path = FieldPath::root("nodeAffinity");
        errors.push(FieldError::invalid(&path, as_internal("*core.VolumeNodeAffinity", new), detail));
    }
}

fn apply_renamed_labels(old: &mut Value, new: &Value) {
    match (old, new) {
        (Value::Array(old), Value::Array(new)) => {
            for (old, new) in old.iter_mut().zip(new) {
                apply_renamed_labels(old, new);
            }
        }
        (Value::Object(old), Value::Object(new)) => {
            for (field, old) in old.iter_mut() {
                match (old.as_str(), new.get(field)) {
                    (Some(label), Some(new)) if field == "key" && new == stable_name(label) => {
                        old.clone_from(new);
                    }
                    (_, Some(new)) => apply_renamed_labels(old, new),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

/// Returns the current name of a deprecated node label that was renamed. As in upstream, it returns an empty string for any other label.
fn stable_name(label: &str) -> &'static str {
    let renamed = RENAMED_LABELS.iter().find(|(old, _)| *old == label);
    renamed.map_or("", |(_, stable)| *stable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, updated};

    fn volume(change: Value) -> Value {
        let mut volume = json!({"metadata": {"name": "v"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"}, "nfs": {"server": "s", "path": "/"}}});
        json_patch::merge(&mut volume, &change);
        volume
    }

    #[test]
    fn invalid_persistent_volume_specs_are_rejected() {
        for (change, expected) in [
            (json!({}), vec![]),
            (
                json!({"spec": {"nfs": null, "capacity": null}}),
                vec![
                    "spec.capacity: Required value",
                    "spec.capacity: Unsupported value: null: supported values: \"storage\"",
                    "spec: Required value: must specify a volume type",
                ],
            ),
            (
                json!({"spec": {"csi": {"driver": "d", "volumeHandle": "h"}}}),
                vec!["spec.csi: Forbidden: may not specify more than 1 volume type"],
            ),
            (
                json!({"spec": {"nfs": null, "local": {"path": "/x"}}}),
                vec!["spec.nodeAffinity: Required value: Local volume requires node affinity"],
            ),
            (
                json!({"spec": {"nfs": null, "hostPath": {"path": "//"}, "persistentVolumeReclaimPolicy": "Recycle"}}),
                vec!["spec.persistentVolumeReclaimPolicy: Forbidden: may not be 'recycle' for a hostPath mount of '/'"],
            ),
            (
                json!({"spec": {"volumeAttributesClassName": "gold"}}),
                vec!["spec.csi: Required value: has to be specified when using volumeAttributesClassName"],
            ),
            (
                json!({"metadata": {"annotations": {MOUNT_OPTIONS: "ro"}}, "spec": {"nfs": null, "hostPath": {"path": "/x"}}}),
                vec![
                    "metadata.annotations.volume.beta.kubernetes.io/mount-options: Forbidden: may not specify mount \
                      options for this volume type",
                ],
            ),
        ] {
            assert_eq!(created(&PersistentVolume { features: Features::NEWEST }, volume(change)), expected);
        }
    }

    #[test]
    fn persistent_volume_source_is_immutable() {
        let zone = |key: &str| {
            json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": key, "operator": "In", "values": ["a"]}]}]}}}})
        };
        let beta = volume(zone("failure-domain.beta.kubernetes.io/zone"));
        for (old, change, field) in [
            (volume(json!({})), json!({"spec": {"nfs": {"path": "/x"}}}), "spec.persistentvolumesource"),
            (volume(json!({})), json!({"spec": {"volumeMode": "Block"}}), "volumeMode"),
            (volume(json!({})), json!({"spec": {"capacity": {"storage": "2Gi"}}}), ""),
            (volume(json!({})), zone("zone"), ""),
            (beta.clone(), zone("topology.kubernetes.io/zone"), ""),
            (beta, zone("zone"), "nodeAffinity"),
        ] {
            let errors = updated(&PersistentVolume { features: Features::NEWEST }, volume(change), &old);
            let found = errors.first().map_or("", |error| error.split(':').next().unwrap_or_default());
            assert_eq!(found, field, "{errors:?}");
        }
    }

    #[test]
    fn last_phase_transition_time_of_a_persistent_volume_changes_with_its_phase() {
        let status =
            |phase: &str, time: Option<&str>| json!({"status": {"phase": phase, "lastPhaseTransitionTime": time}});
        let old = status("Available", Some("2026-01-01T00:00:00Z"));
        for (mut new, time) in [
            (status("Available", None), "2026-01-01T00:00:00Z"),
            (status("Bound", None), "1970-01-01T00:00:00Z"),
            (status("Bound", Some("2026-01-01T00:00:00Z")), "1970-01-01T00:00:00Z"),
            (status("Bound", Some("2026-02-02T00:00:00Z")), "2026-02-02T00:00:00Z"),
        ] {
            PersistentVolume { features: Features::NEWEST }.prepare_status_update(
                &mut new,
                &old,
                Timestamp::UNIX_EPOCH,
            );
            assert_eq!(new.text(&PHASE_TIME), time);
        }
    }
}
