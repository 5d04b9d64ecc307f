//! Validation of pod-level resources, which the pod's containers share.

use api_machinery::{FieldError, FieldPath, ObjectExt, Quantity};
use component_helpers::resource::{Field, Options, aggregate_containers, is_pod_level, quantities};
use features::Gate;
use serde_json::Value;

use super::amounts;
use super::context::PodContext;
use crate::checks::Errors;
use crate::resources::{is_huge_pages, resource_name};

const SUPPORTED: [&str; 3] = ["cpu", "hugepages-", "memory"];

pub(super) fn check(pod_context: &PodContext<'_>, spec_path: &FieldPath<'_>, errors: &mut Errors) {
    let path = &spec_path.child("resources");
    let Some(resources) = pod_context.spec.field(&["resources"]) else {
        return;
    };
    if pod_context.spec.text(&["os", "name"]) == "windows" {
        errors.push(FieldError::forbidden(path, "may not be set for a windows pod"));
        return;
    }
    if resources.field(&["claims"]).is_some() {
        let detail = "claims may not be set for Resources at pod-level";
        errors.push(FieldError::forbidden(&path.child("claims"), detail));
    }
    amounts::check(pod_context, resources, name, path, errors);
    containers_fit(pod_context, resources, path, errors);
    let was_valid = pod_context.old.is_none_or(|old| excessive_init_limits(old).is_empty());
    if was_valid && pod_context.features.enabled(Gate::PodLevelResourcesFixInitContainerLimits) {
        for (i, name, limit, whole) in excessive_init_limits(pod_context.spec) {
            let list = spec_path.child("initContainers");
            let container = list.index(i);
            let detail = format!("must be less than or equal to pod limits of {whole}");
            errors.push(FieldError::invalid(
                &container.child("resources.limits").key(&name),
                limit.to_string(),
                detail,
            ));
        }
    }
}

/// Returns the limits of init containers that exceed the pod's: the container's index, the resource, its limit, and the pod's.
fn excessive_init_limits(spec: &Value) -> Vec<(usize, String, Quantity, Quantity)> {
    let limits_of = |holder: &Value| quantities(holder.field(&["resources", "limits"]));
    let (of_pod, mut found) = (limits_of(spec), Vec::new());
    for (i, container) in spec.list(&["initContainers"]).iter().enumerate() {
        for (name, limit) in limits_of(container) {
            if let Some(&whole) = of_pod.get(&name).filter(|whole| limit > **whole) {
                found.push((i, name, limit, whole));
            }
        }
    }
    found
}

fn name(name: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if resource_name(name, path, errors) && !is_pod_level(name) {
        errors.push(FieldError::not_supported(path, name, &SUPPORTED));
    }
}

/// Checks that the containers together request no more than the pod, and that no container's limit exceeds the pod's.
fn containers_fit(pod_context: &PodContext<'_>, resources: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let (requests, limits) = (quantities(resources.get("requests")), quantities(resources.get("limits")));
    let requests_path = path.child("requests");
    for (name, sum) in aggregate_containers(pod_context.holder, Field::Requests, Options::default()) {
        if let Some(whole) = requests.get(&name).filter(|whole| sum > **whole) {
            let detail = format!("must be greater than or equal to aggregate container requests of {sum}");
            let path = requests_path.key(&name);
            errors.push(FieldError::invalid(&path, whole.to_string(), detail));
        }
    }
    let limits_path = path.child("limits");
    let huge_pages = aggregate_containers(pod_context.holder, Field::Limits, Options::default()).into_iter();
    for (name, sum) in huge_pages.filter(|(name, _)| is_huge_pages(name)) {
        if let Some(whole) = limits.get(&name).filter(|whole| sum > **whole) {
            let detail = format!("must be greater than or equal to aggregate container limits of {sum}");
            let path = limits_path.key(&name);
            errors.push(FieldError::invalid(&path, whole.to_string(), detail));
        }
    }
    let containers_path = path.child("containers");
    for (i, container) in pod_context.spec.list(&["containers"]).iter().enumerate() {
        for (name, limit) in quantities(container.field(&["resources", "limits"])) {
            if let Some(whole) = limits.get(&name).filter(|whole| limit > **whole) {
                let container = containers_path.index(i);
                let path = container.key(&name);
                let detail = format!("must be less than or equal to pod limits of {whole}");
                let path = path.child("limits");
                errors.push(FieldError::invalid(&path, limit.to_string(), detail));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;

    use super::*;

    #[test]
    fn container_resources_must_fit_within_pod_level_resources() {
        let pod = json!({"spec": {
            "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}},
            "containers": [{"name": "c", "resources": {"limits": {"cpu": "3"}, "requests": {"cpu": "2"}}}]}});
        let mut errors = Errors::new();
        let pod_context = PodContext::of(&pod, true, None, Features::NEWEST);
        check(&pod_context, &FieldPath::root("spec"), &mut errors);
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "spec.resources.requests[cpu]: Invalid value: \"1\": must be greater than or equal to aggregate container requests of 2",
                "spec.resources.containers[0][cpu].limits: Invalid value: \"3\": must be less than or equal to pod limits of 1",
            ]
        );
    }
}
