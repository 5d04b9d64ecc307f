//! Validation of a pod's spec, in a pod and in a template: the rules of upstream's `ValidatePodSpec`, in the same order.
//!
//! Each part of a spec has its own file. A [`PodContext`] holds what the parts must know about each other.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

mod affinity;
mod amounts;
pub(super) mod annotations;
mod certificates;
mod claims;
mod container;
mod containers;
mod context;
mod downward;
mod env;
mod files;
mod mounts;
mod network;
mod os;
mod pod_level_resources;
mod ports;
mod probes;
pub(super) mod profiles;
mod restart;
mod scheduling;
pub(super) mod security;
mod stop_signal;
mod volumes;
mod windows;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use features::Features;
use serde_json::Value;

use super::checks::{self, Errors, one_of, one_of_if_set};
use super::names;
use super::tolerations::tolerations;
pub(super) use container::image_text;
use context::PodContext;
pub(super) use context::each_container;

/// Validates the pod template of an object. `old` is the template that an update replaces.
pub(super) fn template(
    template: &Value,
    old: Option<&Value>,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    checks::labels(template.labels(), &path.child("labels"), errors);
    let annotations_path = path.child("annotations");
    annotations::annotation_keys(template, &annotations_path, errors);
    annotations::check(template, features, &annotations_path, errors);
    let path = path.child("spec");
    spec(PodContext::of(template, false, old, features), &path, errors);
    profiles::agree(template, &path, errors);
    if !template.list(&["spec", "ephemeralContainers"]).is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        let path = path.child("ephemeralContainers");
        errors.push(FieldError::forbidden(&path, detail));
    }
}

/// Validates a pod's annotations and spec, for any kind of write. `old` is the pod before an update.
pub(super) fn pod(pod: &Value, old: Option<&Value>, features: Features, errors: &mut Errors) {
    let metadata = FieldPath::root("metadata");
    annotations::check(pod, features, &metadata.child("annotations"), errors);
    let path = FieldPath::root("spec");
    let pod_context = PodContext::of(pod, true, old, features);
    let own = pod_context.spec;
    spec(pod_context, &path, errors);
    tokens_of_nobody(own, &path.child("volumes"), errors);
    for list in ["containers", "initContainers"] {
        let path = path.child(list);
        for (i, container) in own.list(&[list]).iter().enumerate() {
            image_text(container, &path.index(i), errors);
        }
    }
}

/// Rejects projected service account tokens in a pod that has no `serviceAccountName`.
fn tokens_of_nobody(spec: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    if !spec.text(&["serviceAccountName"]).is_empty() {
        return;
    }
    for (i, volume) in spec.list(&["volumes"]).iter().enumerate() {
        let path = list.index(i);
        let path = path.child("projected.sources");
        for (j, source) in volume.list(&["projected", "sources"]).iter().enumerate() {
            if source.field(&["serviceAccountToken"]).is_some() {
                let path = path.index(j);
                let detail = "must not be specified when serviceAccountName is not set";
                errors.push(FieldError::forbidden(&path.child("serviceAccountToken"), detail));
            }
        }
    }
}

fn spec<'s>(mut pod_context: PodContext<'s>, path: &FieldPath<'_>, errors: &mut Errors) {
    let spec: &'s Value = pod_context.spec;
    if spec.field(&["terminationGracePeriodSeconds"]).is_none() {
        let path = path.child("terminationGracePeriodSeconds");
        errors.push(FieldError::required(&path, ""));
    }
    pod_context.volumes = volumes::check(&pod_context, &path.child("volumes"), errors);
    claims::check(&pod_context, &path.child("resourceClaims"), errors);
    containers::check(&pod_context, path, errors);
    pod_level_resources::check(&pod_context, path, errors);
    if spec.field(&["podNetwork"]).is_some() {
        errors
            .push(FieldError::forbidden(&path.child("podNetwork"), "the NetworkIsolatedPods feature gate is disabled"));
    }
    ports::in_host_network(&pod_context, &path.child("containers"), errors);
    let policies = ["Always", "OnFailure", "Never"];
    one_of(spec, "restartPolicy", &policies, path, errors);
    let policies = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    one_of(spec, "dnsPolicy", &policies, path, errors);
    let selector = spec.map(&["nodeSelector"]);
    checks::labels(selector, &path.child("nodeSelector"), errors);
    security::of_pod(&pod_context, &path.child("securityContext"), errors);
    affinity::check(spec, &path.child("affinity"), errors);
    network::dns(spec, &path.child("dnsConfig"), errors);
    scheduling::gates(spec, path, errors);
    let constraints = path.child("topologySpreadConstraints");
    scheduling::spread(spec, &constraints, errors);
    windows::host_processes(&pod_context, path, errors);
    security::own_users(&pod_context, path, errors);
    network::own_host_name(spec, path, errors);
    identity(spec, path, errors);
    amounts::overhead(spec, &path.child("overhead"), errors);
    os::check(spec, path, errors);
    env::file_volumes(&pod_context, path, errors);
}

/// Validates the spec fields that name the pod, limit how long it runs, and refer to other objects.
fn identity(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let named = |field: &str, errors: &mut Errors| {
        let name = spec.text(&[field]);
        if !name.is_empty() {
            names::subdomain(name, &path.child(field), errors);
        }
    };
    named("serviceAccountName", errors);
    named("nodeName", errors);
    let deadline = spec.number(&["activeDeadlineSeconds"]);
    let possible = 1..=i64::from(i32::MAX);
    if let Some(seconds) = deadline.filter(|seconds| !possible.contains(seconds)) {
        let detail = "must be between 1 and 2147483647, inclusive";
        let path = path.child("activeDeadlineSeconds");
        errors.push(FieldError::invalid(&path, seconds, detail));
    }
    for field in ["hostname", "subdomain"] {
        let name = spec.text(&[field]);
        if !name.is_empty() {
            names::label(name, &path.child(field), errors);
        }
    }
    let list = spec.list(&["tolerations"]);
    tolerations(list, &path.child("tolerations"), errors);
    network::host_aliases(spec, &path.child("hostAliases"), errors);
    named("priorityClassName", errors);
    if let Some(class) = spec.field(&["runtimeClassName"]).and_then(Value::as_str) {
        names::subdomain(class, &path.child("runtimeClassName"), errors);
    }
    let policies = ["PreemptLowerPriority", "Never"];
    one_of_if_set(spec, "preemptionPolicy", &policies, path, errors);
}
