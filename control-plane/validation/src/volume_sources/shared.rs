//! Validation of the volume sources for file systems that several nodes mount over the network.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::{Errors, VolumeOwner, names};

const TENANT_LIMIT: usize = 64;

pub(super) fn nfs(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let text = value.text(&["path"]);
    if !text.starts_with('/') {
        let path = path.child("path");
        errors.push(FieldError::invalid(&path, text, "must be an absolute path"));
    }
}

pub(super) fn glusterfs(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    if holder.is_pod() {
        return;
    }
    let path = path.child("endpointsNamespace");
    match value.field(&["endpointsNamespace"]).and_then(Value::as_str) {
        None => {}
        Some("") => errors.push(FieldError::invalid(
            &path,
            "",
            "if the endpointnamespace is set, it must be a valid namespace name",
        )),
        Some(namespace) => names::label(namespace, &path, errors),
    }
}

pub(super) fn flocker(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = value.text(&["datasetName"]);
    match (name.is_empty(), value.text(&["datasetUUID"]).is_empty()) {
        (true, true) => {
            let detail = "one of datasetName and datasetUUID is required";
            errors.push(FieldError::required(path, detail));
        }
        (false, false) => {
            let detail = "datasetName and datasetUUID can not be specified simultaneously";
            errors.push(FieldError::invalid(path, "resource", detail));
        }
        _ => {}
    }
    if name.contains('/') {
        let path = path.child("datasetName");
        errors.push(FieldError::invalid(&path, name, "must not contain '/'"));
    }
}

pub(super) fn quobyte(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let registry = value.text(&["registry"]);
    let registry_path = path.child("registry");
    if registry.is_empty() {
        errors.push(FieldError::required(&registry_path, PAIRS));
    } else if value.text(&["tenant"]).len() > TENANT_LIMIT {
        let detail = "must be a UUID and may not exceed a length of 64 characters";
        errors.push(FieldError::required(&path.child("tenant"), detail));
    } else {
        for _ in registry.split(',').filter(|pair| !is_host_and_port(pair)) {
            errors.push(FieldError::invalid(&registry_path, registry, PAIRS));
        }
    }
    if value.text(&["volume"]).is_empty() {
        errors.push(FieldError::required(&path.child("volume"), ""));
    }
}

/// Returns whether the text has the form `host:port`. An address that contains colons must be in brackets.
fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let host = match host.strip_prefix('[') {
        None if host.contains(':') => return false,
        None => host,
        Some(rest) => match rest.strip_suffix(']') {
            None => return false,
            Some(address) => address,
        },
    };
    ![host, port].iter().any(|part| part.contains(['[', ']']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quobyte_registry_entries_must_be_a_host_and_a_port() {
        for (text, is_right) in [
            ("registry:7861", true),
            ("[2001:db8::1]:7861", true),
            (":7861", true),
            ("registry", false),
            ("2001:db8::1", false),
            ("[2001:db8::1]", false),
            ("[a]b:1", false),
        ] {
            assert_eq!(is_host_and_port(text), is_right, "{text}");
        }
    }
}
