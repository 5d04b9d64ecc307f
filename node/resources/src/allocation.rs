//! The resources that are allocated to each pod's containers on the node, kept across a restart of the agent (KEP-1287).
//!
//! A change in a pod's spec is allocated once it fits beside all other pods. Until then it waits here, and is retried whenever another pod
//! releases resources. This module must not know how resources are applied.
//!
//! Upstream: `pkg/kubelet/allocation`.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corev1_helpers::quantity;
use features::{Features, Gate};
use file_util::atomic_file;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use node_core::requirements::{Amount, QosClass, Swap, pod_requests, pod_resources};
use node_core::waiting::Waiting;
use node_core::{requirements, spec};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::cpu_manager::CpuManager;

/// The name of the file that stores the resources allocated to a pod. The file is next to the pod's volumes, and is removed with them.
const FILE_NAME: &str = "resources.json";

/// The key under which the pod-level resources (KEP-2837) are stored in a map that is otherwise keyed by container name.
pub const POD_LEVEL: &str = "/pod";

/// Resource requirements keyed by container name. The pod-level resources have the key [`POD_LEVEL`]. The `sizeLimit` of an
/// `emptyDir` in memory is the memory limit under the key `/volume/NAME`.
pub type Resources = BTreeMap<String, ResourceRequirements>;

/// Returns the key of a special entry in a pod's map of resources by container. The entry holds the pod-level resources from which
/// `container` has inherited its current limits. It exists only during a resize, while those resources differ from the pod-level resources
/// under the key [`POD_LEVEL`].
pub fn inherited_key(container: &str) -> String {
    format!("{container}{POD_LEVEL}")
}

fn volume_key(volume: &str) -> String {
    format!("/volume/{volume}")
}

/// The properties of the node that decide which resizes are feasible, and in which order.
#[derive(Debug, Clone, Copy)]
pub struct ResizeRules {
    pub features: Features,
    pub swap: Swap,
    pub cgroup_v2: bool,
}

impl ResizeRules {
    fn resizes_volumes(self) -> bool {
        self.features.enabled(Gate::InPlacePodVerticalScalingMemoryBackedVolumes)
    }

    /// Returns why the pod cannot be resized from `allocated` to `desired`, however much is free.
    fn forbids(self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let changes_volumes = size_limits(allocated) != size_limits(desired);
        if changes_volumes && !self.resizes_volumes() {
            Some("Memory-backed emptyDir volume resize is disabled".into())
        } else if changes_volumes && !self.cgroup_v2 {
            Some("Memory-backed emptyDir volume resize is not supported on cgroups v1".into())
        } else {
            self.swap.forbids_resize(allocated, desired)
        }
    }

    /// Returns whether a resize may change the size of a volume in memory, which the pod's memory limit bounds too.
    fn outdates_volumes(self, allocated: &Pod, desired: &Pod) -> bool {
        let sizes = |pod| (size_limits(pod), pod_resources(pod).memory_limit);
        self.resizes_volumes() && spec::memory_volumes(desired).next().is_some() && sizes(allocated) != sizes(desired)
    }
}

/// Returns the `sizeLimit` of each of the pod's volumes in memory, in bytes, or 0 if it has none.
fn size_limits(pod: &Pod) -> Vec<i64> {
    spec::memory_volumes(pod).map(|(_, source)| source.size_limit.as_ref().map_or(0, quantity::value)).collect()
}

/// The resources that are allocated to one pod's containers, and those that were last sent to the runtime.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Allocation {
    /// The resources that are allocated to the containers.
    pub allocated: Resources,
    /// The requests and limits of the pod's containers that were last sent to the container runtime.
    pub actuated: Resources,
    /// The generation of the pod spec whose resources have not all been applied yet, or `None` if no resize is in progress.
    #[serde(default)]
    pub resizing: Option<i64>,
    /// The containers whose last resource update the runtime has not confirmed. Their actual resources may differ from those in `actuated`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unconfirmed: BTreeSet<String>,
    /// Whether the pod's volumes in memory have yet to get the sizes that follow from `allocated`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_outdated_volumes: bool,
}

struct Entry {
    pod: Arc<Pod>,
    allocation: Allocation,
    pending: Option<Waiting>,
    /// The sequence number of the pod's pending resize request. The pod that has waited longest has the smallest number.
    since: u64,
    worker: Arc<Notify>,
}

#[derive(Default)]
struct State {
    pods: BTreeMap<String, Entry>,
    /// Whether all pods that are bound to the node have been seen. Only then are the free resources known.
    complete: bool,
    sequence: u64,
}

