//! The CPU manager's static policy, which decides which containers get exclusive CPUs, and which CPUs they get. It does no I/O.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager/policy_static.go`.

use std::collections::BTreeMap;

use corev1_helpers::quantity::milli;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_core::config::CpuManagerPolicyOptions;
use node_core::requirements::{QosClass, qos_class, request};
use node_core::spec;

use super::CpuSet;
use super::topology::Topology;

/// The exclusive CPUs of one pod, by container.
pub(super) type Assignment = BTreeMap<String, CpuSet>;
/// The exclusive CPUs of all pods, keyed by pod uid.
pub(super) type Assignments = BTreeMap<String, Assignment>;

/// The reason why the CPU manager cannot assign exclusive CPUs to a pod. The messages are the same as the kubelet's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdmitError {
    #[error(
        "Allocate failed due to not enough cpus available to satisfy request: requested={requested}, available={available}, which is unexpected"
    )]
    NotEnough { requested: usize, available: usize },
    #[error("SMT Alignment Error: requested {requested} cpus not multiple cpus per core = {per_core}")]
    PartialCore { requested: usize, per_core: usize },
    #[error(
        "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = {available}, requested CPUs = {requested}, CPUs per core = {per_core}"
    )]
    NotEnoughCores { requested: usize, available: usize, per_core: usize },
}

impl AdmitError {
    /// Returns the reason that is written to the status of the rejected pod.
    pub fn reason(&self) -> &'static str {
        match self {
            AdmitError::NotEnough { .. } => "UnexpectedAdmissionError",
            AdmitError::PartialCore { .. } | AdmitError::NotEnoughCores { .. } => "SMTAlignmentError",
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct StaticPolicy {
    pub(super) topology: Topology,
    /// The reserved CPUs, which are never assigned exclusively.
    pub(super) reserved: CpuSet,
    pub(super) options: CpuManagerPolicyOptions,
}

/// Returns the containers that get exclusive CPUs, each with its number of CPUs, in the order in which they start. A container gets them if
/// it requests whole CPUs, and its pod is Guaranteed and has no pod-level resources.
pub(super) fn wanted(pod: &Pod) -> Vec<(&Container, usize)> {
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let lists = of_pod.into_iter().flat_map(|r| [&r.requests, &r.limits]);
    if lists.flatten().any(|list| !list.is_empty()) || qos_class(pod) != QosClass::Guaranteed {
        return Vec::new();
    }
    let containers = spec::init_containers(pod).iter().chain(spec::containers(pod));
    let whole = containers.filter_map(|container| {
        let millis = usize::try_from(milli(&request(container, "cpu")?)).ok()?;
        (millis > 0 && millis.is_multiple_of(1000)).then_some((container, millis / 1000))
    });
    whole.collect()
}

pub(super) fn union<'a>(sets: impl IntoIterator<Item = &'a CpuSet>) -> CpuSet {
    sets.into_iter().flat_map(CpuSet::iter).collect()
}

impl StaticPolicy {
    /// Returns the CPUs that can be assigned exclusively to containers, which are all CPUs except the reserved ones.
    pub(super) fn allocatable(&self) -> CpuSet {
        &self.topology.cpus - &self.reserved
    }

    fn free(&self, assignments: &Assignments) -> CpuSet {
        &self.allocatable() - &union(assignments.values().flat_map(BTreeMap::values))
    }

    /// Returns the CPUs on which containers without exclusive CPUs run. The set is never empty, since the kernel would read that as all
    /// CPUs.
    pub(super) fn shared_pool(&self, assignments: &Assignments) -> CpuSet {
        let free = self.free(assignments);
        if self.options.strict_cpu_reservation && !free.is_empty() {
            return free;
        }
        &free | &self.reserved
    }

    /// Chooses the exclusive CPUs for a pod's containers. The pod keeps its current CPUs if they still match its requests.
    pub(super) fn assign(&self, pod: &Pod, assignments: &Assignments) -> Result<Assignment, AdmitError> {
        let wanted = wanted(pod);
        let had = assignments.get(spec::uid(pod)).cloned().unwrap_or_default();
        let has =
            |(container, count): &(&Container, usize)| had.get(&container.name).is_some_and(|c| c.len() == *count);
        if had.len() == wanted.len() && wanted.iter().all(has) {
            return Ok(had);
        }
        let mut free = &self.free(assignments) | &union(had.values());
        // Those of init containers that have ended by then. They go first, so the pod holds no more than the scheduler counts.
        let mut reusable = CpuSet::default();
        let mut assignment = Assignment::new();
        for (container, count) in wanted {
            let cpus = self.take(&reusable, &free, count)?;
            free = &free - &cpus;
            let is_init = spec::init_containers(pod).iter().any(|c| c.name == container.name);
            reusable = if is_init && !spec::is_sidecar(container) { &reusable | &cpus } else { &reusable - &cpus };
            assignment.insert(container.name.clone(), cpus);
        }
        Ok(assignment)
    }

    fn take(&self, reusable: &CpuSet, free: &CpuSet, requested: usize) -> Result<CpuSet, AdmitError> {
        let topology = &self.topology;
        let take = |free: &CpuSet| match requested.checked_sub(reusable.len()) {
            Some(more) => Some(reusable | &topology.take(free, more)?),
            None => topology.take(reusable, requested),
        };
        if !self.options.full_pcpus_only {
            return take(free).ok_or(AdmitError::NotEnough { requested, available: free.len() + reusable.len() });
        }
        let per_core = topology.cpus_per_core();
        if !requested.is_multiple_of(per_core) {
            return Err(AdmitError::PartialCore { requested, per_core });
        }
        let free = topology.whole_cores(free);
        let whole = take(&free).filter(|cpus| topology.whole_cores(cpus) == *cpus);
        whole.ok_or(AdmitError::NotEnoughCores { requested, available: free.len() + reusable.len(), per_core })
    }

    /// Removes a pod from the CPU `assignments` that were loaded from a checkpoint if its CPUs no longer exist, are reserved, or belong to
    /// another pod. Such a pod gets new CPUs when it is added again.
    pub(super) fn validate(&self, assignments: &mut Assignments) {
        let mut free = self.allocatable();
        assignments.retain(|_, assignment| {
            let cpus = union(assignment.values());
            let is_valid = cpus.is_subset(&free);
            if is_valid {
                free = &free - &cpus;
            }
            is_valid
        });
    }
}
