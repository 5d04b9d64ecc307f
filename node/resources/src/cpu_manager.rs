//! The CPU manager. With the static policy, containers of Guaranteed pods that request whole CPUs get CPUs of their own, and all other
//! containers share the remaining CPUs.
//!
//! A pod holds its CPUs from its admission until it has ended. This module must not know how pods are admitted or started.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager`.

pub mod checkpoint;
mod cpuset;
mod policy;
#[cfg(test)]
mod tests;
mod topology;

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use node_core::config::{AgentConfig, CpuManagerPolicy, KubeletConfig};
use node_core::requirements::QosClass;
use node_core::{requirements, spec};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) use cpuset::CpuSet;
pub(crate) use policy::AdmitError;
use policy::{Assignments, StaticPolicy};
use topology::Topology;
pub(crate) use topology::usable_cpus;

/// An error for CPU settings that do not suit the machine.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CpuSettingsError {
    #[error("--reserved-cpus names {named}, and the machine has the CPUs {usable}")]
    UnknownCpus { named: CpuSet, usable: CpuSet },
    #[error(
        "the static CPU manager needs a CPU that stays shared: set --reserved-cpus, or more than 0 cpu in --kube-reserved"
    )]
    NothingReserved,
}

/// Checks the CPU manager's settings: the reserved CPUs must be usable on this machine, and the static policy needs a CPU reservation above
/// zero.
pub fn check(config: &KubeletConfig, reserved_millis: u64) -> Result<(), CpuSettingsError> {
    let named: CpuSet = config.reserved_system_cpus.iter().copied().collect();
    let usable = usable_cpus();
    if !named.is_subset(&usable) {
        return Err(CpuSettingsError::UnknownCpus { named, usable });
    }
    if config.cpu_manager_policy == CpuManagerPolicy::Static && reserved_millis == 0 {
        return Err(CpuSettingsError::NothingReserved);
    }
    Ok(())
}

/// The CPUs on which a container runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerCpus {
    pub set: CpuSet,
    pub is_exclusive: bool,
}

/// A handle to the CPU manager. The default value has the policy `none`.
#[derive(Debug, Clone, Default)]
pub struct CpuManager(pub(crate) Option<Arc<Pinning>>);

#[derive(Debug)]
pub(crate) struct Pinning {
    policy: StaticPolicy,
    checkpoint: PathBuf,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    assignments: Assignments,
    is_saved: bool,
}

impl CpuManager {
    /// Opens the CPU manager with the configured policy. `reserved_millis` is the total reserved CPU, in millicores.
    pub fn open(config: &AgentConfig, reserved_millis: u64) -> CpuManager {
        let kubelet = &config.kubelet;
        if kubelet.cpu_manager_policy == CpuManagerPolicy::None {
            return CpuManager::default();
        }
        let topology = Topology::detect();
        let mut reserved: CpuSet = kubelet.reserved_system_cpus.iter().copied().collect();
        if reserved.is_empty() {
            let count = usize::try_from(reserved_millis.div_ceil(1000)).unwrap_or(usize::MAX);
            let taken = topology.take(&topology.cpus, count);
            reserved = taken.unwrap_or_else(|| topology.cpus.clone());
        }
        tracing::info!(cpus = %topology.cpus, %reserved, "starting the static CPU manager");
        let policy = StaticPolicy { topology, reserved, options: kubelet.cpu_manager_policy_options };
        CpuManager::new(policy, config.data_dir.join(checkpoint::FILE_NAME))
    }

    fn new(policy: StaticPolicy, checkpoint: PathBuf) -> CpuManager {
        let mut assignments = checkpoint::read(&checkpoint);
        policy.validate(&mut assignments);
        let state = State { assignments, is_saved: false };
        CpuManager(Some(Arc::new(Pinning { policy, checkpoint, state: Mutex::new(state), changed: Notify::new() })))
    }

    /// Checks that [`Self::add`] would find the exclusive CPUs that the pod needs.
    pub fn admit(&self, pod: &Pod) -> Result<(), AdmitError> {
        let Some(pinning) = &self.0 else {
            return Ok(());
        };
        let state = pinning.state.lock();
        pinning.policy.assign(pod, &state.assignments).map(drop)
    }

