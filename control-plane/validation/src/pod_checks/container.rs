//! Validation of the rules that apply to every type of container.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::context::PodContext;
use super::{amounts, env, mounts, ports, security};
use crate::checks::{Errors, one_of};
use crate::names;

pub(super) fn check(pod_context: &PodContext<'_>, container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match container.text(&["name"]) {
        "" => errors.push(FieldError::required(&path.child("name"), "")),
        name => names::label(name, &path.child("name"), errors),
    }
    if container.text(&["image"]).is_empty() {
        errors.push(FieldError::required(&path.child("image"), ""));
    }
    let policies = ["File", "FallbackToLogsOnError"];
    one_of(container, "terminationMessagePolicy", &policies, path, errors);
    ports::check(container, &path.child("ports"), errors);
    env::variables(container, &path.child("env"), errors);
    env::sources(container, &path.child("envFrom"), errors);
    mounts::check(pod_context, container, path, errors);
    pull_policy(container, "imagePullPolicy", path, errors);
    amounts::of_container(pod_context, container, &path.child("resources"), errors);
    resize_policy(pod_context, container, &path.child("resizePolicy"), errors);
    if let Some(context) = container.field(&["securityContext"]) {
        let path = path.child("securityContext");
        security::of_container(pod_context, context, &path, errors);
    }
}

/// Validates an image pull policy.
pub(super) fn pull_policy(holder: &Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let policies = ["Always", "IfNotPresent", "Never"];
    one_of(holder, field, &policies, path, errors);
}

/// Rejects an image name with leading or trailing whitespace. This applies to pods, but not to templates.
pub(crate) fn image_text(container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let image = container.text(&["image"]);
    if image.trim() != image {
        let detail = "must not have leading or trailing whitespace";
        errors.push(FieldError::invalid(&path.child("image"), image, detail));
    }
}

/// Validates `resizePolicy`, which says whether a container is restarted when its CPU or memory changes.
fn resize_policy(pod_context: &PodContext<'_>, container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut names = HashSet::new();
    for (i, policy) in container.list(&["resizePolicy"]).iter().enumerate() {
        let (name, restart) = (policy.text(&["resourceName"]), policy.text(&["restartPolicy"]));
        if !names.insert(name) {
            errors.push(FieldError::duplicate(&path.index(i), name));
        }
        for (value, supported) in [(name, ["cpu", "memory"]), (restart, ["NotRequired", "RestartContainer"])] {
            match value {
                "" => errors.push(FieldError::required(path, "")),
                value if supported.contains(&value) => {}
                value => errors.push(FieldError::not_supported(path, value, &supported)),
            }
        }
        let runs_once = pod_context.spec.text(&["restartPolicy"]) == "Never";
        if runs_once && restart != "NotRequired" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.push(FieldError::invalid(path, restart, detail));
        }
    }
}
