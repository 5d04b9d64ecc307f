//! Decides an in-place resize of a running pod (KEP-1287): which containers are updated in place, which are restarted, and what is
//! reported. This module does no I/O; its submodule `act` applies the decisions.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_manager.go`.

mod act;

use std::collections::BTreeMap;

use component_helpers::resource::{Field, Options, pod_total};
use corev1_helpers::TypedPod;
use k8s_openapi::api::core::v1::{
    Container as Spec, EmptyDirVolumeSource, Pod, PodCondition, PodStatus, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use node_core::error::aggregate;
use node_core::requirements::{Amounts, amounts, pod_resources};
use node_core::spec;
use node_resources::allocation::{POD_LEVEL, inherited_key, pod_level, replaced};
use serde::Serialize;

use super::actions::{Action, KillReason};
use super::decide::kill;
use crate::observed::{Container, Observed, Resize};

/// The pod condition that says that the spec's resources are not allocated to the pod yet.
pub(super) const PENDING: &str = "PodResizePending";
/// The type of the pod condition that says that a resize has not been applied to all of the pod's containers yet.
pub(super) const IN_PROGRESS: &str = "PodResizeInProgress";

/// Returns a container's effective requests and limits. Where the container has no limit, the pod-level limit applies.
fn effective(own: Option<&ResourceRequirements>, pod: Option<&ResourceRequirements>) -> Amounts {
    let [mut own, pod] = [own, pod].map(|r| r.map(amounts).unwrap_or_default());
    if own.limits.cpu == 0 {
        own.limits.cpu = pod.limits.cpu;
    }
    if own.limits.memory == 0 {
        own.limits.memory = pod.limits.memory;
    }
    own
}

/// Returns a container's desired and current resources, in that order, if the container needs a resize. That is the case if the two differ,
/// or if the runtime has not confirmed the last update of the container's resources.
fn difference(pod: &Pod, container: &Spec, observed: &Observed) -> Option<(Amounts, Amounts)> {
    let desired = effective(container.resources.as_ref(), Some(&pod_level(pod)));
    let actuated = &observed.resize.actuated;
    let inherited = actuated.get(&inherited_key(&container.name));
    // Nothing is known of a container that nobody has changed.
    let own = actuated.get(&container.name)?;
    let has = effective(Some(own), inherited.or(actuated.get(POD_LEVEL)));
    let is_unconfirmed = observed.resize.unconfirmed.contains(&container.name);
    (desired != has || is_unconfirmed).then_some((desired, has))
}

/// Returns whether the pod-level resources (KEP-5419) differ from those that were last applied to the pod's cgroup, or whether
/// the pod's volumes in memory need new sizes.
fn is_pod_outdated(pod: &Pod, observed: &Observed) -> bool {
    let has = observed.resize.actuated.get(POD_LEVEL);
    observed.resize.has_outdated_volumes || has.is_some_and(|has| amounts(has) != amounts(&pod_level(pod)))
}

/// Adds `Action::Resize` to `actions` if the pod's cgroup or its volumes in memory must be updated. It adds nothing while a
/// running container still needs its own resize. Call it before adding any action that starts a container.
pub(super) fn decide_pod(pod: &Pod, observed: &Observed, actions: &mut Vec<Action>) {
    if is_pod_outdated(pod, observed) && outdated(pod, observed).is_empty() {
        actions.push(Action::Resize);
    }
}

/// Sets the pod-level fields `allocatedResources` and `resources` in `status`. The former gets the pod's total requests, and the latter the
/// totals of the requests and limits that were last sent to the container runtime.
pub(super) fn report(pod: &Pod, observed: &Observed, status: &mut PodStatus) {
    let total = |pod: &Pod, field| {
        let total = pod_total(&TypedPod::new(pod), field, Options::default()).into_iter();
        let named = total.map(|(name, amount)| (name, Quantity(amount.to_string())));
        named.collect::<BTreeMap<_, _>>()
    };
    let some = |list: BTreeMap<_, _>| (!list.is_empty()).then_some(list);
    let actuated = replaced(pod, &observed.resize.actuated);
    let (cgroup, mut limits) = (pod_resources(&actuated), total(&actuated, Field::Limits));
    // One container without a limit leaves the pod without.
    limits.retain(|name, _| match name.as_str() {
        "cpu" => cgroup.cpu_limit > 0,
        "memory" => cgroup.memory_limit > 0,
        _ => true,
    });
    status.allocated_resources = some(total(pod, Field::Requests));
    let resources =
        ResourceRequirements { requests: some(total(&actuated, Field::Requests)), limits: some(limits), claims: None };
    status.resources = Some(resources).filter(|r| *r != ResourceRequirements::default());
}

/// Returns whether the container must be restarted for a resize from its current resources `has` to `desired`. That is the case if a
/// resource changes for which the container's `resizePolicy` is `RestartContainer`.
fn needs_restart(container: &Spec, (desired, has): (Amounts, Amounts)) -> bool {
    let changed = |resource: &str| {
        let of = |a: Amounts| match resource {
            "cpu" => (a.requests.cpu, a.limits.cpu),
            _ => (a.requests.memory, a.limits.memory),
        };
        of(desired) != of(has)
    };
    let mut policies = container.resize_policy.iter().flatten();
    policies.any(|p| p.restart_policy == "RestartContainer" && changed(&p.resource_name))
}

/// Adds the actions that bring a running container's resources to those allocated to it.
pub(super) fn decide(pod: &Pod, container: &Spec, running: &Container, observed: &Observed, actions: &mut Vec<Action>) {
    let Some(difference) = difference(pod, container, observed) else {
        return;
    };
    if needs_restart(container, difference) {
        let message = format!("Container {} resize requires restart", container.name);
        actions.push(kill(running, KillReason::Changed, message));
    } else if !actions.contains(&Action::Resize) {
        actions.push(Action::Resize);
    }
}

/// A running container that needs a resize, because its current resources differ from those allocated to it.
struct Outdated<'a> {
    container: &'a Spec,
    id: &'a str,
    desired: Amounts,
    has: Amounts,
}

