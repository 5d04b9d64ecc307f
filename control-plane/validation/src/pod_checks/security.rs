//! Validation of the security contexts of a pod and its containers.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt};
use features::{Gate, KubernetesVersion};
use serde_json::Value;

use super::context::{PodContext, each_container};
use super::{profiles, windows};
use crate::checks::{Errors, one_of_if_set};

const SYS_ADMIN: &str = "CAP_SYS_ADMIN";
/// The maximum length of a sysctl's name.
const SYSCTL_BYTES: usize = 253;
/// The sysctls that are specific to an IPC namespace.
const OF_IPC: [&str; 10] = [
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
    "kernel.shm",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.msg",
];

pub(super) fn of_pod(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let spec = pod_context.spec;
    let context = spec.field(&["securityContext"]).unwrap_or(&Value::Null);
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        identity(context.number(&[field]), &path.child(field), errors);
    }
    let list = path.child("supplementalGroups");
    for (i, group) in context.list(&["supplementalGroups"]).iter().enumerate() {
        identity(group.as_i64(), &list.index(i), errors);
    }
    if spec.flag(&["shareProcessNamespace"]) && spec.flag(&["hostPID"]) {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        let path = path.child("shareProcessNamespace");
        errors.push(FieldError::invalid(&path, true, detail));
    }
    kernel_parameters(spec, context, &path.child("sysctls"), errors);
    one_of_if_set(context, "fsGroupChangePolicy", &["Always", "OnRootMismatch"], path, errors);
    profiles::seccomp(context, pod_context.features, path, errors);
    windows::options(context, path, errors);
    profiles::app_armor(context, path, errors);
    one_of_if_set(context, "supplementalGroupsPolicy", &["Merge", "Strict"], path, errors);
    // Without the gate, an object that already has a policy must remain updatable.
    let old = pod_context.old.and_then(|old| old.field(&["securityContext", "seLinuxChangePolicy"]));
    let policies: &[&str] = if old.is_some() || pod_context.features.enabled(Gate::SELinuxMount) {
        &["MountOption", "Recursive"]
    } else {
        &["Recursive"]
    };
    one_of_if_set(context, "seLinuxChangePolicy", policies, path, errors);
}

/// Validates a user or group ID.
pub(crate) fn identity(number: Option<i64>, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(number) = number.filter(|number| !(0..=i64::from(i32::MAX)).contains(number)) {
        let detail = "must be between 0 and 2147483647, inclusive";
        errors.push(FieldError::invalid(path, number, detail));
    }
}

