//! Validation of the devices in a pod's status: the claims through which the pod got them, and their health.

use std::collections::{HashMap, HashSet};

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::{Errors, supported};
use crate::names;

/// The maximum length of a message about a device's health.
const MESSAGE_BYTES: usize = 1024;
const HEALTH: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];

pub(super) fn claims(pod: &Value, status: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let known = pod.list(&["spec", "resourceClaims"]).iter();
    let known: HashSet<&str> = known.map(|claim| claim.text(&["name"])).collect();
    let mut reported = HashSet::new();
    let list = path.child("resourceClaimStatuses");
    for (i, claim) in status.list(&["resourceClaimStatuses"]).iter().enumerate() {
        let path = list.index(i);
        let name = claim.text(&["name"]);
        if !known.contains(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(&path.child("name"), name, detail));
        }
        if !reported.insert(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        if let Some(name) = claim.field(&["resourceClaimName"]).and_then(Value::as_str) {
            names::subdomain(name, &path.child("resourceClaimName"), errors);
        }
    }
    if let Some(extended) = status.field(&["extendedResourceClaimStatus"]) {
        let path = path.child("extendedResourceClaimStatus");
        extended_resources(pod, extended, &path, errors);
    }
}

/// Validates the status of the claim that was generated for the containers' extended resource requests.
fn extended_resources(pod: &Value, claim: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let lists = ["initContainers", "containers"];
    let containers = lists.iter().flat_map(|list| pod.list(&["spec", list]));
    let containers = containers.map(|container| (container.text(&["name"]), container));
    let containers: HashMap<&str, &Value> = containers.collect();
    let mappings = claim.list(&["requestMappings"]);
    let list = path.child("requestMappings");
    if mappings.is_empty() {
        let detail = "at least one request mapping is required";
        errors.push(FieldError::required(&list, detail));
    }
    let fields = ["containerName", "resourceName", "requestName"];
    let mut known = HashSet::new();
    for (i, mapping) in mappings.iter().enumerate() {
        let element = list.index(i);
        let texts = fields.map(|field| mapping.text(&[field]));
        let [container, resource, request] = texts;
        let problem = match containers.get(container) {
            None => Some((
                "containerName",
                container,
                "must match the name of an entry in spec.initContainers.name or spec.containers.name",
            )),
            Some(spec) if spec.field(&["resources", "requests", resource]).is_none() => Some((
                "resourceName",
                resource,
                "must match the extended resource name of an entry in spec.initContainers.resources.requests or \
                 spec.containers.resources.requests",
            )),
            Some(_) => None,
        };
        if let Some((field, text, detail)) = problem {
            errors.push(FieldError::invalid(&element.child(field), text, detail));
        }
        names::label(request, &path.child("requestName"), errors);
        if !known.insert(texts) {
            for (field, text) in fields.iter().zip(texts) {
                errors.push(FieldError::duplicate(&element.child(field), text));
            }
        }
    }
    let path = path.child("resourceClaimName");
    match claim.text(&["resourceClaimName"]) {
        "" => errors.push(FieldError::required(&path, "")),
        name => names::subdomain(name, &path, errors),
    }
}

/// Validates the reported health of the resources allocated to containers. Ephemeral containers have none.
pub(super) fn health(pod: &Value, status: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const FIELD: &str = "allocatedResourcesStatus";
    for (list, containers) in [("containerStatuses", "containers"), ("initContainerStatuses", "initContainers")] {
        let list_path = path.child(list);
        for (i, container) in status.list(&[list]).iter().enumerate() {
            let path = list_path.index(i);
            let path = path.child(FIELD);
            let mut specs = pod.list(&["spec", containers]).iter();
            let given = container.list(&[FIELD]);
            let spec = match given {
                [] => None,
                _ => specs.find(|spec| spec.text(&["name"]) == container.text(&["name"])),
            };
            for (j, resource) in given.iter().enumerate() {
                let path = path.index(j);
                let name = resource.text(&["name"]);
                if let Some(detail) = spec.and_then(|spec| not_asked_for(spec, name)) {
                    errors.push(FieldError::invalid(&path.child("name"), name, detail));
                }
                devices(resource, &path.child("resources"), errors);
            }
        }
    }
    let list = path.child("ephemeralContainerStatuses");
    for (i, container) in status.list(&["ephemeralContainerStatuses"]).iter().enumerate() {
        if !container.list(&[FIELD]).is_empty() {
            let path = list.index(i);
            let detail = "must not be specified in container status";
            errors.push(FieldError::forbidden(&path.child(FIELD), detail));
        }
    }
}

fn not_asked_for(container: &Value, name: &str) -> Option<&'static str> {
    let Some(claim) = name.strip_prefix("claim:") else {
        let requests = container.map(&["resources", "requests"]);
        let is_there = requests.is_some_and(|requests| requests.contains_key(name));
        return (!is_there).then_some("must match one of the container's resource requests");
    };
    let mut claims = container.list(&["resources", "claims"]).iter();
    let is_there = claims.any(|known| {
        let (name, request) = (known.text(&["name"]), known.text(&["request"]));
        match request {
            "" => claim == name,
            request => claim.strip_prefix(name).and_then(|rest| rest.strip_prefix('/')) == Some(request),
        }
    });
    (!is_there).then_some(
        "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or \
         'claim:<claimName>' if request is empty",
    )
}

fn devices(resource: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    let mut known = HashSet::new();
    for (i, device) in resource.list(&["resources"]).iter().enumerate() {
        let path = list.index(i);
        let health = device.text(&["health"]);
        supported(health, &HEALTH, &path.child("health"), errors);
        let message = device.field(&["message"]).and_then(Value::as_str);
        match message.map(str::len) {
            Some(0) => {
                let detail = "must be non-empty if specified";
                errors.push(FieldError::required(&path.child("message"), detail));
            }
            Some(bytes) if bytes > MESSAGE_BYTES => {
                errors.push(FieldError::too_long(&path.child("message"), MESSAGE_BYTES));
            }
            _ => {}
        }
        let id = device.text(&["resourceID"]);
        if !known.insert(id) {
            errors.push(FieldError::duplicate(&path.child("resourceID"), id));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_status_may_report_only_requested_claims_and_resources() {
        let pod = json!({"spec": {"resourceClaims": [{"name": "gpu"}], "containers": [{"name": "c", "resources": {
            "requests": {"a.b/c": "1"}, "claims": [{"name": "gpu", "request": "one"}]}}]}});
        let health = |name: &str| {
            json!({"containerStatuses": [{"name": "c", "allocatedResourcesStatus": [
                {"name": name, "resources": [{"resourceID": "1", "health": "Healthy"}]}]}]})
        };
        for (status, field) in [
            (json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "p-gpu"}]}), ""),
            (json!({"resourceClaimStatuses": [{"name": "nic"}]}), "resourceClaimStatuses[0].name"),
            (health("a.b/c"), ""),
            (health("claim:gpu/one"), ""),
            (health("claim:gpu"), "containerStatuses[0].allocatedResourcesStatus[0].name"),
            (
                json!({"extendedResourceClaimStatus": {"resourceClaimName": "x", "requestMappings": [
                {"containerName": "c", "resourceName": "a.b/d", "requestName": "r"}]}}),
                "extendedResourceClaimStatus.requestMappings[0].resourceName",
            ),
        ] {
            let mut errors = Errors::new();
            claims(&pod, &status, &FieldPath::root(""), &mut errors);
            super::health(&pod, &status, &FieldPath::root(""), &mut errors);
            let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields.concat(), field, "{status}");
        }
    }
}