    /// Assigns exclusive CPUs to the pod. If the pod was already running before the policy or the machine changed, there may be no CPUs
    /// left for it, and it then uses the shared pool.
    pub fn add(&self, pod: &Pod) {
        self.change(|policy, assignments| {
            let assigned = policy.assign(pod, assignments).unwrap_or_else(|error| {
                tracing::warn!(%error, pod = spec::format_pod(pod), "the pod runs on the shared CPUs");
                Default::default()
            });
            if assigned.is_empty() {
                assignments.remove(spec::uid(pod));
            } else {
                assignments.insert(spec::uid(pod).to_owned(), assigned);
            }
        });
        // Its containers may already run, on other CPUs.
        self.0.iter().for_each(|p| p.changed.notify_one());
    }

    pub fn remove(&self, uid: &str) {
        self.retain(|other| other != uid);
    }

    /// Frees the CPUs of all pods for which `keep` is false.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.change(|_, assignments| assignments.retain(|uid, _| keep(uid)));
    }

    fn change(&self, change: impl FnOnce(&StaticPolicy, &mut Assignments)) {
        let Some(pinning) = &self.0 else {
            return;
        };
        {
            let mut state = pinning.state.lock();
            let before = state.assignments.clone();
            change(&pinning.policy, &mut state.assignments);
            if state.assignments == before {
                return;
            }
            state.is_saved = false;
        }
        // `reconcile` tries again, and reports.
        let _ = pinning.save_if_behind();
        pinning.changed.notify_one();
    }

    pub(crate) async fn changed(&self) {
        match &self.0 {
            Some(pinning) => pinning.changed.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Returns the CPUs on which a container runs, or `None` with the policy `none`.
    pub fn cpus(&self, uid: &str, container: &str) -> Option<ContainerCpus> {
        let pinning = self.0.as_ref()?;
        let assignments = &pinning.state.lock().assignments;
        let own = assignments.get(uid).and_then(|pod| pod.get(container));
        let shared_pool = || pinning.policy.shared_pool(assignments);
        Some(ContainerCpus { set: own.cloned().unwrap_or_else(shared_pool), is_exclusive: own.is_some() })
    }

    pub(crate) fn has_exclusive_cpus(&self, uid: &str) -> bool {
        let has = |pinning: &Arc<Pinning>| pinning.state.lock().assignments.contains_key(uid);
        self.0.as_ref().is_some_and(has)
    }

    /// Returns a container's exclusive CPUs for the pod-resources API; empty if it uses the shared pool.
    pub(crate) fn exclusive_cpus(&self, uid: &str, container: &str) -> Vec<i64> {
        let own = self.cpus(uid, container).filter(|cpus| cpus.is_exclusive);
        own.map(|cpus| ids(&cpus.set)).unwrap_or_default()
    }

    /// Returns the CPUs that can be exclusive, whether assigned or not, for the pod-resources API.
    pub(crate) fn allocatable_cpus(&self) -> Vec<i64> {
        let all = self.0.as_ref().map(|p| ids(&p.policy.allocatable()));
        all.unwrap_or_default()
    }

    /// Returns the reason if the CPU policy forbids resizing the pod from its allocated resources to the desired ones.
    pub(crate) fn forbids_resize(&self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let requests = |pod: &Pod| -> Vec<i64> {
            let resources = spec::all_containers(pod).map(|c| c.resources.clone().unwrap_or_default());
            resources.map(|r| requirements::amounts(&r).requests.cpu).collect()
        };
        let forbids = self.0.is_some()
            && requirements::qos_class(allocated) == QosClass::Guaranteed
            && requests(allocated) != requests(desired);
        let message = "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"";
        forbids.then(|| message.to_owned())
    }
}

impl Pinning {
    pub(crate) fn save_if_behind(&self) -> std::io::Result<()> {
        let mut state = self.state.lock();
        if !state.is_saved {
            let shared_pool = self.policy.shared_pool(&state.assignments);
            checkpoint::write(&self.checkpoint, shared_pool, state.assignments.clone())?;
            state.is_saved = true;
        }
        Ok(())
    }
}

fn ids(cpus: &CpuSet) -> Vec<i64> {
    cpus.iter().map(i64::from).collect()
}
