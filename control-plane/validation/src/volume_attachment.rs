//! Validation of VolumeAttachments, which request that a volume be attached to a node, and report the result.
//!
//! Upstream: `pkg/registry/storage/volumeattachment`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::Errors;
use super::immutable::immutable_field;
use super::names;
use super::persistent_volume::volume_spec;
use super::values::{fill, get_mut};
use super::volume_defaults;

/// The maximum size of the metadata that a driver reports for an attached volume.
const METADATA_BYTES: usize = 256 << 10;
const MESSAGE_BYTES: usize = 1024;

pub(super) struct VolumeAttachment {
    pub features: Features,
}

impl RestStrategy for VolumeAttachment {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec", "source", "inlineVolumeSpec"]) {
            if let Some(host_path) = get_mut(spec, &["hostPath"]) {
                fill(host_path, "type", "");
            }
            volume_defaults::old_sources(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], json!({"attached": false}));
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(&Value::Null);
        let path = FieldPath::root("spec");
        names::driver(spec.text(&["attacher"]), &path.child("attacher"), errors);
        source(spec, &path.child("source"), errors);
        names::subdomain(spec.text(&["nodeName"]), &path.child("nodeName"), errors);
        status(object, self.features, errors);
        let name = spec.field(&["source", "persistentVolumeName"]);
        if let Some(name) = name.and_then(Value::as_str) {
            let path = path.child("source.persistentVolumeName");
            names::subdomain(name, &path, errors);
        }
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_create(object, errors);
        immutable_field("storage.VolumeAttachmentSpec", object, old, &["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        self.validate_update(object, old, errors);
    }
}

fn source(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let inline = spec.field(&["source", "inlineVolumeSpec"]);
    match (inline, spec.field(&["source", "persistentVolumeName"])) {
        (None, None) => errors.push(FieldError::required(path, ONE)),
        (Some(_), Some(_)) => errors.push(FieldError::forbidden(path, ONE)),
        (None, Some(name)) if name == "" => errors.push(FieldError::required(
            &path.child("persistentVolumeName"),
            "must specify non empty persistentVolumeName",
        )),
        (None, Some(_)) => {}
        (Some(spec), None) => volume_spec(spec, None, &path.child("inlineVolumeSpec"), errors),
    }
}

fn status(object: &Value, features: Features, errors: &mut Errors) {
    let path = FieldPath::root("status");
    let metadata = object.map(&["status", "attachmentMetadata"]);
    let entries = metadata.into_iter().flatten();
    let sizes = entries.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    if sizes.sum::<usize>() > METADATA_BYTES {
        let path = path.child("attachmentMetadata");
        errors.push(FieldError::too_long(&path, METADATA_BYTES));
    }
    for field in ["attachError", "detachError"] {
        let Some(error) = object.field(&["status", field]) else {
            continue;
        };
        let path = path.child(field);
        if error.text(&["message"]).len() > MESSAGE_BYTES {
            // Earlier versions report the other limit.
            let limit = if features.since(KubernetesVersion::V1_37) { MESSAGE_BYTES } else { METADATA_BYTES };
            errors.push(FieldError::too_long(&path.child("message"), limit));
        }
        if let Some(code) = error.number(&["errorCode"]).filter(|code| *code < 0) {
            let detail = "must be between 0 and 2147483647, inclusive";
            errors.push(FieldError::invalid(&path.child("errorCode"), code, detail));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::created;

    const VOLUME_ATTACHMENT: VolumeAttachment = VolumeAttachment { features: Features::NEWEST };

    #[test]
    fn volume_attachment_must_name_exactly_one_volume() {
        const SOURCE: &str = "spec.source";
        let attachment = |source: Value| json!({"spec": {"attacher": "d", "nodeName": "n", "source": source}});
        let volume = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h"}});
        let mut claimed = volume.clone();
        claimed["claimRef"] = json!({"name": "c"});
        for (source, expected) in [
            (json!({"persistentVolumeName": "v"}), vec![]),
            (json!({"inlineVolumeSpec": volume}), vec![]),
            (
                json!({"inlineVolumeSpec": claimed}),
                vec![format!(
                    "{SOURCE}.inlineVolumeSpec.claimRef: Forbidden: may not be specified in the context of inline volumes"
                )],
            ),
            (
                json!({}),
                vec![format!(
                    "{SOURCE}: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName"
                )],
            ),
        ] {
            assert_eq!(created(&VOLUME_ATTACHMENT, attachment(source)), expected);
        }
    }
}
