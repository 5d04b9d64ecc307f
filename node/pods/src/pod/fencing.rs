//! A pod worker's part in self-fencing: when its pod must stop, and whether a volume spares it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff::Timestamp;
use node_core::spec;
use node_core::termination::{Disruption, Termination};
use tokio_util::task::AbortOnDropHandle;

use super::conditions::BY_KUBELET;
use super::worker::Worker;

/// The delay after a PersistentVolume could not be read.
const RETRY: Duration = Duration::from_secs(10);
const REASON: &str = "NodeUnreachable";

impl Worker {
    /// Returns when the pod must stop unless the node reaches a master first.
    pub(super) fn fenced_at(&self, pod: &Pod, now: Timestamp) -> Option<(Timestamp, &'static str, Termination)> {
        let at = now.checked_add(self.deps.self_fence.as_ref()?.time_left(pod)?).ok()?;
        if self.has_succeeded(pod) {
            return None;
        }
        let message = "Pod was ended by its node, which could not reach the control plane";
        let disruption = Some(Disruption { reason: BY_KUBELET.into(), message: message.into() });
        Some((at, REASON, Termination { disruption, ..Termination::new(REASON, message) }))
    }

    /// Returns whether the pod has done its work, as a Job's may while no agent runs. It must not fail then, and be run again.
    fn has_succeeded(&self, pod: &Pod) -> bool {
        let latest = |container: &Container| self.observed.latest(&container.name);
        pod.spec.as_ref().is_some_and(|spec| matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure")))
            && self.observed.running().next().is_none()
            && spec::containers(pod).iter().all(|container| latest(container).is_some_and(|last| last.succeeded()))
    }

    /// Once the pod's volumes are mounted, starts to find out whether one of them keeps it on this node. Until then it is fenced.
    pub(super) fn look_for_pinned_volume(&mut self, pod: &Pod) {
        let fence = self.deps.self_fence.clone().filter(|_| self.pinned_volume_search.is_none());
        let Some((fence, mounted)) = fence.zip(self.mounted()) else {
            return;
        };
        let (api, uid) = (Arc::clone(&self.deps.api), spec::uid(pod).to_owned());
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default();
        let search = async move {
            let mut unread: Vec<&String> = mounted.persistent_volumes.values().collect();
            while let Some(name) = unread.pop() {
                match api.get_persistent_volume(name).await {
                    Ok(volume) if self_fence::is_pinned_to(&volume, &node) => return fence.spare(&uid),
                    Ok(_) => {}
                    Err(_) => {
                        unread.insert(0, name);
                        tokio::time::sleep(RETRY).await;
                    }
                }
            }
        };
        self.pinned_volume_search = Some(AbortOnDropHandle::new(tokio::spawn(search)));
    }
}