/// The resource allocations of all pods of the node.
pub struct Allocations {
    pods_dir: PathBuf,
    capacity: Amount,
    pub cpu_manager: CpuManager,
    rules: ResizeRules,
    state: Mutex<State>,
}

impl Allocations {
    /// Creates the record of the resources that are allocated to each pod, for a node that has `capacity` to allocate. The record is stored
    /// below `pods_dir`.
    pub fn new(pods_dir: PathBuf, capacity: Amount, cpu_manager: CpuManager) -> Allocations {
        Allocations {
            pods_dir,
            capacity,
            cpu_manager,
            rules: ResizeRules { features: Features::NEWEST, swap: Swap::default(), cgroup_v2: true },
            state: Mutex::default(),
        }
    }

    pub fn with_rules(self, rules: ResizeRules) -> Allocations {
        Allocations { rules, ..self }
    }

    /// Adds a pod to the node's resource allocations. The pod gets the resources that were allocated to it before the agent's restart or,
    /// if none are on record, those that it requests.
    pub fn add(&self, pod: &Arc<Pod>, worker: &Arc<Notify>) {
        let uid = spec::uid(pod);
        let directory = self.pods_dir.join(uid);
        let mut allocation = read(&directory).unwrap_or_else(|| {
            let new = Allocation {
                allocated: defined(pod),
                actuated: defined(pod),
                ..Allocation::default()
            };
            if let Err(error) = write(&directory, &new) {
                tracing::warn!(%error, path = %directory.display(), "failed to checkpoint the pod's allocated resources");
            }
            new
        });
        // The checkpoint had no pod-level resources before 0.3, and no volumes before 0.8.
        for resources in [&mut allocation.allocated, &mut allocation.actuated] {
            for (key, own) in defined(pod) {
                resources.entry(key).or_insert(own);
            }
        }
        self.cpu_manager.add(&with_resources(pod, &allocation.allocated));
        let entry = Entry { pod: pod.clone(), allocation, pending: None, since: 0, worker: worker.clone() };
        self.state.lock().pods.insert(uid.into(), entry);
    }

    /// Records that all of the node's pods have now been added to the allocations, so that the free resources are known. It then retries
    /// the resizes that were deferred.
    pub fn complete(&self) {
        let mut state = self.state.lock();
        state.complete = true;
        self.cpu_manager.retain(|uid| state.pods.contains_key(uid));
        self.retry(&mut state);
    }

    /// Returns the pod with its allocated resources in its spec.
    pub fn allocated(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        let state = self.state.lock();
        let entry = state.pods.get(spec::uid(pod));
        entry.map_or_else(|| pod.clone(), |e| with_resources(pod, &e.allocation.allocated))
    }

    /// Allocates the resources that the pod requests now, if they fit. Returns its allocation, and the reason if the request is still
    /// pending.
    pub fn allocate(&self, pod: &Arc<Pod>) -> (Allocation, Option<Waiting>) {
        let uid = spec::uid(pod);
        let mut state = self.state.lock();
        let Some(entry) = state.pods.get_mut(uid) else {
            let own = defined(pod);
            let allocation = Allocation { allocated: own.clone(), actuated: own, ..Allocation::default() };
            return (allocation, None);
        };
        entry.pod = pod.clone();
        let had = requests(entry);
        self.decide(&mut state, uid);
        let now = state.pods.get(uid).map(requests).unwrap_or_default();
        if had.exceeds(now) {
            self.retry(&mut state);
        }
        let entry = &state.pods[uid];
        (entry.allocation.clone(), entry.pending.clone())
    }

    /// Applies `change` to the allocation record of the pod `uid`, and writes its checkpoint if the record has changed. It is used to
    /// record that the resources of one container, or of all, were sent to the runtime.
    pub fn update(&self, uid: &str, change: impl FnOnce(&mut Allocation)) {
        let mut state = self.state.lock();
        let Some(entry) = state.pods.get_mut(uid) else {
            return;
        };
        let before = entry.allocation.clone();
        change(&mut entry.allocation);
        if entry.allocation != before
            && let Err(error) = write(&self.pods_dir.join(uid), &entry.allocation)
        {
            tracing::warn!(%error, uid, "failed to checkpoint the pod's allocated resources");
        }
    }

