//! The workers of static pods, and the mirror pods that they write their status to.
//!
//! Upstream: `allowStaticPodStart` in `pkg/kubelet/pod_workers.go`, `pkg/kubelet/pod/pod_manager.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use tokio::sync::watch;

use super::{Handle, Mirrors, Pods};
use crate::admission::Rejection;
use crate::pod::{Desired, checkpoint};

/// A static pod that has a worker.
#[derive(Debug, Clone)]
pub struct StaticPod {
    pub pod: Arc<Pod>,
    /// Whether the static pod's manifest file was removed or has changed.
    pub gone: bool,
    /// Whether the pod has stopped completely, so that no part of it still runs.
    pub stopped: bool,
}

impl Pods {
    pub fn static_pods(&self) -> Vec<StaticPod> {
        let handles = self.handles.lock();
        let one = |handle: &Handle| {
            let desired = handle.desired.borrow();
            spec::is_static(&desired.pod).then(|| StaticPod {
                pod: desired.pod.clone(),
                gone: desired.gone,
                stopped: !handle.is_active(),
            })
        };
        handles.values().filter_map(one).collect()
    }

    /// Returns a receiver that is notified when the worker of a static pod starts or ends.
    pub(crate) fn static_workers(&self) -> watch::Receiver<()> {
        self.static_workers.subscribe()
    }

    pub(crate) fn mirrors(&self) -> watch::Receiver<Mirrors> {
        self.mirrors.subscribe()
    }

    /// Stops the static pods that are not in `wanted`, and starts those that are. A pod starts only after an earlier static pod of the same
    /// name has ended. Returns the pods that admission rejects. They get no worker, and a later call may pass them again.
    pub(crate) async fn set_static(&self, wanted: &[Arc<Pod>]) -> Vec<(Arc<Pod>, Rejection)> {
        for handle in self.handles.lock().values() {
            handle.desired.send_if_modified(|desired| {
                if !spec::is_static(&desired.pod) || desired.gone {
                    return false;
                }
                let uid = spec::uid(&desired.pod);
                match wanted.iter().find(|pod| spec::uid(pod) == uid) {
                    Some(pod) if pod.metadata == desired.pod.metadata => return false,
                    // Its file has another name.
                    Some(pod) => desired.pod = pod.clone(),
                    None => desired.gone = true,
                }
                true
            });
        }
        let running = self.static_pods();
        let taken: Vec<String> = running.iter().map(|s| spec::full_name(&s.pod)).collect();
        let mut rejected = Vec::new();
        for pod in wanted {
            if !taken.contains(&spec::full_name(pod)) {
                let rejection = self.start_static(pod).await;
                rejected.extend(rejection.map(|why| (pod.clone(), why)));
            }
        }
        rejected
    }

    async fn start_static(&self, pod: &Pod) -> Option<Rejection> {
        let _admission = self.admission.lock().await;
        let uid = spec::uid(pod);
        let saved = checkpoint::read(&self.deps.volumes.pod_dir(uid));
        let pod = Pod { status: saved.and_then(|saved| saved.status), ..pod.clone() };
        if self.is_new(&pod) {
            let mut checked = pod.clone();
            let is_node_known = self.admitter.node.borrow().metadata.uid.is_some();
            if let Some(spec) = checked.spec.as_mut().filter(|_| !is_node_known) {
                // Only a master knows the node's labels.
                (spec.node_selector, spec.affinity) = (None, None);
            }
            if let Some(rejection) = self.rejection(&checked).await {
                return Some(rejection);
            }
        }
        let mut handles = self.handles.lock();
        // What is left of it may just be cleaned up as an orphan.
        if !handles.contains_key(uid) {
            handles.insert(uid.into(), self.start(Desired::new(Arc::new(pod)), None));
            link(&handles, &self.mirrors.borrow());
            self.static_workers.send_replace(());
        }
        None
    }

    pub(super) fn change_mirrors(&self, change: impl FnOnce(&mut Mirrors)) {
        let handles = self.handles.lock();
        self.mirrors.send_modify(change);
        link(&handles, &self.mirrors.borrow());
    }
}

/// Passes each static pod's current mirror pod to the worker of that static pod.
fn link(handles: &BTreeMap<String, Handle>, mirrors: &Mirrors) {
    for handle in handles.values() {
        let pod = handle.desired.borrow().pod.clone();
        if spec::is_static(&pod) {
            let mirror = mirrors.get(&spec::full_name(&pod));
            let mirror = mirror.filter(|mirror| spec::is_mirror_of(mirror, &pod));
            handle.wakers.object.send_replace(mirror.cloned());
        }
    }
}
