//! Validates the container statuses in a pod's status. A container that has terminated and will not be restarted must stay terminated, and
//! the user that is reported for each container must be valid.

use std::collections::HashMap;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use features::{Features, KubernetesVersion};
use serde_json::Value;

use crate::checks::Errors;
use crate::pod_checks::security::identity;

const LISTS: [(&str, &str); 3] = [
    ("containerStatuses", "containers"),
    ("initContainerStatuses", "initContainers"),
    ("ephemeralContainerStatuses", "ephemeralContainers"),
];

pub(super) fn stay_ended(pod: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let all_may_restart = ["initContainers", "containers"].iter().any(|list| {
        let containers = old.list(&["spec", list]).iter();
        let mut rules = containers.flat_map(|container| container.list(&["restartPolicyRules"]));
        rules.any(|rule| rule.text(&["action"]) == "RestartAllContainers")
    });
    for (list, containers) in LISTS {
        let is_ephemeral = containers == "ephemeralContainers";
        if all_may_restart && !is_ephemeral {
            continue;
        }
        let now = by_name(pod.list(&["status", list]));
        let specs = by_name(old.list(&["spec", containers]));
        let path = path.child(list);
        for (i, before) in old.list(&["status", list]).iter().enumerate() {
            let Some(ended) = before.field(&["state", "terminated"]) else {
                continue;
            };
            let name = before.text(&["name"]);
            let runs = now.get(name).is_some_and(|now| now.field(&["state", "terminated"]).is_none());
            let code = ended.number(&["exitCode"]).unwrap_or_default();
            let spec = specs.get(name).filter(|_| !is_ephemeral);
            if runs && !spec.is_some_and(|container| may_restart(container, old, code)) {
                let path = path.index(i);
                let detail = "may not be transitioned to non-terminated state";
                errors.push(FieldError::forbidden(&path.child("state"), detail));
            }
        }
    }
}

/// Indexes a list by `name`, keeping the first element of each name.
fn by_name(list: &[Value]) -> HashMap<&str, &Value> {
    let named = list.iter().rev();
    named.map(|element| (element.text(&["name"]), element)).collect()
}

/// Returns whether a container that exited with `code` is restarted. The container's restart rules decide first, then the container's
/// restart policy, and then the pod's.
fn may_restart(container: &Value, pod: &Value, code: i64) -> bool {
    let own = container.text(&["restartPolicy"]);
    let mut rules = container.list(&["restartPolicyRules"]).iter();
    let fits = |rule: &Value| {
        let has = rule.list(&["exitCodes", "values"]).contains(&code.into());
        match rule.text(&["exitCodes", "operator"]) {
            "In" => has,
            "NotIn" => !has,
            _ => false,
        }
    };
    if !own.is_empty() && rules.any(fits) {
        return true;
    }
    let policy = match own {
        "" => pod.text(&["spec", "restartPolicy"]),
        own => own,
    };
    match policy {
        "Never" => false,
        "OnFailure" => code != 0,
        _ => true,
    }
}

/// Validates the numeric user and group IDs that the container statuses report.
pub(super) fn users(pod: &Value, status: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let is_windows = pod.text(&["spec", "os", "name"]) == "windows";
    for (field, _) in LISTS {
        let list = path.child(field);
        for (i, container) in status.list(&[field]).iter().enumerate() {
            let Some(user) = container.field(&["user", "linux"]) else {
                continue;
            };
            let path = list.index(i);
            let path = path.child("user.linux");
            if is_windows {
                errors.push(FieldError::forbidden(&path, "cannot be set for a windows pod"));
                continue;
            }
            reported_uid(user.number(&["uid"]), features, &path.child("uid"), errors);
            identity(user.number(&["gid"]), &path.child("gid"), errors);
            let groups = path.child("supplementalGroups");
            for (j, group) in user.list(&["supplementalGroups"]).iter().enumerate() {
                identity(group.as_i64(), &groups.index(j), errors);
            }
        }
    }
}

/// Validates the user ID that a container's status reports. It may be larger than a pod's spec allows, because an image can set such an ID.
fn reported_uid(uid: Option<i64>, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    if !features.since(KubernetesVersion::V1_37) {
        return identity(uid, path, errors);
    }
    if let Some(uid) = uid.filter(|uid| u32::try_from(*uid).is_err()) {
        let detail = "must be between 0 and 4294967295, inclusive";
        errors.push(FieldError::invalid(path, uid, detail));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn terminated_container_stays_terminated_unless_it_may_restart() {
        let rule = |action: &str| json!([{"action": action, "exitCodes": {"operator": "In", "values": [3]}}]);
        for (container, policy, code, is_rejected) in [
            (json!({}), "Always", 0, false),
            (json!({}), "Never", 0, true),
            (json!({}), "OnFailure", 0, true),
            (json!({}), "OnFailure", 1, false),
            (json!({"restartPolicy": "Never"}), "Always", 1, true),
            (json!({"restartPolicy": "Never", "restartPolicyRules": rule("Restart")}), "Never", 3, false),
            (json!({"restartPolicy": "Never", "restartPolicyRules": rule("Restart")}), "Never", 4, true),
            (json!({"restartPolicy": "Never", "restartPolicyRules": rule("RestartAllContainers")}), "Never", 4, false),
            (json!({"name": "other"}), "Always", 0, true),
        ] {
            let mut container = container;
            if container.get("name").is_none() {
                container["name"] = "a".into();
            }
            let pod = |state: Value| {
                json!({"spec": {"restartPolicy": policy, "containers": [container]},
                    "status": {"containerStatuses": [{"name": "a", "state": state}]}})
            };
            let old = pod(json!({"terminated": {"exitCode": code}}));
            let mut errors = Errors::new();
            stay_ended(&pod(json!({"running": {}})), &old, &FieldPath::root("status"), &mut errors);
            assert_eq!(!errors.is_empty(), is_rejected, "{old}");
        }
    }
}
