//! Validation of a pod's volumes, each of which has a name and exactly one source.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt, dns_subdomain_errors, go_quote};
use features::KubernetesVersion;
use serde_json::Value;

use super::container::pull_policy;
use super::context::PodContext;
use super::files;
use crate::checks::Errors;
use crate::template_metadata::template_metadata;
use crate::volume_sources::{self, VolumeOwner};
use crate::{claim_checks, names};

/// The volume sources, in the order in which upstream checks them. Each pair holds the source's field name, and the name by which the error
/// refers to it if the volume already has another source.
const SOURCES: [(&str, &str); 30] = [
    ("emptyDir", "emptyDir"),
    ("hostPath", "hostPath"),
    ("gitRepo", "gitRepo"),
    ("gcePersistentDisk", "gcePersistentDisk"),
    ("awsElasticBlockStore", "awsElasticBlockStore"),
    ("secret", "secret"),
    ("nfs", "nfs"),
    ("iscsi", "iscsi"),
    ("glusterfs", "glusterfs"),
    ("flocker", "flocker"),
    ("persistentVolumeClaim", "persistentVolumeClaim"),
    ("rbd", "rbd"),
    ("cinder", "cinder"),
    ("cephfs", "cephFS"),
    ("quobyte", "quobyte"),
    ("downwardAPI", "downwarAPI"),
    ("fc", "fc"),
    ("flexVolume", "flexVolume"),
    ("configMap", "configMap"),
    ("azureFile", "azureFile"),
    ("vsphereVolume", "vsphereVolume"),
    ("photonPersistentDisk", "photonPersistentDisk"),
    ("portworxVolume", "portworxVolume"),
    ("azureDisk", "azureDisk"),
    ("storageos", "storageos"),
    ("projected", "projected"),
    ("scaleIO", "scaleIO"),
    ("csi", "csi"),
    ("ephemeral", "ephemeral"),
    ("image", "image"),
];
/// The maximum combined length of a volume's name and the address of its iSCSI target.
const ISCSI_BYTES: usize = 64;

/// Validates the volumes of a pod spec, and returns the valid ones, keyed by name. Containers may mount only those.
pub(super) fn check<'s>(
    pod_context: &PodContext<'s>,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) -> HashMap<&'s str, &'s Value> {
    let volumes = pod_context.spec.list(&["volumes"]);
    let created = created_claims(pod_context, volumes);
    let mut known = HashMap::new();
    for (i, volume) in volumes.iter().enumerate() {
        let path = path.index(i);
        let before = errors.len();
        sources(pod_context, volume, &path, errors);
        let name = volume.text(&["name"]);
        let name_path = path.child("name");
        match name {
            "" => errors.push(FieldError::required(&name_path, "")),
            name => names::label(name, &name_path, errors),
        }
        if known.contains_key(name) {
            errors.push(FieldError::duplicate(&name_path, name));
        }
        if errors.len() == before {
            known.insert(name, volume);
        }
        let claim = volume.text(&["persistentVolumeClaim", "claimName"]);
        if created.contains(claim) {
            let path = path.child("persistentVolumeClaim");
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.push(FieldError::invalid(&path.child("claimName"), claim, detail));
        }
    }
    known
}

/// Returns the names of the claims that will be created for the pod's ephemeral volumes.
fn created_claims(pod_context: &PodContext<'_>, volumes: &[Value]) -> HashSet<String> {
    let pod = pod_context.pod_name();
    let volumes = volumes.iter().filter(|_| !pod.is_empty());
    volumes
        .filter(|volume| volume.field(&["ephemeral"]).is_some())
        .map(|volume| format!("{pod}-{}", volume.text(&["name"])))
        .collect()
}