fn kernel_parameters(spec: &Value, context: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let mut known = HashSet::new();
    for (i, parameter) in context.list(&["sysctls"]).iter().enumerate() {
        let path = list.index(i);
        let path = path.child("name");
        let name = parameter.text(&["name"]);
        if name.is_empty() {
            errors.push(FieldError::required(&path, ""));
        } else if !is_kernel_parameter(name) {
            let detail = "must have at most 253 characters and match regex \
                          ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.push(FieldError::invalid(&path, name, detail));
        } else if !known.insert(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        let shared = namespace(&dotted(name)).filter(|namespace| spec.flag(&[namespace]));
        if let Some(shared) = shared {
            let detail = format!("may not be specified when '{shared}' is true");
            errors.push(FieldError::invalid(&path, name, detail));
        }
    }
}

fn is_kernel_parameter(name: &str) -> bool {
    let is_end = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_part = |part: &str| {
        let ends = [part.bytes().next(), part.bytes().last()];
        let ends_well = ends.iter().all(|end| end.as_ref().is_some_and(is_end));
        ends_well && part.bytes().all(|byte| is_end(&byte) || b"-_".contains(&byte))
    };
    name.len() <= SYSCTL_BYTES && name.split(['.', '/']).all(is_part)
}

/// Converts a sysctl name to its dotted form: `net/ipv4/conf/eth0.100/x` becomes `net.ipv4.conf.eth0/100.x`. The first separator in the
/// name determines which form it has.
fn dotted(name: &str) -> String {
    let first = name.find(['.', '/']);
    if first.is_none_or(|at| name.as_bytes()[at] == b'.') {
        return name.to_owned();
    }
    let swap = |character| match character {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

/// Returns the spec field (`hostNetwork` or `hostIPC`) that makes a pod share this sysctl with its node, if there is one.
fn namespace(name: &str) -> Option<&'static str> {
    if name.starts_with("net.") {
        return Some("hostNetwork");
    }
    let is_of_ipc = OF_IPC.contains(&name) || name.starts_with("fs.mqueue.");
    is_of_ipc.then_some("hostIPC")
}

/// Returns whether an update may keep `CAP_SYS_ADMIN` with privilege escalation disabled, because the stored pod or template already has
/// that combination.
fn keeps_sys_admin(pod_context: &PodContext<'_>) -> bool {
    let mut found = false;
    if let Some(old) = pod_context.old.filter(|_| pod_context.features.since(KubernetesVersion::V1_37)) {
        each_container(old, &FieldPath::root("spec"), |container, _| {
            let context = &container["securityContext"];
            let mut added = context.list(&["capabilities", "add"]).iter();
            found |= context["allowPrivilegeEscalation"] == false && added.any(|one| one == SYS_ADMIN);
        });
    }
    found
}

pub(super) fn of_container(pod_context: &PodContext<'_>, context: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["runAsUser", "runAsGroup"] {
        identity(context.number(&[field]), &path.child(field), errors);
    }
    one_of_if_set(context, "procMount", &["Default", "Unmasked"], path, errors);
    if context.text(&["procMount"]) == "Unmasked" && pod_context.shares_users() {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.push(FieldError::invalid(&path.child("procMount"), "Unmasked", detail));
    }
    profiles::seccomp(context, pod_context.features, path, errors);
    if context.field(&["allowPrivilegeEscalation"]) == Some(&Value::Bool(false)) {
        let mut reject = |detail: &str| {
            // The context is as long as the list that is walked below: it is not shown for what nobody reads.
            let types = InternalTypes::of(pod_context.features.version());
            let shown = if errors.is_full() { Value::Null } else { types.show("*core.SecurityContext", context) };
            errors.push(FieldError::invalid(path, shown, detail));
        };
        if context.flag(&["privileged"]) {
            reject("cannot set `allowPrivilegeEscalation` to false and `privileged` to true");
        }
        let added = context.list(&["capabilities", "add"]).iter();
        for _ in added.filter(|added| *added == SYS_ADMIN && !keeps_sys_admin(pod_context)) {
            reject("cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN");
        }
    }
    windows::options(context, path, errors);
    profiles::app_armor(context, path, errors);
}

/// Checks that a pod with its own user namespace shares no other namespace with its node.
pub(super) fn own_users(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    const DETAIL: &str = "when `hostUsers` is false";
    if pod_context.shares_users() {
        return;
    }
    for (field, shown) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if pod_context.spec.flag(&[field]) {
            errors.push(FieldError::forbidden(&path.child(shown), DETAIL));
        }
    }
    each_container(pod_context.spec, path, |container, path| {
        if !container.list(&["volumeDevices"]).is_empty() {
            errors.push(FieldError::forbidden(&path.child("volumeDevices"), DETAIL));
        }
    });
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;

    use super::*;

    fn pod(spec: Value) -> Vec<String> {
        let holder = json!({"spec": spec});
        let pod_context = PodContext::of(&holder, true, None, Features::NEWEST);
        let mut errors = Errors::new();
        of_pod(&pod_context, &FieldPath::root("context"), &mut errors);
        own_users(&pod_context, &FieldPath::root("spec"), &mut errors);
        errors.iter().map(|error| format!("{}: {}", error.field, error.detail)).collect()
    }

    #[test]
    fn invalid_pod_security_contexts_are_rejected() {
        let sysctl = |name: &str| json!({"hostNetwork": true, "hostIPC": true, "securityContext": {"sysctls": [{"name": name}]}});
        for (spec, expect) in [
            (json!({"securityContext": {"runAsUser": 2147483647}}), ""),
            (
                json!({"securityContext": {"runAsUser": -1}}),
                "context.runAsUser: must be between 0 and 2147483647, inclusive",
            ),
            (
                json!({"securityContext": {"seLinuxChangePolicy": "Other"}}),
                "context.seLinuxChangePolicy: supported values: \"MountOption\", \"Recursive\"",
            ),
            (
                json!({"hostPID": true, "shareProcessNamespace": true}),
                "context.shareProcessNamespace: ShareProcessNamespace and HostPID cannot both be enabled",
            ),
            (json!({"hostPID": true, "hostUsers": false}), "spec.HostPID: when `hostUsers` is false"),
            (sysctl("kernel.panic"), ""),
            (sysctl("net/core/somaxconn"), "context.sysctls[0].name: may not be specified when 'hostNetwork' is true"),
            (sysctl("kernel.msgmax"), "context.sysctls[0].name: may not be specified when 'hostIPC' is true"),
        ] {
            assert_eq!(pod(spec.clone()).concat(), expect, "{spec}");
        }
        assert!(!is_kernel_parameter("a..b") && !is_kernel_parameter("A") && is_kernel_parameter("a.b-c/d_e"));
    }

    #[test]
    fn invalid_container_security_contexts_are_rejected() {
        let holder = json!({"spec": {}});
        let pod_context = PodContext::of(&holder, true, None, Features::NEWEST);
        for (context, expect) in [
            (json!({"privileged": true, "allowPrivilegeEscalation": true}), ""),
            (
                json!({"privileged": true, "allowPrivilegeEscalation": false}),
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            ),
            (json!({"procMount": "Unmasked"}), "`hostUsers` must be false to use `Unmasked`"),
            (json!({"procMount": "None"}), "supported values: \"Default\", \"Unmasked\""),
        ] {
            let mut errors = Errors::new();
            of_container(&pod_context, &context, &FieldPath::root("c"), &mut errors);
            let details: Vec<&str> = errors.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(details.concat(), expect, "{context}");
        }
    }
}
