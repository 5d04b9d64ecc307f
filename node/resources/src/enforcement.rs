//! Checks the resource settings of the node, and starts the tasks that enforce them.

use std::sync::Arc;

use node_core::config::KubeletConfig;
use node_core::error::AgentError;
use node_core::tasks::Tasks;

use crate::cgroups::enforce::Dependencies;
use crate::cgroups::reserved::{Reservations, Reserve};
use crate::machine::Machine;
use crate::{cgroups, cpu_manager, cpu_reconcile};

/// Rejects reservations and CPU settings that the machine cannot meet.
pub fn check(kubelet: &KubeletConfig, is_master: bool, machine: &Machine) -> Result<(), AgentError> {
    let capacity = Reserve::capacity(machine);
    let reservations = Reservations::new(kubelet, capacity, is_master);
    let cpus = cpu_manager::check(kubelet, reservations.total().cpu_millis);
    cpus.map_err(|error| AgentError::Resources(error.into()))?;
    let amounts = reservations.check(capacity);
    amounts.map_err(|error| AgentError::Resources(error.into()))
}

/// Starts the tasks that reconcile the limits of cgroups and the CPUs of containers.
pub fn start(tasks: &Tasks, deps: &Arc<Dependencies>) {
    let state = (deps.clone(), tasks.clone());
    tasks.keep_running("cgroups-task", state, |(deps, tasks)| cgroups::enforce::run(deps, tasks));
    tasks.keep_running("cpu-manager-task", deps.clone(), cpu_reconcile::run);
}
