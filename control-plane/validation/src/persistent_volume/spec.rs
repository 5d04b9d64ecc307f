//! Validation of a PersistentVolume's spec: its capacity, its source, and the nodes that can reach it.

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity, as_internal};
use serde_json::{Map, Value};

use crate::checks::Errors;
use crate::claim_checks::{access_modes, positive, volume_mode};
use crate::names;
use crate::node_selectors::node_selector;
use crate::volume_sources::{self, VolumeOwner};

const RECLAIM_POLICIES: [&str; 3] = ["Delete", "Recycle", "Retain"];

/// Validates the `spec` of the volume called `name`, or, without a name, of a volume inlined in a VolumeAttachment.
pub(crate) fn volume_spec(spec: &Value, name: Option<&str>, path: &FieldPath<'_>, errors: &mut Errors) {
    if name.is_none() {
        inline_only(spec, path, errors);
    }
    if spec.list(&["accessModes"]).is_empty() {
        errors.push(FieldError::required(&path.child("accessModes"), ""));
    }
    access_modes(spec, path, errors);
    if name.is_some() {
        capacity(spec, &path.child("capacity"), errors);
    }
    reclaim_policy(spec, name.is_none(), path, errors);
    if let Some(affinity) = spec.field(&["nodeAffinity"]) {
        let path = path.child("nodeAffinity");
        match affinity.field(&["required"]) {
            _ if name.is_none() => errors.push(FieldError::forbidden(&path, INLINE)),
            None => {
                errors.push(FieldError::required(&path.child("required"), "must specify required node constraints"))
            }
            Some(nodes) => node_selector(nodes, false, &path.child("required"), errors),
        }
    }
    source(spec, name, path, errors);
    let is_root = |text: &str| text.starts_with('/') && text.split('/').all(|s| s.is_empty() || s == ".");
    if is_root(spec.text(&["hostPath", "path"])) && spec.text(&["persistentVolumeReclaimPolicy"]) == "Recycle" {
        let path = path.child("persistentVolumeReclaimPolicy");
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.push(FieldError::forbidden(&path, detail));
    }
    classes_and_mode(spec, name.is_none(), path, errors);
}

const INLINE: &str = "may not be specified in the context of inline volumes";

fn inline_only(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["claimRef", "capacity"] {
        if spec.field(&[field]).is_some() {
            errors.push(FieldError::forbidden(&path.child(field), INLINE));
        }
    }
    if spec.field(&["csi"]).is_none() {
        let detail = "has to be specified in the context of inline volumes";
        errors.push(FieldError::required(&path.child("csi"), detail));
    }
}

fn capacity(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let amounts = spec.map(&["capacity"]);
    if amounts.is_none_or(Map::is_empty) {
        errors.push(FieldError::required(path, ""));
    }
    if amounts.is_none_or(|amounts| amounts.len() != 1 || !amounts.contains_key("storage")) {
        let shown = as_internal("{}q", spec.field(&["capacity"]));
        errors.push(FieldError::not_supported(path, shown, &["storage"]));
    }
    for (resource, amount) in amounts.into_iter().flatten() {
        let path = path.key(resource);
        let parsed = Quantity::parse(amount.as_str().unwrap_or_default());
        if let Some(amount) = parsed.ok().map(Quantity::value).filter(|amount| *amount < 0) {
            let detail = "must be a valid resource quantity";
            errors.push(FieldError::invalid(&path, amount, detail));
        }
        positive(amount, &path, errors);
    }
}

fn reclaim_policy(spec: &Value, inline: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("persistentVolumeReclaimPolicy");
    match spec.text(&["persistentVolumeReclaimPolicy"]) {
        "" | "Retain" => {}
        _ if inline => errors.push(FieldError::forbidden(&path, "may only be Retain in the context of inline volumes")),
        policy if RECLAIM_POLICIES.contains(&policy) => {}
        policy => errors.push(FieldError::not_supported(&path, policy, &RECLAIM_POLICIES)),
    }
}

/// Checks that a volume has exactly one source, and validates it.
fn source(spec: &Value, name: Option<&str>, path: &FieldPath<'_>, errors: &mut Errors) {
    let holder = VolumeOwner::PersistentVolume { name: name.unwrap_or_default() };
    let mut found = false;
    for field in volume_sources::fields() {
        let Some(source) = spec.field(&[field]) else {
            continue;
        };
        // Upstream lets a flexVolume follow another source.
        if found && field != "flexVolume" {
            let shown = if field == "cephfs" { "cephFS" } else { field };
            let detail = "may not specify more than 1 volume type";
            errors.push(FieldError::forbidden(&path.child(shown), detail));
            continue;
        }
        found = true;
        volume_sources::check(field, source, holder, path, errors);
        if field == "local" && (name.is_none() || spec.field(&["nodeAffinity"]).is_none()) {
            let detail = "Local volume requires node affinity";
            errors.push(FieldError::required(&path.child("nodeAffinity"), detail));
        }
    }
    if !found {
        errors.push(FieldError::required(path, "must specify a volume type"));
    }
}

fn classes_and_mode(spec: &Value, inline: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let class_path = path.child("storageClassName");
    match spec.text(&["storageClassName"]) {
        "" => {}
        _ if inline => errors.push(FieldError::forbidden(&class_path, INLINE)),
        class => names::subdomain(class, &class_path, errors),
    }
    match spec.field(&["volumeMode"]) {
        Some(mode) if !inline => volume_mode(mode, path, errors),
        Some(mode) if mode != "Filesystem" => {
            let detail = "may not specify volumeMode other than Filesystem in the context of inline volumes";
            errors.push(FieldError::forbidden(&path.child("volumeMode"), detail));
        }
        _ => {}
    }
    let Some(class) = spec.field(&["volumeAttributesClassName"]).filter(|_| !inline) else {
        return;
    };
    let class_path = path.child("volumeAttributesClassName");
    match class.as_str().unwrap_or_default() {
        "" => errors.push(FieldError::required(&class_path, "an empty string is disallowed")),
        class => names::subdomain(class, &class_path, errors),
    }
    if spec.field(&["csi"]).is_none() {
        let detail = "has to be specified when using volumeAttributesClassName";
        errors.push(FieldError::required(&path.child("csi"), detail));
    }
}
