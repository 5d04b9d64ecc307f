//! The total requests and limits of a pod, which the scheduler, quota, validation and the node must all compute identically.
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

/// One of the two lists of `ResourceRequirements`: requests or limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Requests,
    Limits,
}

impl Field {
    /// Returns the field's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Limits => "limits",
        }
    }
}

/// The type of a container, which determines when it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerType {
    Regular,
    Init,
    /// An init container that keeps running beside those after it (KEP-753).
    Sidecar,
}

impl ContainerType {
    /// Returns the type of an init container with this `restartPolicy`.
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

/// The resources that the node reports in the status of a container or a pod.
pub struct StatusResources {
    /// The requests or limits in the status's `resources`, which the node has actually applied.
    pub actuated: ResourceList,
    /// The `allocatedResources` in the status of a container or pod: the requests that the node has reserved for it.
    pub allocated: ResourceList,
}

/// Read access to the parts of a pod that the resource calculations need.
pub trait PodView {
    /// Returns the requests or the limits of each container, as selected by `field`. The regular containers come first, and then the init
    /// containers in their order.
    fn containers(&self, field: Field) -> impl Iterator<Item = ContainerResources<'_>>;
    /// Returns the pod-level requests or limits from `spec.resources` (KEP-2837), or `None` if that is not set.
    fn pod_level(&self, field: Field) -> Option<ResourceList>;
    /// Returns the pod's `spec.overhead`.
    fn overhead(&self) -> ResourceList;
    /// Returns the name and the reported resources of each regular and init container whose status has `resources`. `field` selects
    /// requests or limits.
    fn container_statuses(&self, field: Field) -> impl Iterator<Item = (&str, StatusResources)>;
    /// Returns the pod-level resources from `status.resources`, or `None` if that is not set.
    fn pod_status(&self, field: Field) -> Option<StatusResources>;
    /// Returns the `reason` of the pod's first status condition of the type `kind`.
    fn condition_reason(&self, kind: &str) -> Option<&str>;
    /// Returns the pod's `status.qosClass`.
    fn qos_class(&self) -> Option<&str>;
}

/// The options for computing a pod's total requests or limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// Whether the resources of a container that is being resized are taken to be the larger of the amounts in its spec and in its status.
    pub use_status_resources: bool,
    /// Whether a pod-level resource that is being resized is counted as the larger of its values in the pod's spec and status.
    pub use_pod_level_status: bool,
    pub exclude_overhead: bool,
    /// Pairs of a resource name and the quantity that is assumed for a container that does not specify that resource.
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

/// Raises each resource in `max` to at least its amount in `other`.
pub fn raise(max: &mut ResourceList, other: &ResourceList) {
    for (resource, amount) in other {
        if max.get(resource).is_none_or(|current| current < amount) {
            max.insert(resource.clone(), *amount);
        }
    }
}

/// Returns the pod's total requests, like upstream's `PodRequests`.
pub fn pod_requests(pod: &impl PodView, options: Options<'_>) -> ResourceList {
    pod_total(pod, Field::Requests, options)
}

/// Returns the pod's total limits, like upstream's `PodLimits`.
pub fn pod_limits(pod: &impl PodView, options: Options<'_>) -> ResourceList {
    pod_total(pod, Field::Limits, options)
}

/// Returns the pod's total requests or limits: its pod-level resources, or else those of its containers, plus its overhead.
pub fn pod_total(pod: &impl PodView, field: Field, options: Options<'_>) -> ResourceList {
    let mut total = aggregate_containers(pod, field, options);
    if let Some(spec) = pod.pod_level(field) {
        let status = options.use_pod_level_status.then(|| pod.pod_status(field));
        let status = status.flatten();
        let effective = status.map(|status| effective(field, &spec, &status, is_resize_infeasible(pod)));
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
            overhead.retain(|resource, _| total.get(resource).is_some_and(|limit| !limit.is_zero()));
        }
        add(&mut total, &overhead);
    }
    total
}

/// Returns the peak requests or limits of a pod's containers. For each resource, that is the larger of two sums: all regular containers and
/// sidecars, or one init container and the sidecars that start before it.
pub fn aggregate_containers(pod: &impl PodView, field: Field, options: Options<'_>) -> ResourceList {
    let statuses: HashMap<_, _> =
        if options.use_status_resources { pod.container_statuses(field).collect() } else { HashMap::new() };
    let infeasible = !statuses.is_empty() && is_resize_infeasible(pod);
    let [mut total, mut sidecars, mut init] = [const { ResourceList::new() }; 3];
    for ContainerResources { name, kind, mut list } in pod.containers(field) {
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
                    *amount = sidecars.get(resource).map_or(*amount, |more| *amount + *more);
                }
                raise(&mut init, &list);
            }
        }
    }
    raise(&mut total, &init);
    total
}

/// Returns whether the pod has a pending in-place resize that its node has marked as `Infeasible`, because it can never grant it.
fn is_resize_infeasible(pod: &impl PodView) -> bool {
    pod.condition_reason("PodResizePending") == Some("Infeasible")
}

/// Returns the resources that count during a resize: the larger of spec and status, or only the status if the resize is infeasible.
fn effective(field: Field, spec: &ResourceList, status: &StatusResources, infeasible: bool) -> ResourceList {
    let mut list = if infeasible { ResourceList::new() } else { spec.clone() };
    raise(&mut list, &status.actuated);
    if field == Field::Requests {
        raise(&mut list, &status.allocated);
    }
    list
}
