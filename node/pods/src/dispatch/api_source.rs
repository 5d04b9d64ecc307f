//! The source of the pods that the API binds to this node. Mirror pods arrive through it too, but get no worker.
//!
//! Upstream: `pkg/kubelet/config/apiserver.go`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::Event;
use node_core::pod_set::PodSet;
use node_core::spec;

use super::{Handle, Pods};
use crate::admission::Rejection;
use crate::pod::Desired;

const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(10);

impl Pods {
    /// Watches the pods that are bound to this node, until cancelled.
    pub async fn run(self: Arc<Self>) {
        let mut stream = self.deps.api.watch_pods();
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_PERIOD);
        housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut listed: Vec<Pod> = Vec::new();
        loop {
            let event = tokio::select! {
                biased;
                () = self.stop.cancelled() => None,
                _ = housekeeping.tick() => {
                    self.housekeeping().await;
                    continue;
                }
                event = stream.next() => event,
            };
            match event {
                Some(Event::Init) => listed.clear(),
                Some(Event::InitApply(pod)) => listed.push(pod),
                Some(Event::InitDone) => {
                    let _listing = self.listing.lock().await;
                    self.replace_all(std::mem::take(&mut listed)).await;
                    self.deps.allocations.complete();
                    self.synced.send_replace(true);
                }
                Some(Event::Apply(pod)) if spec::is_mirror(&pod) => {
                    let name = spec::full_name(&pod);
                    self.change_mirrors(|mirrors| drop(mirrors.insert(name, Arc::new(pod))));
                }
                Some(Event::Delete(pod)) if spec::is_mirror(&pod) => {
                    self.change_mirrors(|mirrors| drop(mirrors.remove(&spec::full_name(&pod))));
                }
                Some(Event::Apply(pod)) => self.take(pod).await,
                Some(Event::Delete(pod)) => self.deleted(pod),

                None => break,
            }
        }
    }

    /// Starts the deleted pods that a restore of the cluster has brought back, and removes leftover pod directories. Such a directory may
    /// have been created again by a mount that was still in progress when its pod ended.
    async fn housekeeping(&self) {
        let returned = std::mem::take(&mut *self.returned.lock());
        for pod in returned.into_values() {
            self.take(pod).await;
        }
        if self.is_synced() {
            self.clean_up_directories(&HashSet::new());
        }
    }

    /// Applies a full list of the API's pods. Already admitted pods are handled first, since they determine which other pods fit.
    async fn replace_all(&self, pods: Vec<Pod>) {
        let (mirrors, mut pods): (Vec<Pod>, Vec<Pod>) = pods.into_iter().partition(spec::is_mirror);
        let named = |pod: Pod| (spec::full_name(&pod), Arc::new(pod));
        self.change_mirrors(|all| *all = mirrors.into_iter().map(named).collect());
        let listed: HashSet<String> = pods.iter().map(|p| spec::uid(p).to_string()).collect();
        for (uid, handle) in self.handles.lock().iter() {
            let is_static = spec::is_static(&handle.desired.borrow().pod);
            if !is_static && !listed.contains(uid) {
                tracing::info!(uid, "pod was deleted from the API");
                self.gone(handle, None);
            }
        }
        self.returned.lock().clear();
        self.clean_up_unlisted(&listed).await;
        self.deps.terminations.retain(&listed);
        let order = |p: &Pod| (self.is_new(p), p.metadata.creation_timestamp.clone());
        pods.sort_by_cached_key(order);
        for pod in pods {
            self.take(pod).await;
        }
    }

    async fn take(&self, pod: Pod) {
        let uid = spec::uid(&pod).to_owned();
        let is_undeleted = |desired: &Desired| {
            desired.gone
                || (desired.pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_timestamp.is_none())
        };
        if let Some(handle) = self.handles.lock().get(&uid).filter(|h| is_undeleted(&h.desired.borrow())) {
            self.gone(handle, None);
            self.returned.lock().insert(uid, pod);
            return;
        }
        self.returned.lock().remove(&uid);
        if !self.is_new(&pod) {
            return self.apply(pod, None);
        }
        let _admission = self.admission.lock().await;
        let rejection = self.rejection(&pod).await;
        self.apply(pod, rejection);
    }

    fn apply(&self, pod: Pod, rejection: Option<Rejection>) {
        let (uid, pod) = (spec::uid(&pod).to_string(), Arc::new(pod));
        if spec::has_ended(&pod) {
            self.deps.terminations.remove(&uid);
        }
        let mut handles = self.handles.lock();
        if !handles.contains_key(&uid) {
            handles.insert(uid.clone(), self.start(Desired::new(pod.clone()), rejection));
        }
        let handle = &handles[&uid];
        handle.desired.send_if_modified(|desired| {
            let changes = !desired.confirmed || needs_sync(&desired.pod, &pod);
            (desired.pod, desired.confirmed) = (pod.clone(), true);
            changes
        });
        handle.wakers.object.send_replace(Some(pod));
    }

    fn deleted(&self, pod: Pod) {
        self.returned.lock().remove(spec::uid(&pod));
        if let Some(handle) = self.handles.lock().get(spec::uid(&pod)) {
            self.gone(handle, Some(pod));
        }
    }

    /// Tells a worker that its pod was deleted from the API. `last` is the pod's final state, if that is known.
    fn gone(&self, handle: &Handle, last: Option<Pod>) {
        let pod = handle.desired.borrow().pod.clone();
        // Its resources are free for the scheduler now.
        self.deps.allocations.remove(spec::uid(&pod));
        handle.wakers.object.send_replace(None);
        let pod = last.map_or(pod, Arc::new);
        handle.desired.send_modify(|desired| (desired.pod, desired.gone) = (pod, true));
    }
}

/// Returns whether the pod's worker must be told of this update. Status changes that the node itself wrote do not count.
fn needs_sync(old: &Pod, new: &Pod) -> bool {
    let foreign = |pod: &Pod| -> Vec<(String, String)> {
        let conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let gates = conditions.filter(|c| !crate::pod::status::is_own_condition(&c.type_));
        gates.map(|c| (c.type_.clone(), c.status.clone())).collect()
    };
    let claims = |pod: &Pod| {
        let status = pod.status.as_ref()?;
        let extended = status.extended_resource_claim_status.clone();
        Some((status.resource_claim_statuses.clone(), extended))
    };
    let (a, b) = (&old.metadata, &new.metadata);
    old.spec != new.spec
        || spec::has_ended(old) != spec::has_ended(new)
        || a.labels != b.labels
        || a.annotations != b.annotations
        || a.generation != b.generation
        || a.deletion_timestamp != b.deletion_timestamp
        || a.deletion_grace_period_seconds != b.deletion_grace_period_seconds
        || foreign(old) != foreign(new)
        || claims(old) != claims(new)
}