impl Outdated<'_> {
    fn needs_restart(&self) -> bool {
        needs_restart(self.container, (self.desired, self.has))
    }
}

/// Returns the running containers whose resources differ from those allocated, with decreases before increases.
fn outdated<'a>(pod: &'a Pod, observed: &'a Observed) -> Vec<Outdated<'a>> {
    let one = |container: &'a Spec| {
        let (desired, has) = difference(pod, container, observed)?;
        let running = observed.running().find(|r| r.name == container.name)?;
        Some(Outdated { container, id: &running.id, desired, has })
    };
    let mut found: Vec<_> = spec::all_containers(pod).filter_map(one).collect();
    found.sort_by_key(|o| o.desired.limits.exceeds(o.has.limits));
    found
}

/// A change of a memory limit from `before` to `limit`, with the current usage if it is known. All values are in bytes, and a limit of 0
/// means unlimited.
struct MemoryLimit {
    limit: i64,
    before: i64,
    used: Option<i64>,
}

impl MemoryLimit {
    fn shrinks(&self) -> bool {
        self.limit > 0 && (self.before == 0 || self.limit < self.before)
    }
}

/// Why a resize was not applied, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error("unable to read memory usage for pod \"{pod}\"")]
    Stats { pod: String, source: tonic::Status },
    #[error("cannot decrease memory limits: {}", aggregate(.0))]
    Memory(Vec<MemoryError>),
    #[error("{}", .0.message())]
    Runtime(tonic::Status),
    #[error(transparent)]
    Volume(#[from] node_volumes::OperationError),
}

#[derive(Debug, thiserror::Error)]
enum MemoryError {
    #[error("attempting to set pod memory limit ({limit}) below current usage ({used})")]
    Pod { limit: i64, used: i64 },
    #[error("attempting to set container \"{name}\" memory limit ({limit}) below current usage ({used})")]
    Container { name: String, limit: i64, used: i64 },
    #[error("missing container \"{0}\" memory usage")]
    MissingUsage(String),
}

/// Rejects memory limits that would drop below the current usage.
fn check_memory(pod: &MemoryLimit, containers: &[(&str, MemoryLimit)]) -> Result<(), ResizeError> {
    let mut errors = Vec::new();
    let MemoryLimit { limit, used, .. } = *pod;
    if let Some(used) = used.filter(|used| pod.shrinks() && *used >= limit) {
        errors.push(MemoryError::Pod { limit, used });
    }
    for (name, one) in containers.iter().filter(|(_, one)| one.shrinks()) {
        let (name, limit) = ((*name).to_string(), one.limit);
        match one.used {
            None => errors.push(MemoryError::MissingUsage(name)),
            Some(used) if used >= limit => errors.push(MemoryError::Container { name, limit, used }),
            Some(_) => {}
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ResizeError::Memory(errors)) }
}

/// Returns the pod conditions that report a pending resize and a resize in progress. The list is empty if there is neither.
pub(super) fn conditions(resize: &Resize, generation: Option<i64>) -> Vec<PodCondition> {
    let condition = |type_: &str, reason: Option<&str>, message: Option<&str>, generation| {
        let owned = |text: Option<&str>| text.map(str::to_string);
        PodCondition {
            type_: type_.into(),
            status: "True".into(),
            reason: owned(reason),
            message: owned(message),
            observed_generation: generation,
            ..Default::default()
        }
    };
    let pending = resize.pending.as_ref().map(|w| condition(PENDING, Some(&w.reason), Some(&w.message), generation));
    let in_progress = resize.in_progress.map(|since| {
        let error = resize.error.as_deref();
        condition(IN_PROGRESS, error.map(|_| "Error"), error, Some(since))
    });
    pending.into_iter().chain(in_progress).collect()
}

/// The summary of a pod's resources that is included in the message of an Event about a resize.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    init_containers: Vec<ContainerResources<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    containers: Vec<ContainerResources<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    volumes: Vec<MemoryVolume<'a>>,
    generation: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct ContainerResources<'a> {
    name: &'a str,
    resources: ResourceRequirements,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemoryVolume<'a> {
    name: &'a str,
    empty_dir: &'a EmptyDirVolumeSource,
}

fn named(containers: &[Spec]) -> Vec<ContainerResources<'_>> {
    let mut found = Vec::new();
    for container in containers {
        found.push(ContainerResources {
            name: &container.name,
            resources: container.resources.clone().unwrap_or_default(),
        });
    }
    found
}

/// Formats the message of a resize Event: what happened, followed by the pod's resources as JSON.
fn event(what: &str, pod: &Pod, generation: i64, error: Option<&str>) -> String {
    let summary = Summary {
        init_containers: named(spec::init_containers(pod)),
        containers: named(spec::containers(pod)),
        volumes: spec::memory_volumes(pod).map(|(name, empty_dir)| MemoryVolume { name, empty_dir }).collect(),
        generation,
        error,
    };
    match serde_json::to_string(&summary) {
        Ok(text) => format!("{what}: {text}"),
        Err(_) => what.into(),
    }
}

#[cfg(test)]
mod tests;
