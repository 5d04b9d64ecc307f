//! Extended resources that are backed by a DeviceClass. This module builds the ResourceClaim that represents a pod's requests for such
//! resources.
//!
//! Upstream: `pkg/scheduler/framework/plugins/dynamicresources/extendeddynamicresources.go`.

use std::collections::BTreeMap;

use api_client::devices::{FINALIZER, is_made_for, owner_reference};
use corev1_helpers::{is_sidecar, quantity};
use k8s_openapi::api::core::v1::{Container, ContainerExtendedResourceRequest, Pod};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// The maximum number of characters of a `generateName` prefix that the API server uses in a generated name. It truncates a longer prefix.
const PREFIX_LIMIT: usize = 58;

/// The mappings from each container's extended resources to the claim requests that serve them.
pub type Mappings = Vec<ContainerExtendedResourceRequest>;

/// Returns the name prefix of the ResourceClaims that the scheduler creates for the pod's extended resource requests.
pub fn name_prefix(pod: &Pod) -> String {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let mut prefix = format!("{name}-extended-resources-");
    prefix.truncate(PREFIX_LIMIT);
    prefix
}

pub fn is_claim_of(claim: &ResourceClaim, pod: &Pod) -> bool {
    let annotation = claim.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
    annotation.is_some_and(|value| value == "true") && is_made_for(claim, pod)
}

/// Builds the ResourceClaim for the pod's extended resources. `resources` has the name of each resource with its DeviceClass. The claim's
/// name is generated here rather than by the API server, because the devices are reserved under that name.
pub fn claim(pod: &Pod, resources: &[(&str, &str)]) -> (ResourceClaim, Mappings) {
    let (mut requests, mut mappings) = (Vec::new(), Vec::new());
    for (resource, class) in resources {
        let counts = requests_of(pod, resource, &mut mappings).into_iter();
        requests.extend(counts.map(|(name, count)| DeviceRequest {
            name,
            exactly: Some(ExactDeviceRequest {
                device_class_name: (*class).to_owned(),
                allocation_mode: Some("ExactCount".into()),
                count: Some(count),
                ..ExactDeviceRequest::default()
            }),
            first_available: None,
        }));
    }
    requests.sort_by(|a, b| a.name.cmp(&b.name));
    let claim = ResourceClaim {
        metadata: ObjectMeta {
            namespace: pod.metadata.namespace.clone(),
            name: Some(format!("{}{}", name_prefix(pod), &api_machinery::new_uid()[..5])),
            annotations: Some(BTreeMap::from([(ANNOTATION.to_owned(), "true".to_owned())])),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            owner_references: Some(vec![owner_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(ResourceClaimSpec {
            devices: Some(DeviceClaim { requests: Some(requests), ..DeviceClaim::default() }),
        }),
        status: None,
    };
    (claim, mappings)
}

/// A container that requests an extended resource.
struct Need<'a> {
    /// The container's index, counting init containers first and then regular containers.
    index: usize,
    container: &'a Container,
    /// Whether the container is an init container that ends before the next one starts.
    ends_early: bool,
    /// The name for this container's device request in the ResourceClaim. It is used only if the container gets a separate request.
    name: String,
    count: i64,
}

fn needs<'a>(pod: &'a Pod, resource: &str) -> Vec<Need<'a>> {
    let init = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let others = pod.spec.iter().flat_map(|spec| &spec.containers);
    let all = init.map(|c| (c, !is_sidecar(c))).chain(others.map(|c| (c, false)));
    let needs = all.enumerate().filter_map(|(index, (container, ends_early))| {
        let requests = container.resources.as_ref()?.requests.as_ref()?;
        let position = requests.keys().position(|name| name == resource)?;
        let count = quantity::value(requests.get(resource)?);
        let name = format!("container-{index}-request-{position}");
        (count > 0).then_some(Need { index, container, ends_early, name, count })
    });
    needs.collect()
}

/// Returns the name and device count of each device request that the pod needs for one extended resource. An init container reuses the
/// devices of the containers that start after it. If those devices are too few, one more request is added, which all init containers share.
fn requests_of(pod: &Pod, resource: &str, mappings: &mut Mappings) -> Vec<(String, i64)> {
    let (early, lasting): (Vec<_>, Vec<_>) = needs(pod, resource).into_iter().partition(|n| n.ends_early);
    let borrowed = |need: &Need<'_>| {
        let (mut names, mut missing) = (Vec::new(), need.count);
        for later in lasting.iter().filter(|later| later.index > need.index) {
            if missing > 0 {
                names.push(later.name.clone());
                missing -= later.count;
            }
        }
        (names, missing)
    };
    let lacking = early.iter().map(|need| (need.name.clone(), borrowed(need).1));
    let extra = lacking.filter(|(_, missing)| *missing > 0).min_by_key(|(_, missing)| -missing);
    let mut map = |need: &Need<'_>, request_name: String| {
        mappings.push(ContainerExtendedResourceRequest {
            container_name: need.container.name.clone(),
            resource_name: resource.to_owned(),
            request_name,
        });
    };
    lasting.iter().for_each(|need| map(need, need.name.clone()));
    for need in &early {
        let (names, missing) = borrowed(need);
        let shared = extra.iter().filter(|_| missing > 0).map(|(name, _)| name.clone());
        names.into_iter().chain(shared).for_each(|name| map(need, name));
    }
    let own = lasting.iter().map(|need| (need.name.clone(), need.count));
    own.chain(extra).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn init_containers_reuse_the_devices_of_containers_that_start_later() {
        let container =
            |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"cpu": "1", "x/gpu": count}}});
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = "Always".into();
        let init = [container("first", "2"), sidecar, container("second", "2"), container("third", "4")];
        let pod =
            json!({"spec": {"initContainers": init, "containers": [container("main", "1"), container("none", "0")]}});
        let mut mappings = Vec::new();
        let requests = requests_of(&serde_json::from_value(pod).unwrap(), "x/gpu", &mut mappings);
        let requests: Vec<_> = requests.iter().map(|(name, count)| format!("{name}={count}")).collect();
        assert_eq!(requests, ["container-1-request-1=1", "container-4-request-1=1", "container-3-request-1=3"]);
        let mappings = mappings.iter().map(|m| format!("{} {}", m.container_name, &m.request_name[10..11]));
        let expect = ["sidecar 1", "main 4", "first 1", "first 4", "second 4", "second 3", "third 4", "third 3"];
        assert_eq!(mappings.collect::<Vec<_>>(), expect);
    }
}
