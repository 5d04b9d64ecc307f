//! The source of the pods that the node has stored for offline use. They run until a master has listed the current pods.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::Pod;
use node_core::pod_set::PodSet;
use node_core::spec;

use super::{Handle, Pods};
use crate::pod::{Desired, checkpoint};

impl Pods {
    /// Returns the API's pods that have not ended, which are the pods to store for offline use.
    pub fn bound(&self) -> Vec<Arc<Pod>> {
        let handles = self.handles.lock();
        let active = handles.values().filter(|handle| handle.is_active());
        let desired = active.map(|handle| handle.desired.borrow());
        let bound = desired.filter(|desired| !desired.gone && !spec::is_static(&desired.pod));
        bound.map(|desired| desired.pod.clone()).collect()
    }

    /// Returns whether the node knows its pods, from a master or from its stored copies.
    pub fn are_known(&self) -> bool {
        self.is_synced() || self.has_started_stored.load(Ordering::Relaxed)
    }

    pub fn has_worker(&self, uid: &str) -> bool {
        self.handles.lock().contains_key(uid)
    }

    /// Returns the pods that have not stopped. Each has the latest status that its pod worker has computed, even if that status has not
    /// been reported to a master yet.
    pub fn serving(&self) -> Vec<Arc<Pod>> {
        let handles = self.handles.lock();
        let active = handles.values().filter(|handle| handle.is_active() && !handle.desired.borrow().gone);
        active.map(Handle::with_local_status).collect()
    }

    /// Starts running the `pods` that the node has stored for offline use, so that their containers are probed and restarted. It does
    /// nothing if a master has already listed the node's pods. Pods whose sandbox was not running when the agent started, as after a
    /// reboot, start only if `start_stopped` is set.
    pub async fn start_stored(&self, pods: Vec<Pod>, start_stopped: bool) {
        let _listing = self.listing.lock().await;
        if self.is_synced() {
            return;
        }
        let mut handles = self.handles.lock();
        // Without `--offline-start`, a reboot loses the stored pods, so an empty list says nothing.
        self.has_started_stored.store(start_stopped || !pods.is_empty(), Ordering::Relaxed);
        // A pod that runs and is not stored may have been deleted. Only a master can tell, and have it stopped.
        let is_stored = |uid: &str| pods.iter().any(|pod| spec::uid(pod) == uid);
        let unstored = handles.iter().filter(|(uid, _)| !is_stored(uid));
        let unstored: Vec<Arc<Pod>> = unstored.map(|(_, handle)| handle.desired.borrow().pod.clone()).collect();
        for mut pod in pods {
            let uid = spec::uid(&pod).to_owned();
            let directory = self.deps.volumes.pod_dir(&uid);
            // The checkpoint also knows what has happened during the outage, but a power cut may have lost it.
            let saved = checkpoint::read(&directory).and_then(|saved| saved.status);
            pod.status = saved.or(pod.status);
            let pod = Arc::new(pod);
            if let Some(handle) = handles.get(&uid) {
                handle.desired.send_modify(|desired| (desired.pod, desired.confirmed) = (pod, true));
            } else if let Some(other) = unstored.iter().find(|other| share_a_claim(&pod, other)) {
                tracing::warn!(
                    pod = spec::format_pod(&pod),
                    other = spec::format_pod(other),
                    "a stored pod waits for a master, because a pod that may be deleted still uses its claim"
                );
            } else if start_stopped && directory.exists() {
                // A pod that has ended during the outage has no directory any more.
                tracing::info!(pod = spec::format_pod(&pod), "starting a stored pod without a master");
                handles.insert(uid, self.start(Desired::new(pod), None));
            }
        }
    }
}

fn share_a_claim(a: &Pod, b: &Pod) -> bool {
    spec::namespace(a) == spec::namespace(b) && claims(a).any(|own| claims(b).any(|other| other == own))
}

fn claims(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = spec::volumes(pod).iter();
    volumes.filter_map(|volume| spec::claim_name(pod, volume))
}
