//! Handles the pods that an earlier run of the agent left on the node. They are restored from their checkpoints until the API server
//! responds, and are then cleaned up if the API server does not have them.
//!
//! Upstream: `HandlePodCleanups` in `pkg/kubelet/kubelet_pods.go`. The kubelet does not restore pods from checkpoints.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use k8s_cri::v1::PodSandboxState;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_core::pod_set::PodSet;
use node_core::{labels, spec};

use super::Pods;
use crate::pod::{Desired, checkpoint};

impl Pods {
    /// Starts a worker for each checkpointed, non-static pod that is still running, so that it can be evicted, fenced and shut down while
    /// no master is reachable. Returns the static pods that have a checkpoint.
    pub async fn restore(&self) -> Vec<Pod> {
        let volumes = &self.deps.volumes;
        let saved = volumes.known_pods().into_iter();
        let saved = saved.filter_map(|uid| checkpoint::read(&volumes.pod_dir(&uid)));
        let (static_pods, others): (Vec<Pod>, Vec<Pod>) = saved.partition(spec::is_static);
        let sandboxes = self.deps.runtime.list_sandboxes(&[]).await;
        let ready = sandboxes.iter().flatten();
        let ready = ready.filter(|s| s.state() == PodSandboxState::SandboxReady);
        let running: HashSet<&String> = ready.filter_map(|s| s.labels.get(labels::POD_UID)).collect();
        let mut handles = self.handles.lock();
        for pod in others {
            let uid = spec::uid(&pod).to_string();
            if running.contains(&uid) {
                let desired = Desired { confirmed: false, ..Desired::new(Arc::new(pod)) };
                handles.insert(uid, self.start(desired, None));
            }
        }
        static_pods
    }

    /// Terminates and removes the runtime's containers and sandboxes of a pod that has no worker. A cancelled creation may still have
    /// succeeded, and a removal may have failed. It does nothing until the API's pods are known, since every pod looks orphaned until then.
    pub(crate) async fn clean_up_orphan(&self, uid: &str) {
        if !self.is_synced() {
            return;
        }
        let selector = [(labels::POD_UID, uid)];
        let sandboxes = self.deps.runtime.list_sandboxes(&selector).await;
        let containers = self.deps.runtime.list_containers(&selector).await;
        let sandboxes = sandboxes.into_iter().flatten();
        let containers = containers.into_iter().flatten();
        let sandboxes = sandboxes.map(|s| (s.labels, s.annotations));
        let mut all = sandboxes.chain(containers.map(|c| (c.labels, c.annotations)));
        if let Some((_, pod)) = all.find_map(|(labels, annotations)| orphan(&labels, &annotations)) {
            self.clean_up(pod);
        }
    }

    /// Terminates and removes an orphaned pod, unless it has a worker.
    pub(crate) fn clean_up(&self, pod: Pod) {
        let uid = spec::uid(&pod).to_string();
        self.handles.lock().entry(uid).or_insert_with_key(|uid| {
            // The checkpoint also has its name and its claims.
            let saved = checkpoint::read(&self.deps.volumes.pod_dir(uid));
            let pod = saved.filter(|saved| !spec::is_static(saved)).unwrap_or(pod);
            let name = spec::format_pod(&pod);
            tracing::info!(uid, pod = name, "cleaning up an orphaned pod");
            let desired = Desired { gone: true, ..Desired::new(Arc::new(pod)) };
            self.start(desired, None)
        });
    }

    /// Cleans up the pods that exist in the container runtime or on disk but not in the API. `listed` holds the UIDs from a full list of
    /// the node's pods in the API.
    pub(super) async fn clean_up_unlisted(&self, listed: &HashSet<String>) {
        let mut found: BTreeMap<String, Pod> = BTreeMap::new();
        match self.deps.runtime.list_sandboxes(&[]).await {
            Ok(sandboxes) => found.extend(sandboxes.iter().filter_map(|s| orphan(&s.labels, &s.annotations))),
            Err(error) => tracing::warn!(%error, "failed to list sandboxes"),
        }

        for (uid, pod) in found {
            if !listed.contains(&uid) {
                self.clean_up(pod);
            }
        }
        self.clean_up_directories(listed);
    }

    /// Cleans up each pod that still has a directory on the node, but has no worker and whose UID is not in `listed`.
    pub(super) fn clean_up_directories(&self, listed: &HashSet<String>) {
        for uid in self.deps.volumes.known_pods() {
            if !listed.contains(&uid) {
                let mut pod = Pod::default();
                pod.metadata.uid = Some(uid);
                self.clean_up(pod);
            }
        }
    }
}

/// Reconstructs an orphaned pod from the labels (`own`) and the annotations that the container runtime has stored for it. Returns the pod's
/// UID and the pod, or `None` if the labels have no UID.
fn orphan(own: &HashMap<String, String>, annotations: &HashMap<String, String>) -> Option<(String, Pod)> {
    // Without one it would have the directory of all pods.
    let uid = own.get(labels::POD_UID).filter(|uid| !uid.is_empty())?;
    let uid = uid.clone();
    let grace = annotations.get(labels::POD_TERMINATION_GRACE).and_then(|s| s.parse().ok());
    let pod = Pod {
        metadata: ObjectMeta {
            name: own.get(labels::POD_NAME).cloned(),
            namespace: own.get(labels::POD_NAMESPACE).cloned(),
            uid: Some(uid.clone()),
            ..Default::default()
        },
        spec: Some(PodSpec { termination_grace_period_seconds: grace, ..Default::default() }),
        status: None,
    };
    Some((uid, pod))
}