    /// Returns the total CPU request of the Burstable pods, in millicores.
    pub(crate) fn burstable_cpu_millis(&self) -> i64 {
        let state = self.state.lock();
        let burstable = |e: &&Entry| requirements::qos_class(&e.pod) == QosClass::Burstable;
        let burstable_requests = state.pods.values().filter(burstable).map(requests);
        burstable_requests.fold(0i64, |sum, one| sum.saturating_add(one.cpu))
    }

    /// Returns all pods that have an allocation, each with its allocated resources.
    pub fn pods(&self) -> Vec<Arc<Pod>> {
        let state = self.state.lock();
        let promised = |e: &Entry| with_resources(&e.pod, &e.allocation.allocated);
        state.pods.values().map(promised).collect()
    }

    /// Releases the allocation of a pod that has ended, so that other pods may get it.
    pub fn remove(&self, uid: &str) {
        let mut state = self.state.lock();
        self.cpu_manager.remove(uid);
        if state.pods.remove(uid).is_some() {
            self.retry(&mut state);
        }
    }

    /// Retries the pending resizes of all pods. Resizes that do not increase any request come first. The rest of the order is by pod
    /// priority, preemption policy, QoS class and waiting time.
    fn retry(&self, state: &mut State) {
        let scheduler_preempts = self.rules.features.enabled(Gate::InPlacePodVerticalScalingSchedulerPreemption);
        let waiting = state.pods.iter().filter(|(_, e)| e.pending.is_some());
        let mut order: Vec<_> = waiting
            .map(|(uid, e)| {
                let more = pod_requests(&e.pod).exceeds(requests(e));
                let priority = e.pod.spec.as_ref().and_then(|s| s.priority).unwrap_or(0);
                let guaranteed = requirements::qos_class(&e.pod) == QosClass::Guaranteed;
                // What a pod has freed by preemption must not go to one that may not preempt.
                let policy = e.pod.spec.as_ref().and_then(|s| s.preemption_policy.as_deref());
                let yields = scheduler_preempts && policy == Some("Never");
                ((more, Reverse(priority), yields, !guaranteed, e.since), uid.clone())
            })
            .collect();
        order.sort();
        for (_, uid) in order {
            let before = state.pods[&uid].pending.clone();
            self.decide(state, &uid);
            let entry = &state.pods[&uid];
            if entry.pending != before {
                entry.worker.notify_one();
            }
        }
    }

    /// Decides whether the in-place resize of the pod `uid` can be granted, by comparing the resources in its spec with the node's free
    /// resources. If so, it allocates the new resources. Otherwise it records the resize as deferred or infeasible.
    fn decide(&self, state: &mut State, uid: &str) {
        let Some(entry) = state.pods.get_mut(uid) else {
            return;
        };
        let desired = defined(&entry.pod);
        if same(&desired, &entry.allocation.allocated) || entry.pod.metadata.deletion_timestamp.is_some() {
            entry.pending = None;
            return;
        }
        let complete = state.complete;
        let others = state.pods.iter().filter(|(other, _)| *other != uid);
        let used = others.fold(Amount::default(), |sum, (_, e)| {
            let one = requests(e);
            Amount { cpu: sum.cpu.saturating_add(one.cpu), memory: sum.memory.saturating_add(one.memory) }
        });
        state.sequence += 1;
        let sequence = state.sequence;
        let Some(entry) = state.pods.get_mut(uid) else {
            return;
        };
        let allocated = with_resources(&entry.pod, &entry.allocation.allocated);
        let forbidden = self.rules.forbids(&allocated, &entry.pod);
        let forbidden = forbidden.or_else(|| self.cpu_manager.forbids_resize(&allocated, &entry.pod));
        let fits = if let Some(why) = forbidden {
            Err(waiting("Infeasible", why))
        } else if complete {
            fits(self.capacity, used, requests(entry), pod_requests(&entry.pod))
        } else {
            Err(waiting("Deferred", "The node has not synced its pods yet".into()))
        };
        let next = Allocation {
            allocated: desired,
            resizing: entry.pod.metadata.generation.or(Some(0)),
            has_outdated_volumes: entry.allocation.has_outdated_volumes
                || self.rules.outdates_volumes(&allocated, &entry.pod),
            ..entry.allocation.clone()
        };
        let saved = fits.and_then(|()| {
            write(&self.pods_dir.join(uid), &next)
                .map_err(|e| waiting("Deferred", format!("failed to checkpoint the pod's allocated resources: {e}")))
        });
        match saved {
            Ok(()) => {
                entry.allocation = next;
                entry.pending = None;
            }
            Err(why) => {
                if entry.pending.is_none() {
                    entry.since = sequence;
                }
                entry.pending = Some(why);
            }
        }
    }
}