fn sources(pod_context: &PodContext<'_>, volume: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let rank = |field: &str| SOURCES.iter().position(|(known, _)| *known == field);
    let fields = volume.as_object().into_iter().flatten();
    let mut found: Vec<(usize, &Value)> = fields
        .filter(|(_, source)| !source.is_null())
        .filter_map(|(field, source)| Some((rank(field)?, source)))
        .collect();
    found.sort_by_key(|(rank, _)| *rank);
    if found.is_empty() {
        errors.push(FieldError::required(path, "must specify a volume type"));
    }
    for (at, (rank, source)) in found.into_iter().enumerate() {
        let (field, second) = SOURCES[rank];
        if at == 0 {
            one(pod_context, volume, field, source, path, errors);
        } else {
            let detail = "may not specify more than 1 volume type";
            errors.push(FieldError::forbidden(&path.child(second), detail));
        }
        if field == "iscsi" {
            iscsi_name(volume, source, path, errors);
        }
    }
}

fn one(
    pod_context: &PodContext<'_>,
    volume: &Value,
    field: &str,
    source: &Value,
    volume_path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let path = volume_path.child(field);
    let mut required = |field: &str| {
        if source.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    };
    match field {
        "emptyDir" => {
            if source.text(&["sizeLimit"]).starts_with('-') {
                let detail = "SizeLimit field must be a valid resource quantity";
                errors.push(FieldError::forbidden(&path.child("sizeLimit"), detail));
            }
            if let Some(mode) = source.number(&["mode"]).filter(|mode| !(0..=0o1777).contains(mode)) {
                let detail = "must be a number between 0 and 01777 (octal), both inclusive";
                errors.push(FieldError::invalid(&path.child("mode"), mode, detail));
            }
        }
        "gitRepo" => {
            required("repository");
            let folder = source.text(&["directory"]);
            files::relative(folder, &path.child("directory"), errors);
        }
        "secret" => {
            required("secretName");
            files::keys(source, &path, errors);
        }
        "configMap" => {
            required("name");
            files::keys(source, &path, errors);
        }
        "persistentVolumeClaim" => required("claimName"),
        "downwardAPI" => files::downward(source, &path, errors),
        "projected" => files::projected(source, &path, errors),
        "ephemeral" => ephemeral(pod_context, volume, source, volume_path, errors),
        "image" => {
            // Earlier versions accept a template without it.
            if pod_context.is_pod || pod_context.features.since(KubernetesVersion::V1_37) {
                required("reference");
            }
            pull_policy(source, "pullPolicy", &path, errors);
        }
        _ => {
            volume_sources::check(field, source, VolumeOwner::Pod, volume_path, errors);
        }
    }
}

fn iscsi_name(volume: &Value, source: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = volume.text(&["name"]);
    let bytes = name.len() + 1 + source.text(&["targetPortal"]).len();
    if source.field(&["initiatorName"]).is_some() && bytes > ISCSI_BYTES {
        let detail = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if \
                      iscsi.initiatorName is specified.";
        errors.push(FieldError::invalid(&path.child("name"), name, detail));
    }
}

/// Validates an ephemeral volume, whose claim is created from a template and named after the pod and the volume.
fn ephemeral(
    pod_context: &PodContext<'_>,
    volume: &Value,
    source: &Value,
    volume_path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let path = volume_path.child("ephemeral");
    let path = path.child("volumeClaimTemplate");
    match source.field(&["volumeClaimTemplate"]) {
        None => errors.push(FieldError::required(&path, "")),
        Some(template) => {
            if let Some(metadata) = template.field(&["metadata"]) {
                template_metadata(metadata, &path.child("metadata"), errors);
            }
            let spec = template.field(&["spec"]).unwrap_or(&Value::Null);
            claim_checks::claim_spec(spec, &path.child("spec"), errors);
        }
    }
    let (pod, name) = (pod_context.pod_name(), volume.text(&["name"]));
    if !pod.is_empty() && !name.is_empty() {
        let claim = format!("{pod}-{name}");
        for message in dns_subdomain_errors(&claim) {
            let detail = format!("PVC name {}: {message}", go_quote(&claim));
            errors.push(FieldError::invalid(&volume_path.child("name"), name, detail));
        }
    }
}
