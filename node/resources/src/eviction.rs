//! Evicts pods before the node runs out of memory, disk space, inodes or process IDs, and when they exceed their own storage limits
//! (docs/resources.md#eviction).
//!
//! Each of the three node conditions has a loop of its own (`manager`), so that a slow count of files never delays the response to a memory
//! leak. The modules `rules`, `trend`, `growth`, `cleanups` and `rank`, and the check in `limits`, make the decisions and do no I/O. The
//! modules `observe`, `measure` and `notifier` read from the kernel.
//!
//! Upstream: `pkg/kubelet/eviction`.

mod cleanups;
mod evict;
mod growth;
mod limits;
mod manager;
mod measure;
pub mod metrics;
mod notifier;
mod observe;
mod rank;
mod rules;
#[cfg(test)]
mod tests;
mod trend;

use std::collections::BTreeSet;
use std::sync::Arc;

use node_core::config::AgentConfig;
use node_core::events::Recorder;
use node_core::pod_set::PodSet;
use node_core::tasks::Tasks;
use node_runtime::cri::Cri;
use node_runtime::gc::Collector;
use node_volumes::{LocalVolumes, Volumes};
use tokio::sync::watch;

use crate::cgroups::Cgroups;

/// The parts of the agent that eviction depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub cri: Cri,
    pub recorder: Recorder,
    pub volumes: Arc<Volumes>,
    pub local_volumes: LocalVolumes,
    pub cgroups: Cgroups,
}

/// A node pressure condition, for which the status False means healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

/// The channel that publishes which pressure conditions, such as `MemoryPressure`, the node currently has.
pub type Conditions = watch::Sender<BTreeSet<Pressure>>;

/// Starts the tasks that evict pods and keep `conditions` up to date.
pub fn start(
    tasks: &Tasks,
    deps: Arc<Dependencies>,
    pods: Arc<dyn PodSet>,
    collector: Collector,
    conditions: Conditions,
) {
    let evictor = evict::Evictor::new(deps, pods);
    let disk_fills = Arc::default();
    if evictor.deps.config.kubelet.local_storage_capacity_isolation {
        let state = (evictor.clone(), Arc::clone(&disk_fills));
        tasks.keep_running("storage-limits", state, |(evictor, disk_fills)| limits::enforce(evictor, disk_fills));
    }
    let manager = manager::Manager { evictor, collector, conditions, disk_fills };
    for (name, pressure) in
        [("eviction-memory", Pressure::Memory), ("eviction-disk", Pressure::Disk), ("eviction-pid", Pressure::Pid)]
    {
        tasks.keep_running(name, manager.clone(), move |manager| manager.run(pressure));
    }
}
