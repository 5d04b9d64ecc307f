//! Removes the dead containers and sandboxes of pods that have finished, with their logs.

use k8s_cri::v1::{ContainerState, PodSandboxState};
use k8s_openapi::api::core::v1::Pod;
use node_core::{labels, spec};

use super::Collector;
use crate::cri::Cri;
use crate::{cri, logs};

impl Collector {
    /// Removes the containers and sandboxes of finished pods, but only once the API has a pod's final status. Until then its containers are
    /// the only record of how they ended.
    pub(super) async fn remove_finished_pods(&self) -> cri::Result<()> {
        let (all, active) = (self.pods.list(), self.pods.active());
        let mut outcome = Ok(());
        for pod in all {
            let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
            let is_active = active.iter().any(|one| spec::uid(one) == spec::uid(&pod));
            if spec::is_pod_phase_terminal(phase) && !is_active {
                outcome = outcome.and(remove(&self.deps.cri, &pod).await);
            }
        }
        outcome
    }
}

async fn remove(cri: &Cri, pod: &Pod) -> cri::Result<()> {
    let uid = spec::uid(pod);
    let of_pod = [(labels::POD_UID, uid)];
    let containers = cri.list_containers(&of_pod).await?;
    let sandboxes = cri.list_sandboxes(&of_pod).await?;
    let mut states = containers.iter().map(|container| container.state());
    if states.any(|state| state == ContainerState::ContainerRunning)
        || (sandboxes.iter()).any(|sandbox| sandbox.state() == PodSandboxState::SandboxReady)
    {
        return Ok(());
    }
    // First, because the runtime needs free space to remove anything.
    let logs = logs::log_directory(spec::namespace(pod), spec::name(pod), uid);
    let _ = tokio::fs::remove_dir_all(logs).await;
    for container in &containers {
        crate::containerd::remove_container(cri, &container.id).await?;
    }
    for sandbox in &sandboxes {
        cri.remove_sandbox(&sandbox.id).await?;
        let pod = spec::format_pod(pod);
        tracing::info!(pod, "removed the containers of a finished pod");
    }
    Ok(())
}
