//! Validation of a pod's `os`: it may not set fields of the other operating system. Pod Security exempts Windows pods from checks of fields
//! that they cannot have, so without this validation a pod could evade those checks by claiming to be for Windows.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::context::each_container;
use crate::checks::Errors;

/// The security settings that are fields of the pod's spec itself, and not of its security context.
const IN_SPEC: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];

/// The fields that a pod for one operating system may not set.
struct ForbiddenFields {
    /// The pod-level fields that a pod may not set if it is for this operating system.
    pod: &'static [&'static str],
    /// The fields that a container's security context may not set if the pod is for this operating system.
    container: &'static [&'static str],
    detail: &'static str,
}

const FOR_LINUX: ForbiddenFields = ForbiddenFields {
    pod: &["windowsOptions"],
    container: &["windowsOptions"],
    detail: "windows options cannot be set for a linux pod",
};
const FOR_WINDOWS: ForbiddenFields = ForbiddenFields {
    pod: &[
        "appArmorProfile",
        "seLinuxOptions",
        "hostUsers",
        "hostPID",
        "hostIPC",
        "seccompProfile",
        "fsGroup",
        "fsGroupChangePolicy",
        "sysctls",
        "shareProcessNamespace",
        "runAsUser",
        "runAsGroup",
        "supplementalGroups",
        "supplementalGroupsPolicy",
        "seLinuxChangePolicy",
    ],
    container: &[
        "appArmorProfile",
        "seLinuxOptions",
        "seccompProfile",
        "capabilities",
        "readOnlyRootFilesystem",
        "privileged",
        "allowPrivilegeEscalation",
        "procMount",
        "runAsUser",
        "runAsGroup",
    ],
    detail: "cannot be set for a windows pod",
};

pub(super) fn check(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if spec.field(&["os"]).is_none() {
        return;
    }
    let os = path.child("os");
    let foreign = match spec.text(&["os", "name"]) {
        "linux" => FOR_LINUX,
        "windows" => FOR_WINDOWS,
        "" => {
            errors.push(FieldError::required(&os.child("name"), ""));
            return;
        }
        other => {
            let supported = ["linux", "windows"];
            errors.push(FieldError::not_supported(&os, other, &supported));
            return;
        }
    };
    let context_path = path.child("securityContext");
    for field in foreign.pod {
        if IN_SPEC.contains(field) {
            forbid(spec, field, path, foreign.detail, errors);
        } else {
            let context = spec.field(&["securityContext"]).unwrap_or(&Value::Null);
            forbid(context, field, &context_path, foreign.detail, errors);
        }
    }
    each_container(spec, path, |container, path| {
        let context = container.field(&["securityContext"]);
        for field in foreign.container {
            let context = context.unwrap_or(&Value::Null);
            let path = path.child("securityContext");
            forbid(context, field, &path, foreign.detail, errors);
        }
    });
}

fn forbid(object: &Value, field: &str, path: &FieldPath<'_>, detail: &str, errors: &mut Errors) {
    let value = object.field(&[field]);
    // Plain flags, which are false when they are not given.
    let is_off = matches!(field, "hostPID" | "hostIPC") && value == Some(&Value::Bool(false));
    if value.is_some() && !is_off {
        errors.push(FieldError::forbidden(&path.child(field), detail));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_may_not_set_fields_of_the_other_operating_system() {
        let capabilities = json!({"capabilities": {"add": ["SYS_ADMIN"]}});
        let options = json!({"windowsOptions": {"hostProcess": true}});
        let no_windows = "spec.containers[0].securityContext.windowsOptions: Forbidden: windows options cannot be set for a linux pod";
        let no_linux = "spec.containers[0].securityContext.capabilities: Forbidden: cannot be set for a windows pod";
        for (os, context, expect) in [
            ("windows", &capabilities, vec![no_linux]),
            ("windows", &options, vec![]),
            ("linux", &capabilities, vec![]),
            ("linux", &options, vec![no_windows]),
            (
                "plan9",
                &options,
                vec!["spec.os: Unsupported value: \"plan9\": supported values: \"linux\", \"windows\""],
            ),
        ] {
            let spec = json!({"os": {"name": os}, "hostPID": false, "containers": [{"name": "c", "securityContext": context}]});
            let mut errors = Errors::new();
            check(&spec, &FieldPath::root("spec"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts, expect, "{os}");
        }
    }
}