fn waiting(reason: &str, message: String) -> Waiting {
    Waiting { reason: reason.into(), message }
}

/// Checks whether a pod may be resized from the resources that it `had` to the `desired` ones, on a node with this `capacity` of which
/// other pods use `used`. A decrease always fits. It does no I/O.
fn fits(capacity: Amount, used: Amount, had: Amount, desired: Amount) -> Result<(), Waiting> {
    let rows = [
        ("cpu", capacity.cpu, used.cpu, had.cpu, desired.cpu),
        ("memory", capacity.memory, used.memory, had.memory, desired.memory),
    ];
    let mut more = rows.iter().filter(|(_, _, _, had, desired)| desired > had);
    match more.find(|r| r.2.saturating_add(r.4) > r.1) {
        Some((name, capacity, used, _, desired)) => Err(waiting(
            "Deferred",
            format!(
                "Node didn't have enough resource: {name}, requested: {desired}, used: {used}, capacity: {capacity}"
            ),
        )),
        None => Ok(()),
    }
}

fn requests(entry: &Entry) -> Amount {
    pod_requests(&with_resources(&entry.pod, &entry.allocation.allocated))
}

/// Returns the resource requests and limits in the pod's spec, for each container, for each volume in memory, and at the pod level.
fn defined(pod: &Pod) -> Resources {
    let one = |c: &k8s_openapi::api::core::v1::Container| (c.name.clone(), c.resources.clone().unwrap_or_default());
    let own = (POD_LEVEL.to_string(), pod_level(pod));
    let volumes = spec::memory_volumes(pod).map(|(name, source)| {
        let limits = source.size_limit.clone().map(|size| [("memory".to_owned(), size)].into());
        (volume_key(name), ResourceRequirements { limits, ..Default::default() })
    });
    spec::all_containers(pod).map(one).chain(volumes).chain([own]).collect()
}

/// The pod-level resources of the spec; empty if there are none.
pub fn pod_level(pod: &Pod) -> ResourceRequirements {
    let own = pod.spec.as_ref().and_then(|s| s.resources.clone());
    own.unwrap_or_default()
}

fn same(a: &Resources, b: &Resources) -> bool {
    a.len() == b.len()
        && a.iter().all(|(name, one)| {
            let other = b.get(name);
            other.is_some_and(|other| requirements::amounts(one) == requirements::amounts(other))
        })
}

/// Returns the pod with these resources in place of those in its spec.
pub fn with_resources(pod: &Arc<Pod>, resources: &Resources) -> Arc<Pod> {
    match replaced(pod, resources) {
        Cow::Borrowed(_) => pod.clone(),
        Cow::Owned(pod) => Arc::new(pod),
    }
}

/// Returns the pod with its resource requirements replaced by `resources`. It is like [`with_resources`], but for a pod that is not in an
/// `Arc`.
pub fn replaced<'a>(pod: &'a Pod, resources: &Resources) -> Cow<'a, Pod> {
    if same(&defined(pod), resources) {
        return Cow::Borrowed(pod);
    }
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec {
        if let Some(own) = resources.get(POD_LEVEL) {
            spec.resources = Some(own.clone()).filter(|r| *r != ResourceRequirements::default());
        }
        let init = spec.init_containers.iter_mut().flatten();
        for container in init.chain(&mut spec.containers) {
            if let Some(own) = resources.get(&container.name) {
                container.resources = Some(own.clone());
            }
        }
        for volume in spec.volumes.iter_mut().flatten() {
            if let (Some(source), Some(own)) = (&mut volume.empty_dir, resources.get(&volume_key(&volume.name))) {
                source.size_limit = own.limits.as_ref().and_then(|limits| limits.get("memory")).cloned();
            }
        }
    }
    Cow::Owned(pod)
}

fn read(directory: &Path) -> Option<Allocation> {
    let text = std::fs::read(directory.join(FILE_NAME)).ok()?;
    serde_json::from_slice(&text)
        .inspect_err(
            |error| tracing::warn!(%error, path = %directory.display(), "failed to read the pod's allocated resources"),
        )
        .ok()
}

fn write(directory: &Path, allocation: &Allocation) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let (path, text) = (directory.join(FILE_NAME), serde_json::to_vec(allocation)?);
    Ok(atomic_file::write(&path, text, 0o644)?)
}

#[cfg(test)]
#[path = "allocation_tests.rs"]
mod tests;
