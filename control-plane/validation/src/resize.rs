//! Validation of `pods/resize`, which changes the requests and limits of an existing pod, without a restart if its containers allow that.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt, ObjectMutExt, Quantity, Timestamp};
use component_helpers::compute_pod_qos;
use features::{Features, Gate, KubernetesVersion};
use serde_json::Value;

use super::checks::Errors;
use super::subresources::SubresourceStrategy;
use super::{copy_field, default_pod_level_resources, only_new, pod, pod_checks};

/// The resources that a node can resize while a container runs.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];
const LISTS: [&str; 2] = ["requests", "limits"];

pub(super) struct Resize;

impl SubresourceStrategy for Resize {
    fn prepare(&self, pod: &mut Value, old: &Value, _now: Timestamp, features: Features) {
        if !features.enabled(Gate::InPlacePodVerticalScalingMemoryBackedVolumes) {
            copy_field(pod, old, &["spec", "volumes"]);
        }
        pod::keep_pod_level_resources(pod, old, features);
        default_pod_level_resources(pod, features);
    }

    fn validate(&self, pod: &Value, old: &Value, features: Features, errors: &mut Errors) {
        let never = match old.text(&["spec", "os", "name"]) {
            _ if pod::is_static(old) => "static pods cannot be resized",
            "windows" => "windows pods cannot be resized",
            _ => "",
        };
        if !never.is_empty() {
            errors.push(FieldError::forbidden(&FieldPath::root(""), never));
            return;
        }
        // What was wrong before is not the error of who changes amounts.
        only_new(
            &pod::Pod { features },
            |_, pod, old, errors| pod_checks::pod(pod, Some(old), features, errors),
            pod,
            old,
            features,
            errors,
        );
        let spec = FieldPath::root("spec");
        let class = old.text(&["status", "qosClass"]);
        if class != compute_pod_qos(pod, features).as_str() {
            let detail = "Pod QOS Class may not change as a result of resizing";
            errors.push(FieldError::invalid(&spec, class, detail));
        }
        if !features.since(KubernetesVersion::V1_38) && !node_resizes(old) {
            let detail = "Pod running on node without support for resize";
            errors.push(FieldError::forbidden(&spec, detail));
        }
        whole_pod(pod, old, &spec, errors);
        if !old.list(&["status", "nodeAllocatableResourceClaimStatuses"]).is_empty() {
            let detail = "pods with node allocatable resource claims cannot be resized";
            errors.push(FieldError::forbidden(&spec, detail));
        }
        let pairs = |list: &str| {
            let (new, old) = (pod.list(&["spec", list]), old.list(&["spec", list]));
            new.iter().zip(old).enumerate()
        };
        for list in ["initContainers", "containers"] {
            let path = spec.child(list);
            for (i, (container, old)) in pairs(list) {
                let path = path.index(i);
                removed(container, old, "resource", &path.child("resources"), errors);
            }
        }
        for (_, (container, old)) in pairs("containers") {
            let detail = "only cpu and memory resources are mutable";
            others(container, old, detail, &spec, errors);
        }
        let path = spec.child("initContainers");
        for (i, (container, old)) in pairs("initContainers") {
            init_container(container, old, &path.index(i), errors);
        }
        volumes(pod.list(&["spec", "volumes"]), old.list(&["spec", "volumes"]), &spec.child("volumes"), errors);
    }
}

/// Checks that a resize changes nothing of the volumes but the size limits of those in memory.
fn volumes(new: &[Value], old: &[Value], list: &FieldPath<'_>, errors: &mut Errors) {
    const LIMIT: &[&str] = &["emptyDir", "sizeLimit"];
    if new.len() != old.len() {
        return errors.push(FieldError::forbidden(list, "volumes may not be added or removed on resize"));
    }
    for (i, (new, old)) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| new != old) {
        let (path, mut rest) = (list.index(i), new.clone());
        if new.text(&["name"]) != old.text(&["name"]) {
            errors
                .push(FieldError::forbidden(&path.child("name"), "volumes may not be renamed or reordered on resize"));
            continue;
        }
        if [new, old].iter().all(|volume| volume.field(&["emptyDir"]).is_some()) {
            let limit = |volume: &Value| Quantity::parse(volume.text(LIMIT)).ok();
            if limit(new) != limit(old) && new.text(&["emptyDir", "medium"]) != "Memory" {
                let detail = "sizeLimit is only mutable for memory-backed emptyDir volumes";
                errors.push(FieldError::forbidden(&path.child("emptyDir.sizeLimit"), detail));
            }
            copy_field(&mut rest, old, LIMIT);
        }
        if rest != *old {
            let detail = "only sizeLimit of memory-backed emptyDir volumes is mutable on resize";
            errors.push(FieldError::forbidden(&path, detail));
        }
    }
}

/// Returns whether the pod's node supports in-place resizing. Such a node reports the resources of its running containers.
fn node_resizes(pod: &Value) -> bool {
    let statuses = pod.list(&["status", "containerStatuses"]);
    let running = statuses.iter().find(|status| status.field(&["state", "running"]).is_some());
    running.is_none_or(|status| status.field(&["resources"]).is_some())
}

