//! Validation of the resource requests and limits of a container or a whole pod, and of the device claims that it uses.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::{Map, Value};

use super::context::PodContext;
use crate::checks::Errors;
use crate::names;
use crate::resources::{
    amount, container_resource_name, huge_pages_alone, huge_pages_error, may_overcommit, resource_amount,
};

/// A function that validates the name of a resource.
pub(super) type NameCheck = fn(&str, &FieldPath<'_>, &mut Errors);
type Amounts<'a> = Option<&'a Map<String, Value>>;

pub(super) fn of_container(pod_context: &PodContext<'_>, container: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(resources) = container.field(&["resources"]) {
        check(pod_context, resources, container_resource_name, path, errors);
    }
}

/// Validates a pod's `overhead`: the resources that the runtime needs in addition to the containers.
pub(super) fn overhead(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let overhead = spec.map(&["overhead"]);
    if overhead.is_some() {
        compare(overhead, None, container_resource_name, path, errors);
    }
}

/// Validates the `resources` of a container or of a pod.
pub(super) fn check(
    pod_context: &PodContext<'_>,
    resources: &Value,
    name: NameCheck,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let (limits, requests) = (resources.map(&["limits"]), resources.map(&["requests"]));
    compare(limits, requests, name, path, errors);
    claims(pod_context, resources, &path.child("claims"), errors);
}

fn compare(limits: Amounts<'_>, requests: Amounts<'_>, name: NameCheck, path: &FieldPath<'_>, errors: &mut Errors) {
    let (limits_path, requests_path) = (path.child("limits"), path.child("requests"));
    for (resource, value) in limits.into_iter().flatten() {
        let path = limits_path.key(resource);
        name(resource, &path, errors);
        resource_amount(resource, value, &path, errors);
        whole_pages(resource, value, &path, errors);
    }
    for (resource, value) in requests.into_iter().flatten() {
        let path = requests_path.key(resource);
        name(resource, &path, errors);
        resource_amount(resource, value, &path, errors);
        let limit = limits.and_then(|limits| limits.get(resource));
        match (amount(value), limit.and_then(amount)) {
            (Some(request), Some(limit)) => {
                let detail = if may_overcommit(resource) {
                    (request > limit).then(|| format!("must be less than or equal to {resource} limit of {limit}"))
                } else {
                    (request != limit).then(|| format!("must be equal to {resource} limit of {limit}"))
                };
                let shown = || request.to_string();
                errors.extend(detail.map(|why| FieldError::invalid(&requests_path, shown(), why)));
            }
            (_, None) if !may_overcommit(resource) => {
                let detail = "Limit must be set for non overcommitable resources";
                errors.push(FieldError::required(&limits_path, detail));
            }
            _ => {}
        }
        whole_pages(resource, value, &path, errors);
    }
    huge_pages_alone(&[limits, requests], path, errors);
}

fn whole_pages(resource: &str, value: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(amount) = amount(value)
        && let Some(why) = huge_pages_error(resource, amount)
    {
        errors.push(FieldError::invalid(path, amount.to_string(), why));
    }
}

/// Validates `resources.claims`. Each entry refers to a whole claim of the pod, or to one request of a claim.
fn claims(pod_context: &PodContext<'_>, resources: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let mut whole = HashSet::new();
    let mut parts: HashMap<&str, HashSet<&str>> = HashMap::new();
    for (i, claim) in resources.list(&["claims"]).iter().enumerate() {
        let path = list.index(i);
        let (name, request) = (claim.text(&["name"]), claim.text(&["request"]));
        if name.is_empty() {
            errors.push(FieldError::required(&path, ""));
            continue;
        }
        if whole.contains(name) {
            errors.push(FieldError::duplicate(&path, name));
        } else if request.is_empty() {
            // Once for each part that is named already.
            let parts = parts.get(name).into_iter().flatten();
            errors.extend(parts.map(|_| FieldError::duplicate(&path, name)));
            whole.insert(name);
        } else {
            names::label(request, &path.child("request"), errors);
            if !parts.entry(name).or_default().insert(request) {
                errors.push(FieldError::duplicate(&path, format!("{name}/{request}")));
            }
        }
        if !pod_context.claims.contains(name) {
            // All names are reported for each claim, but not for what nobody reads.
            let known = pod_context.claims.iter().copied();
            let known: Vec<&str> = known.take_while(|_| !errors.is_full()).collect();
            let mut error = FieldError::not_found(&path, name);
            error.detail = match known.join(", ") {
                names if names.is_empty() => {
                    "must be one of the names in pod.spec.resourceClaims which is empty".to_owned()
                }
                names => format!("must be one of the names in pod.spec.resourceClaims: {names}"),
            };
            errors.push(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use features::Features;
    use serde_json::json;

    use super::*;

    #[test]
    fn resource_requests_and_limits_must_be_consistent() {
        let holder = json!({"spec": {"resourceClaims": [{"name": "gpu"}]}});
        let pod_context = PodContext::of(&holder, true, None, Features::NEWEST);
        for (resources, expect) in [
            (json!({"limits": {"cpu": "1"}, "requests": {"cpu": "500m"}}), ""),
            (
                json!({"limits": {"cpu": "1"}, "requests": {"cpu": "2"}}),
                "requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1",
            ),
            (
                json!({"limits": {"a.b/c": "2"}, "requests": {"a.b/c": "1"}}),
                "requests: Invalid value: \"1\": must be equal to a.b/c limit of 2",
            ),
            (
                json!({"requests": {"a.b/c": "1"}}),
                "limits: Required value: Limit must be set for non overcommitable resources",
            ),
            (json!({"limits": {"hugepages-2Mi": "2Mi"}}), "resources: Forbidden: HugePages require cpu or memory"),
            (json!({"claims": [{"name": "gpu", "request": "a"}, {"name": "gpu", "request": "b"}]}), ""),
            (
                json!({"claims": [{"name": "gpu", "request": "a"}, {"name": "gpu"}]}),
                "claims[1]: Duplicate value: \"gpu\"",
            ),
            (
                json!({"claims": [{"name": "nic"}]}),
                "claims[0]: Not found: \"nic\": must be one of the names in pod.spec.resourceClaims: gpu",
            ),
        ] {
            let container = json!({"resources": resources});
            let mut errors = Errors::new();
            of_container(&pod_context, &container, &FieldPath::root("resources"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts.concat().trim_start_matches("resources."), expect, "{container}");
        }
    }
}
