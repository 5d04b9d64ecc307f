//! Validation of the downward API, which exposes a pod's fields and its containers' resources in environment variables and files.

use api_machinery::{FieldError, FieldPath, ObjectExt, qualified_name_errors};
use serde_json::Value;

use crate::checks::{Errors, invalid_each};

/// The pod fields that the downward API can expose in an environment variable.
pub(super) const IN_VARIABLES: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// The pod fields that the downward API can expose in a file.
pub(super) const IN_FILES: &[&str] =
    &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
/// The pod fields that are valid field paths, but that neither an environment variable nor a file can expose.
const UNSUPPORTED_FIELDS: [&str; 3] = ["spec.restartPolicy", "spec.schedulerName", "status.phase"];

const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
/// The values of `divisor` that a downward API `resourceFieldRef` may have for a resource that is measured in bytes.
const BYTES: [&str; 13] = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// Validates a downward API reference to a pod field. `facts` are the fields that are allowed here.
pub(super) fn field(reference: &Value, facts: &[&str], path: &FieldPath<'_>, errors: &mut Errors) {
    for part in ["apiVersion", "fieldPath"] {
        if reference.text(&[part]).is_empty() {
            errors.push(FieldError::required(&path.child(part), ""));
            return;
        }
    }
    let (version, given) = (reference.text(&["apiVersion"]), reference.text(&["fieldPath"]));
    let name_path = path.child("fieldPath");
    let name = match given {
        // As the first clients called it.
        "spec.host" => "spec.nodeName",
        name => name,
    };
    let mut known = IN_VARIABLES.iter().chain(IN_FILES).chain(&UNSUPPORTED_FIELDS);
    let why = match subscripted(name) {
        _ if version != "v1" => format!("unsupported pod version: {version}"),
        Some(("metadata.annotations", key)) => {
            let key = key.to_lowercase();
            return invalid_each(path, &key, qualified_name_errors(&key), errors);
        }
        Some(("metadata.labels", key)) => {
            return invalid_each(path, key, qualified_name_errors(key), errors);
        }
        Some(_) => format!("field label does not support subscript: {name}"),
        None if facts.contains(&name) => return,
        None if known.any(|known| *known == name) => {
            let error = FieldError::not_supported(&name_path, name, facts);
            return errors.push(error);
        }
        None => format!("field label not supported: {name}"),
    };
    let detail = format!("error converting fieldPath: {why}");
    errors.push(FieldError::invalid(&name_path, given, detail));
}

/// Splits a subscripted path such as `metadata.labels['app']` into `metadata.labels` and `app`.
fn subscripted(name: &str) -> Option<(&str, &str)> {
    let (field, key) = name.strip_suffix("']")?.split_once("['")?;
    (!field.is_empty()).then_some((field, key))
}

/// Validates a downward API reference to a container's resource. `in_file` says that the reference is for a file in a volume and not for an
/// environment variable. The container's name is then required.
pub(super) fn resource(reference: &Value, in_file: bool, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = reference.text(&["resource"]);
    let is_huge = ["requests.hugepages-", "limits.hugepages-"].iter().any(|prefix| name.starts_with(prefix));
    if in_file && reference.text(&["containerName"]).is_empty() {
        errors.push(FieldError::required(&path.child("containerName"), ""));
    } else if name.is_empty() {
        errors.push(FieldError::required(&path.child("resource"), ""));
    } else if !is_huge && !RESOURCES.contains(&name) {
        let path = path.child("resource");
        errors.push(FieldError::not_supported(&path, name, &RESOURCES));
    }
    let (what, units): (&str, &[&str]) = match name {
        "limits.cpu" | "requests.cpu" => ("cpu", &["1m", "1"]),
        "limits.memory" | "requests.memory" => ("memory", &BYTES),
        name if RESOURCES.contains(&name) => ("local ephemeral storage", &BYTES),
        _ if is_huge => ("hugepages", &BYTES),
        _ => return,
    };
    let unit = reference.text(&["divisor"]);
    if !matches!(unit, "" | "0") && !units.contains(&unit) {
        let units = match what {
            "cpu" => "1m and 1".to_owned(),
            _ => units.join(", "),
        };
        let detail = format!("only divisor's values {units} are supported with the {what} resource");
        errors.push(FieldError::invalid(&path.child("divisor"), name, detail));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn texts(check: impl Fn(&FieldPath<'_>, &mut Errors)) -> Vec<String> {
        let mut errors = Errors::new();
        check(&FieldPath::root("ref"), &mut errors);
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn downward_api_field_paths_are_validated() {
        let wrong = "ref.fieldPath: Invalid value";
        for (name, facts, expect) in [
            ("metadata.name", IN_VARIABLES, ""),
            ("spec.host", IN_VARIABLES, ""),
            ("metadata.labels['a.b/c']", IN_VARIABLES, ""),
            ("metadata.annotations['A']", IN_FILES, ""),
            ("metadata.labels['a b']", IN_FILES, "ref: Invalid value: \"a b\""),
            ("metadata.nam", IN_FILES, wrong),
            ("metadata.name['a']", IN_FILES, wrong),
            ("status.phase", IN_VARIABLES, "ref.fieldPath: Unsupported value"),
            ("spec.host", IN_FILES, "ref.fieldPath: Unsupported value: \"spec.nodeName\""),
            ("", IN_FILES, "ref.fieldPath: Required value"),
        ] {
            let reference = json!({"apiVersion": "v1", "fieldPath": name});
            let found = texts(|path, errors| field(&reference, facts, path, errors));
            assert_eq!(found.len(), usize::from(!expect.is_empty()), "{name}: {found:?}");
            assert!(found.concat().starts_with(expect), "{name}: {found:?}");
        }
    }

    #[test]
    fn downward_api_resource_divisors_are_validated() {
        for (name, unit, expect) in [
            ("limits.cpu", "1m", ""),
            ("limits.cpu", "0", ""),
            ("limits.cpu", "1k", "ref.divisor: Invalid value: \"limits.cpu\": only divisor's values 1m and 1"),
            ("requests.memory", "1Mi", ""),
            ("requests.hugepages-2Mi", "2", "ref.divisor: Invalid value"),
            ("limits.gpu", "2", "ref.resource: Unsupported value"),
        ] {
            let reference = json!({"resource": name, "divisor": unit, "containerName": "c"});
            let found = texts(|path, errors| resource(&reference, true, path, errors));
            assert_eq!(found.len(), usize::from(!expect.is_empty()), "{name}: {found:?}");
            assert!(found.concat().starts_with(expect), "{name}: {found:?}");
        }
    }
}