fn whole_pod(pod: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (pod, old) = (&pod["spec"], &old["spec"]);
    if old.field(&["resources"]).is_some() && pod.field(&["resources"]).is_none() {
        let detail = "pod-level resources cannot be removed";
        errors.push(FieldError::forbidden(&path.child("resources"), detail));
        return;
    }
    removed(pod, old, "pod-level resource", &path.child("resources"), errors);
    if rest_of_resources(pod) != rest_of_resources(old) {
        let detail = "only cpu and memory resources are mutable at pod-level";
        errors.push(FieldError::forbidden(path, detail));
    }
}

fn init_container(container: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let detail = "only cpu and memory resources for init or sidecar containers are mutable";
    others(container, old, detail, path, errors);
    let restarts = |policy: &Value| policy.text(&["restartPolicy"]) == "RestartContainer";
    let sidecar = container.text(&["restartPolicy"]) == "Always";
    if container != old && !sidecar && container.list(&["resizePolicy"]).iter().any(restarts) {
        let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(FieldError::forbidden(path, detail));
    }
}

/// Rejects the removal of a request or limit. A resize may only change its amount.
fn removed(new: &Value, old: &Value, what: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    for list in LISTS {
        let amounts = new.map(&["resources", list]);
        let mut names = old.map(&["resources", list]).into_iter().flatten().map(|(name, _)| name);
        if names.any(|name| amounts.is_none_or(|amounts| !amounts.contains_key(name))) {
            let detail = format!("{what} {list} cannot be removed");
            errors.push(FieldError::forbidden(&path.child(list), detail));
        }
    }
}

/// Reports an error with the message `detail` if a container's resources other than CPU and memory, or its `resizePolicy`, differ between
/// `old` and `new`.
fn others(new: &Value, old: &Value, detail: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let policy = |container: &Value| container.list(&["resizePolicy"]).to_vec();
    if rest_of_resources(new) != rest_of_resources(old) || policy(new) != policy(old) {
        errors.push(FieldError::forbidden(path, detail));
    }
}

/// Returns the `resources` of a container or pod spec without the resources that may be resized in place, and without empty maps. The old
/// and the new result are compared, to check that a resize changes nothing else.
fn rest_of_resources(object: &Value) -> Value {
    let mut resources = object.field(&["resources"]).cloned().unwrap_or_default();
    for list in LISTS {
        for name in RESIZABLE {
            resources.remove_field(&[list, name]);
        }
    }
    if let Some(fields) = resources.as_object_mut() {
        fields.retain(|_, value| value.as_object().is_none_or(|map| !map.is_empty()));
        if fields.is_empty() {
            return Value::Null;
        }
    }
    resources
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::RestStrategy;

    const POD: pod::Pod = pod::Pod { features: Features::NEWEST };

    fn pod(resources: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "p"},
            "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]}});
        POD.default(&mut pod);
        POD.prepare_create(&mut pod);
        pod
    }

    fn errors(new: &Value, old: &Value) -> Vec<String> {
        let mut errors = Errors::new();
        Resize.validate(new, old, Features::of(KubernetesVersion::V1_37), &mut errors);
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn pod_resize_may_change_cpu_and_memory_amounts_but_not_the_qos_class() {
        let old = pod(json!({"requests": {"cpu": "100m", "ephemeral-storage": "1Gi"}}));
        let more = pod(json!({"requests": {"cpu": "200m", "ephemeral-storage": "1Gi"}, "limits": {"memory": "1Gi"}}));
        assert_eq!(errors(&more, &old), [""; 0]);
        for (requested, expect) in [
            (
                json!({}),
                vec![
                    "spec: Invalid value: \"Burstable\": Pod QOS Class may not change as a result of resizing",
                    "spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed",
                    "spec: Forbidden: only cpu and memory resources are mutable",
                ],
            ),
            (
                json!({"requests": {"cpu": "100m", "ephemeral-storage": "2Gi"}}),
                vec!["spec: Forbidden: only cpu and memory resources are mutable"],
            ),
        ] {
            assert_eq!(errors(&pod(requested), &old), expect);
        }
    }

    #[test]
    fn static_and_other_unsupported_pods_cannot_be_resized() {
        let old = pod(json!({"requests": {"cpu": "1"}}));
        let new = pod(json!({"requests": {"cpu": "2"}}));
        let with = |path: &[&str], value: Value| {
            let mut old = old.clone();
            old.set(path, value);
            errors(&new, &old)
        };
        let annotation = "kubernetes.io/config.mirror";
        assert_eq!(
            with(&["metadata", "annotations", annotation], json!("x")),
            [": Forbidden: static pods cannot be resized"]
        );
        assert_eq!(with(&["spec", "os", "name"], json!("windows")), [": Forbidden: windows pods cannot be resized"]);
        let running = |status: Value| with(&["status", "containerStatuses"], json!([status]));
        assert_eq!(
            running(json!({"name": "c", "state": {"running": {}}})),
            ["spec: Forbidden: Pod running on node without support for resize"]
        );
        assert_eq!(running(json!({"name": "c", "state": {"running": {}}, "resources": {}})), [""; 0]);
    }
}
