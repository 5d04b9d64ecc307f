//! Implements `PodView` for the `Pod` type of `k8s_openapi`, so that the shared functions that compute a pod's requests, limits and QoS
//! class can read such a pod.

use std::collections::BTreeMap;

use component_helpers::resource::{
    ContainerResources, ContainerType, Field, Options, PodView, ResourceList, StatusResources, aggregate_containers,
};
use component_helpers::{Quantity, is_pod_phase_terminal};
use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

type ApiResourceList = BTreeMap<String, ApiQuantity>;

/// Whether an init container runs as long as the pod does.
pub fn is_sidecar(container: &Container) -> bool {
    ContainerType::of_init(container.restart_policy.as_deref()) == ContainerType::Sidecar
}

/// Returns the ports that occupy a port of the node for as long as the pod runs: those of its containers and sidecars with a `hostPort`.
pub fn host_ports(spec: &PodSpec) -> impl Iterator<Item = (i32, &ContainerPort)> {
    let sidecars = spec.init_containers.iter().flatten().filter(|container| is_sidecar(container));
    let ports = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    ports.filter_map(|port| Some((port.host_port.filter(|number| *number > 0)?, port)))
}

/// Whether the pod's status says that it has ended for good.
pub fn is_pod_terminal(pod: &Pod) -> bool {
    is_pod_phase_terminal(pod.status.as_ref().and_then(|s| s.phase.as_deref()))
}

/// A [`PodView`] of a `Pod`.
#[derive(Clone, Copy)]
pub struct TypedPod<'a> {
    pod: &'a Pod,
    default_requests: bool,
}

impl<'a> TypedPod<'a> {
    /// Creates a view of the pod as it is, without defaulting.
    pub fn new(pod: &'a Pod) -> Self {
        Self { pod, default_requests: false }
    }

    /// Creates a view of the pod in which a missing request defaults to its limit, as the API server would set it.
    pub fn defaulted(pod: &'a Pod) -> Self {
        Self { pod, default_requests: true }
    }

    /// Returns the requests to add by defaulting: the limit of each resource that has no request. The result is empty if `field` selects
    /// limits, or if this view of the pod does not default requests.
    fn limits_without_request(&self, resources: &ResourceRequirements, field: Field) -> ResourceList {
        if !self.default_requests || field == Field::Limits {
            return ResourceList::new();
        }
        let mut limits = list(resources, Field::Limits);
        limits.retain(|name, _| resources.requests.as_ref().is_none_or(|r| !r.contains_key(name)));
        limits
    }
}

fn parse(list: Option<&ApiResourceList>) -> ResourceList {
    let pairs = list.into_iter().flatten();
    let pairs = pairs.filter_map(|(name, text)| Some((name.clone(), Quantity::parse(&text.0).ok()?)));
    pairs.collect()
}

fn list(resources: &ResourceRequirements, field: Field) -> ResourceList {
    parse(match field {
        Field::Requests => resources.requests.as_ref(),
        Field::Limits => resources.limits.as_ref(),
    })
}

impl PodView for TypedPod<'_> {
    fn containers(&self, field: Field) -> impl Iterator<Item = ContainerResources<'_>> {
        let regular = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        let regular = regular.map(|c| (c, ContainerType::Regular));
        let init = self.pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        let init = init.map(|c| (c, ContainerType::of_init(c.restart_policy.as_deref())));
        regular.chain(init).map(move |(container, kind)| {
            let list = container.resources.as_ref().map(|resources| {
                let mut list = list(resources, field);
                list.extend(self.limits_without_request(resources, field));
                list
            });
            ContainerResources { name: &container.name, kind, list: list.unwrap_or_default() }
        })
    }

    fn pod_level(&self, field: Field) -> Option<ResourceList> {
        let resources = self.pod.spec.as_ref()?.resources.as_ref()?;
        let mut list = list(resources, field);
        for (name, limit) in self.limits_without_request(resources, field) {
            let containers = aggregate_containers(self, field, Options::default());
            let request = containers.get(&name).copied().unwrap_or(limit);
            list.insert(name, request);
        }
        Some(list)
    }

    fn overhead(&self) -> ResourceList {
        parse(self.pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()))
    }

    fn container_statuses(&self, field: Field) -> impl Iterator<Item = (&str, StatusResources)> {
        let lists = self.pod.status.iter();
        let lists = lists.flat_map(|s| [&s.container_statuses, &s.init_container_statuses]);
        lists.flatten().flatten().filter_map(move |status| {
            let resources = StatusResources {
                actuated: list(status.resources.as_ref()?, field),
                allocated: parse(status.allocated_resources.as_ref()),
            };
            Some((status.name.as_str(), resources))
        })
    }

    fn pod_status(&self, field: Field) -> Option<StatusResources> {
        let status = self.pod.status.as_ref()?;
        Some(StatusResources {
            actuated: list(status.resources.as_ref()?, field),
            allocated: parse(status.allocated_resources.as_ref()),
        })
    }

    fn condition_reason(&self, kind: &str) -> Option<&str> {
        let mut conditions = self.pod.status.as_ref()?.conditions.iter().flatten();
        conditions.find(|condition| condition.type_ == kind)?.reason.as_deref()
    }

    fn qos_class(&self) -> Option<&str> {
        self.pod.status.as_ref()?.qos_class.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use component_helpers::pod_qos;
    use component_helpers::resource::pod_total;
    use features::Features;
    use serde_json::json;

    use super::*;

    #[test]
    fn typed_pod_has_the_same_resource_totals_as_its_json() {
        let resources = |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "1Ki"}, "limits": {"cpu": "9"}});
        let status = |name: &str| {
            json!({"name": name, "image": "i", "imageID": "", "ready": true, "restartCount": 0,
            "resources": resources("3"), "allocatedResources": {"memory": "2Ki"}})
        };
        for (pod_level, reason) in
            [(json!(null), "Deferred"), (json!(null), "Infeasible"), (resources("8"), "Infeasible")]
        {
            let json = json!({
                "spec": {"resources": pod_level, "overhead": {"cpu": "1m"},
                    "containers": [{"name": "c", "resources": resources("4")}, {"name": "none"}],
                    "initContainers": [{"name": "s", "restartPolicy": "Always", "resources": resources("1")},
                        {"name": "i", "resources": resources("2")}]},
                "status": {"resources": resources("7"), "containerStatuses": [status("c")],
                    "initContainerStatuses": [status("s"), status("i")],
                    "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}]},
            });
            let pod: Pod = serde_json::from_value(json.clone()).expect("a pod");
            let typed = TypedPod::new(&pod);
            assert_eq!(pod_qos(&typed, Features::NEWEST), pod_qos(&json, Features::NEWEST));
            for (field, status) in [(Field::Requests, false), (Field::Requests, true), (Field::Limits, true)] {
                let options =
                    Options { use_status_resources: status, use_pod_level_status: status, ..Options::default() };
                assert_eq!(pod_total(&typed, field, options), pod_total(&json, field, options), "{json}");
            }
        }
    }
}
