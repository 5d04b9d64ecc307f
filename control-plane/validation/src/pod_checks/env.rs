//! Validation of the environment variables of containers, and of the sources of their values.

use std::cell::LazyCell;
use std::collections::HashMap;

use api_machinery::{
    FieldError, FieldPath, ObjectExt, config_map_key_errors, dns_subdomain_errors, env_var_name_errors,
};
use serde_json::Value;

use super::context::{PodContext, each_container};
use super::downward;
use crate::checks::{Errors, invalid_each};
use crate::names;
use crate::volume_sources::no_climbing;

const SECOND: &str = "may not have more than one field specified at a time";

pub(super) fn variables(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (i, variable) in container.list(&["env"]).iter().enumerate() {
        let path = path.index(i);
        match variable.text(&["name"]) {
            "" => errors.push(FieldError::required(&path.child("name"), "")),
            name => invalid_each(&path.child("name"), name, env_var_name_errors(name), errors),
        }
        if let Some(source) = variable.field(&["valueFrom"]) {
            let has_value = !variable.text(&["value"]).is_empty();
            value_from(source, has_value, &path.child("valueFrom"), errors);
        }
    }
}

fn value_from(source: &Value, has_value: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut sources = 0;
    for kind in ["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"] {
        let Some(reference) = source.field(&[kind]) else {
            continue;
        };
        sources += 1;
        let path = path.child(kind);
        match kind {
            "fieldRef" => downward::field(reference, downward::IN_VARIABLES, &path, errors),
            "resourceFieldRef" => downward::resource(reference, false, &path, errors),
            "fileKeyRef" => file_key(reference, &path, errors),
            _ => object_key(reference, &path, errors),
        }
    }
    let detail = match sources {
        0 => "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        _ if has_value => "may not be specified when `value` is not empty",
        1 => return,
        _ => SECOND,
    };
    errors.push(FieldError::invalid(path, "", detail));
}

/// Validates a reference to a key of a ConfigMap or a Secret.
fn object_key(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    names::subdomain(reference.text(&["name"]), &path.child("name"), errors);
    match reference.text(&["key"]) {
        "" => errors.push(FieldError::required(&path.child("key"), "")),
        key => invalid_each(&path.child("key"), key, config_map_key_errors(key), errors),
    }
}

/// Validates a `fileKeyRef`, which reads a variable from a file that another container wrote.
fn file_key(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["key", "volumeName", "path"] {
        let (text, path) = (reference.text(&[field]), path.child(field));
        match field {
            _ if text.is_empty() => errors.push(FieldError::required(&path, "")),
            "key" => invalid_each(&path, text, env_var_name_errors(text), errors),
            "volumeName" => names::label(text, &path, errors),
            _ => no_climbing(text, &path, errors),
        }
    }
}

/// Validates `envFrom`: whole ConfigMaps and Secrets whose keys become variables.
pub(super) fn sources(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for (i, source) in container.list(&["envFrom"]).iter().enumerate() {
        let element = path.index(i);
        let prefix = source.text(&["prefix"]);
        if !prefix.is_empty() {
            let messages = env_var_name_errors(prefix);
            invalid_each(&element.child("prefix"), prefix, messages, errors);
        }
        let mut sources = 0;
        for kind in ["configMapRef", "secretRef"] {
            let Some(reference) = source.field(&[kind]) else {
                continue;
            };
            sources += 1;
            let object_path = element.child(kind);
            let path = object_path.child("name");
            match reference.text(&["name"]) {
                "" => errors.push(FieldError::required(&path, "")),
                name => invalid_each(&path, name, beginning_errors(name), errors),
            }
        }
        let detail = match sources {
            0 => "must specify one of: `configMapRef` or `secretRef`",
            1 => continue,
            _ => SECOND,
        };
        errors.push(FieldError::invalid(path, "", detail));
    }
}

/// Validates a name as a prefix of a DNS subdomain, which may therefore end with a dash.
fn beginning_errors(name: &str) -> Vec<String> {
    match name.strip_suffix('-').filter(|rest| !rest.is_empty()) {
        // As upstream: the character before the dash is not looked at.
        Some(rest) => {
            let mut masked: String = rest.to_owned();
            masked.pop();
            masked.push('a');
            dns_subdomain_errors(&masked)
        }
        None => dns_subdomain_errors(name),
    }
}

/// Checks that each `fileKeyRef` of an environment variable refers to an `emptyDir` volume of the pod.
pub(super) fn file_volumes(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let volumes = LazyCell::new(|| {
        let volumes = pod_context.spec.list(&["volumes"]).iter();
        let named = volumes.map(|volume| (volume.text(&["name"]), volume));
        named.collect::<HashMap<&str, &Value>>()
    });
    each_container(pod_context.spec, path, |container, path| {
        let path = path.child("env");
        for (i, variable) in container.list(&["env"]).iter().enumerate() {
            let Some(reference) = variable.field(&["valueFrom", "fileKeyRef"]) else {
                continue;
            };
            let name = reference.text(&["volumeName"]);
            let element = path.index(i);
            let path = element.child("valueFrom.fileKeyRef.volumeName");
            match volumes.get(name) {
                None => errors.push(FieldError::not_found(&path, name)),
                Some(volume) if volume.field(&["emptyDir"]).is_none() => {
                    let detail = "referenced volume must be of type emptyDir";
                    errors.push(FieldError::invalid(&path, name, detail));
                }
                Some(_) => {}
            }
        }
    });
}
