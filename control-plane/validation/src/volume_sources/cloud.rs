//! Validation of Azure disk and file share volume sources.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::{Errors, VolumeOwner};
use crate::checks::one_of_if_set;

const CACHING: [&str; 3] = ["None", "ReadOnly", "ReadWrite"];
const KINDS: [&str; 3] = ["Dedicated", "Managed", "Shared"];
const MANAGED: &str = "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";

pub(super) fn azure_file(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let namespace = value.field(&["secretNamespace"]).and_then(Value::as_str);
    if !holder.is_pod() && namespace == Some("") {
        errors.push(FieldError::required(&path.child("secretNamespace"), ""));
    }
}

pub(super) fn azure_disk(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    for (field, supported) in [("cachingMode", CACHING), ("kind", KINDS)] {
        one_of_if_set(value, field, &supported, path, errors);
    }
    let Some(kind) = value.field(&["kind"]) else {
        return;
    };
    let (prefix, supported) = match kind.as_str() {
        Some("Managed") => ("/subscriptions/", MANAGED),
        _ => ("https://", BLOB),
    };
    let address = value.text(&["diskURI"]);
    if !address.starts_with(prefix) {
        let path = path.child("diskURI");
        errors.push(FieldError::not_supported(&path, address, &[supported]));
    }
}
