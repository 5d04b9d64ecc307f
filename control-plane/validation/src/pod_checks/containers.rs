//! Validation of a pod's three container lists: the rules specific to each list, and that no name occurs twice.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::{Map, Value};

use super::context::PodContext;
use super::{container, ports, probes, restart};
use crate::checks::Errors;

/// The fields that ephemeral containers may not set, because nothing may depend on such a container.
const NOT_EPHEMERAL: [&str; 9] = [
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
];

pub(super) fn check(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut names = regular(pod_context, &path.child("containers"), errors);
    init(pod_context, &mut names, &path.child("initContainers"), errors);
    ephemeral(pod_context, names, &path.child("ephemeralContainers"), errors);
}

fn regular<'s>(pod_context: &PodContext<'s>, list: &FieldPath<'_>, errors: &mut Errors) -> HashSet<&'s str> {
    let containers = pod_context.spec.list(&["containers"]);
    if containers.is_empty() {
        errors.push(FieldError::required(list, ""));
    }
    let mut names = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let path = list.index(i);
        container::check(pod_context, container, &path, errors);
        let name = container.text(&["name"]);
        if !names.insert(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        probes::check(pod_context, container, &path, errors);
        restart::check(container, &path, errors);
    }
    ports::taken_twice(containers, list, errors);
    names
}

fn init<'s>(pod_context: &PodContext<'s>, names: &mut HashSet<&'s str>, list: &FieldPath<'_>, errors: &mut Errors) {
    for (i, container) in pod_context.spec.list(&["initContainers"]).iter().enumerate() {
        let path = list.index(i);
        container::check(pod_context, container, &path, errors);
        restart::check_init(container, &path, errors);
        let name = container.text(&["name"]);
        if names.contains(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        } else if !name.is_empty() {
            names.insert(name);
        }
        // They run one after the other, so that each has the node's ports for itself.
        ports::taken_twice(std::slice::from_ref(container), list, errors);
        if container.text(&["restartPolicy"]) == "Always" {
            probes::check(pod_context, container, &path, errors);
        } else {
            runs_to_its_end(container, &path, errors);
        }
    }
}

/// Validates an init container that runs to completion before the pod starts, and therefore cannot have probes.
fn runs_to_its_end(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
        if container.field(&[field]).is_some() {
            let detail = "may not be set for init containers without restartPolicy=Always";
            errors.push(FieldError::forbidden(&path.child(field), detail));
        }
    }
    let list = path.child("resizePolicy");
    for (i, policy) in container.list(&["resizePolicy"]).iter().enumerate() {
        let restart = policy.text(&["restartPolicy"]);
        if restart == "RestartContainer" {
            let path = list.index(i);
            let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            let path = path.child("restartPolicy");
            errors.push(FieldError::invalid(&path, restart, detail));
        }
    }
}

fn ephemeral<'s>(pod_context: &PodContext<'s>, others: HashSet<&'s str>, list: &FieldPath<'_>, errors: &mut Errors) {
    const DETAIL: &str = "cannot be set for an Ephemeral Container";
    let containers = pod_context.spec.list(&["ephemeralContainers"]);
    let mut own = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let path = list.index(i);
        container::check(pod_context, container, &path, errors);
        container::image_text(container, &path, errors);
        let name = container.text(&["name"]);
        if others.contains(name) || !own.insert(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        let target = container.text(&["targetContainerName"]);
        if !target.is_empty() && !others.contains(target) {
            let path = path.child("targetContainerName");
            errors.push(FieldError::not_found(&path, target));
        }
        for field in NOT_EPHEMERAL {
            let value = container.field(&[field]);
            let is_nothing = field == "resources" && container.map(&[field]).is_some_and(Map::is_empty);
            if value.is_some() && !is_nothing {
                errors.push(FieldError::forbidden(&path.child(field), DETAIL));
            }
        }
        let mounts = path.child("volumeMounts");
        for (j, mount) in container.list(&["volumeMounts"]).iter().enumerate() {
            for field in ["subPath", "subPathExpr"] {
                if !mount.text(&[field]).is_empty() {
                    errors.push(FieldError::forbidden(&mounts.index(j).child(field), DETAIL));
                }
            }
        }
    }
}
