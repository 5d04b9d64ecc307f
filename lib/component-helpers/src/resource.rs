//! A pod's requests and limits as a whole: what the scheduler, quota, validation and the node must add up alike.
//!
//! The rules read a pod through [`PodView`], so that neither JSON nor typed pods are converted.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/resource`.

mod json;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use crate::Quantity;
pub use json::quantities;

/// Quantities by the name of their resource.
pub type ResourceList = BTreeMap<String, Quantity>;

/// One of the two lists of `ResourceRequirements`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Requests,
    Limits,
}

impl Field {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Limits => "limits",
        }
    }
}

/// When a container runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerType {
    Regular,
    Init,
    /// An init container that keeps running beside those after it (KEP-753).
    Sidecar,
}

impl ContainerType {
    /// Of an init container with this `restartPolicy`.
    pub fn of_init(restart_policy: Option<&str>) -> Self {
        match restart_policy {
            Some("Always") => Self::Sidecar,
            _ => Self::Init,
        }
    }
}

/// A container's requests or limits.
pub struct ContainerResources<'a> {
    pub name: &'a str,
    pub kind: ContainerType,
    pub list: ResourceList,
}

/// What the node reports of a container or a pod.
pub struct StatusResources {
    /// The requests or limits in `resources`.
    pub actuated: ResourceList,
    /// `allocatedResources`.
    pub allocated: ResourceList,
}

/// What the rules read of a pod.
pub trait PodView {
    /// The regular containers, then the init containers in their order.
    fn containers(&self, field: Field) -> impl Iterator<Item = ContainerResources<'_>>;
    /// From `spec.resources` (KEP-2837); none if that is not set.
    fn pod_level(&self, field: Field) -> Option<ResourceList>;
    /// `spec.overhead`.
    fn overhead(&self) -> ResourceList;
    /// The statuses of regular and init containers that have `resources`, by name.
    fn container_statuses(&self, field: Field) -> impl Iterator<Item = (&str, StatusResources)>;
    /// From `status.resources`; none if that is not set.
    fn pod_status(&self, field: Field) -> Option<StatusResources>;
    /// The reason of the first condition of this type.
    fn condition_reason(&self, kind: &str) -> Option<&str>;
    /// `status.qosClass`.
    fn qos_class(&self) -> Option<&str>;
}

/// What counts beside the pod's spec.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// While containers are resized, the larger of spec and status counts.
    pub use_status_resources: bool,
    /// The same for pod-level resources.
    pub use_pod_level_status: bool,
    pub exclude_overhead: bool,
    /// What a container counts with for each of these resources that it does not name.
    pub non_missing: &'a [(&'a str, Quantity)],
}

/// Whether the resource can be set for a pod as a whole.
pub fn is_pod_level(resource: &str) -> bool {
    matches!(resource, "cpu" | "memory") || resource.starts_with("hugepages-")
}

/// Adds `other` to `sum`, resource by resource.
pub fn add(sum: &mut ResourceList, other: &ResourceList) {
    for (resource, amount) in other {
        match sum.get_mut(resource) {
            Some(total) => *total = *total + *amount,
            None => drop(sum.insert(resource.clone(), *amount)),
        }
    }
}

/// Raises `max` to `other`, resource by resource.
pub fn raise(max: &mut ResourceList, other: &ResourceList) {
    for (resource, amount) in other {
        if max.get(resource).is_none_or(|current| current < amount) {
            max.insert(resource.clone(), *amount);
        }
    }
}

/// Upstream's `PodRequests`.
pub fn pod_requests(pod: &impl PodView, options: Options<'_>) -> ResourceList {
    pod_total(pod, Field::Requests, options)
}

/// Upstream's `PodLimits`.
pub fn pod_limits(pod: &impl PodView, options: Options<'_>) -> ResourceList {
    pod_total(pod, Field::Limits, options)
}

/// The pod's requests or limits: its pod-level resources, else those of its containers, and its overhead.
pub fn pod_total(pod: &impl PodView, field: Field, options: Options<'_>) -> ResourceList {
    let mut total = aggregate_containers(pod, field, options);
    if let Some(spec) = pod.pod_level(field) {
        let status = options.use_pod_level_status.then(|| pod.pod_status(field));
        let status = status.flatten();
        let effective =
            status.map(|status| effective(field, &spec, &status, is_resize_infeasible(pod)));
        for (resource, amount) in spec.into_iter().filter(|(name, _)| is_pod_level(name)) {
            let amount = match &effective {
                Some(effective) => effective.get(&resource).copied().unwrap_or(Quantity::ZERO),
                None => amount,
            };
            total.insert(resource, amount);
        }
    }
    if !options.exclude_overhead {
        let mut overhead = pod.overhead();
        if field == Field::Limits {
            // Where there is no limit, overhead does not make one.
            overhead
                .retain(|resource, _| total.get(resource).is_some_and(|limit| !limit.is_zero()));
        }
        add(&mut total, &overhead);
    }
    total
}

/// The most that the containers need at a time: all regular ones and sidecars, or an init container and the sidecars before it.
pub fn aggregate_containers(
    pod: &impl PodView,
    field: Field,
    options: Options<'_>,
) -> ResourceList {
    let statuses: HashMap<_, _> = if options.use_status_resources {
        pod.container_statuses(field).collect()
    } else {
        HashMap::new()
    };
    let infeasible = !statuses.is_empty() && is_resize_infeasible(pod);
    let [mut total, mut sidecars, mut init] = [const { ResourceList::new() }; 3];
    for ContainerResources {
        name,
        kind,
        mut list,
    } in pod.containers(field)
    {
        if let Some(status) = statuses.get(name).filter(|_| kind != ContainerType::Init) {
            list = effective(field, &list, status, infeasible);
        }
        for (resource, amount) in options.non_missing {
            if !list.contains_key(*resource) {
                list.insert((*resource).to_owned(), *amount);
            }
        }
        match kind {
            ContainerType::Regular if total.is_empty() => total = list,
            ContainerType::Regular => add(&mut total, &list),
            ContainerType::Sidecar => {
                add(&mut total, &list);
                add(&mut sidecars, &list);
            }
            ContainerType::Init => {
                // Of the resources that it does not name, the total has enough for the sidecars.
                for (resource, amount) in &mut list {
                    *amount = sidecars
                        .get(resource)
                        .map_or(*amount, |more| *amount + *more);
                }
                raise(&mut init, &list);
            }
        }
    }
    raise(&mut total, &init);
    total
}

/// Whether the node can never give the pod what its spec asks for.
fn is_resize_infeasible(pod: &impl PodView) -> bool {
    pod.condition_reason("PodResizePending") == Some("Infeasible")
}

/// During a resize, the larger of spec and status; a spec that is infeasible does not count.
fn effective(
    field: Field,
    spec: &ResourceList,
    status: &StatusResources,
    infeasible: bool,
) -> ResourceList {
    let mut list = if infeasible {
        ResourceList::new()
    } else {
        spec.clone()
    };
    raise(&mut list, &status.actuated);
    if field == Field::Requests {
        raise(&mut list, &status.allocated);
    }
    list
}
