//! Pins running containers to their assigned CPUs. It does so when the shared CPU pool changes, and when another program has changed a
//! container's CPUs.
//!
//! Upstream: `pkg/kubelet/cm/cpumanager/cpu_manager.go`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_cri::v1 as cri;
use node_core::{labels, spec};
use node_runtime::cri::describe;

use crate::cgroups::enforce::Dependencies;
use crate::cpu_manager::{CpuSet, checkpoint, usable_cpus};

const FIX: &str = "check that the kernel has the cpuset controller, and that the data directory is writable";
/// The minimum reconcile period of the CPU manager. The kubelet accepts any period, but a shorter one would keep a CPU busy.
const MIN_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum ReconcileError {
    #[error("cannot set the CPUs of containers: {}", describe(.0))]
    Runtime(Box<tonic::Status>),
    #[error("cannot write the CPU manager's checkpoint: {0}")]
    Checkpoint(#[from] std::io::Error),
}

/// Keeps running containers on their assigned CPUs. With the policy `none` it only unpins the containers that an earlier static policy has
/// pinned. Never returns.
pub async fn run(deps: Arc<Dependencies>) {
    let (config, manager) = (&deps.config, &deps.allocations.cpu_manager);
    let path = config.data_dir.join(checkpoint::FILE_NAME);
    let period = config.kubelet.cpu_manager_reconcile_period.max(MIN_PERIOD);
    // What the runtime was last told, by container id.
    let mut sent = HashMap::new();
    while manager.0.is_some() || path.exists() {
        let check = config.health.check("cpu-manager", FIX);
        let outcome = reconcile(&deps, &mut sent).await;
        let is_complete = matches!(outcome, Ok(true));
        let mut outcome = outcome.map(drop);
        match &manager.0 {
            Some(pinning) => outcome = outcome.and(pinning.save_if_behind().map_err(Into::into)),
            None if is_complete => {
                outcome = std::fs::remove_file(&path).map_err(Into::into);
            }
            None => {}
        }
        check.record(&outcome);
        let _ = tokio::time::timeout(period, manager.changed()).await;
    }
    std::future::pending().await
}

/// Makes one pass over the running containers, and sets each one's cpuset to the CPUs that the CPU manager has assigned to it. Returns
/// whether every container now has the right CPUs. The result is also false while a container's pod is unknown.
async fn reconcile(deps: &Dependencies, sent: &mut HashMap<String, CpuSet>) -> Result<bool, ReconcileError> {
    let manager = &deps.allocations.cpu_manager;
    // A runtime that does not respond has a check of its own.
    let Some(running) = list_running(deps).await else {
        return Ok(false);
    };
    sent.retain(|id, _| running.iter().any(|container| container.id == *id));
    let pods = deps.allocations.pods();
    let (mut failures, mut is_complete) = (Vec::new(), true);
    for container in running {
        let label = |name: &str| container.labels.get(name).map_or("", String::as_str);
        let uid = label(labels::POD_UID);
        let Some(pod) = pods.iter().find(|pod| spec::uid(pod) == uid) else {
            is_complete = false;
            continue;
        };
        let wanted = manager.cpus(uid, label(labels::CONTAINER_NAME));
        let wanted = wanted.map_or_else(usable_cpus, |cpus| cpus.set);
        let in_kernel = deps.cgroups.container_cpus(pod, &container.id);
        let found = in_kernel.and_then(|text| text.parse::<CpuSet>().ok());
        if found.as_ref().or(sent.get(&container.id)) == Some(&wanted) {
            continue;
        }
        // The runtime leaves alone what is zero.
        let resources = cri::LinuxContainerResources { cpuset_cpus: wanted.to_string(), ..Default::default() };
        match deps.cri.update_container(&container.id, resources).await {
            Ok(()) => drop(sent.insert(container.id, wanted)),
            Err(status) => failures.push((container.id, status)),
        }
    }
    if failures.is_empty() {
        return Ok(is_complete);
    }
    // A container that has ended meanwhile is no failure.
    let running = list_running(deps).await.unwrap_or_default();
    failures.retain(|(id, _)| running.iter().any(|container| container.id == *id));
    match failures.pop() {
        Some((_, status)) => Err(ReconcileError::Runtime(Box::new(status))),
        None => Ok(is_complete),
    }
}

async fn list_running(deps: &Dependencies) -> Option<Vec<cri::Container>> {
    let mut containers = deps.cri.list_containers(&[]).await.ok()?;
    containers.retain(|container| container.state() == cri::ContainerState::ContainerRunning);
    Some(containers)
}
