//! A fake API server for the simulation. It holds the node's pods, and can delay watch events and simulate outages.

use dyn_async::dyn_async;
use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, PodCondition, PodStatus};
use kube::runtime::watcher::Event;
use node_core::spec;
use serde_json::Value;
use tonic::Status;

use super::world::{State, World};
use crate::interfaces::Api;

impl State {
    fn send(&self, event: Event<Pod>) {
        if let Some(events) = self.pod_events.as_ref().filter(|_| !self.faults.no_masters) {
            let _ = events.unbounded_send(event);
        }
    }

    pub(super) fn relist(&self) {
        self.send(Event::Init);
        for subject in self.pods.values().filter(|s| !s.is_gone) {
            self.send(Event::InitApply(subject.pod.clone()));
        }
        self.send(Event::InitDone);
    }

    pub(super) fn update(&mut self, uid: &str, change: impl FnOnce(&mut Pod)) {
        let subject = self.subject(uid);
        if !subject.is_gone {
            change(&mut subject.pod);
            let version = subject.pod.metadata.resource_version.get_or_insert_default();
            *version = (version.parse::<u64>().unwrap_or(0) + 1).to_string();
            self.send(Event::Apply(self.pods[uid].pod.clone()));
        }
    }

    pub(super) fn remove(&mut self, uid: &str) {
        if !std::mem::replace(&mut self.subject(uid).is_gone, true) {
            self.log(format_args!("{uid} is gone"));
            self.send(Event::Delete(self.pods[uid].pod.clone()));
        }
    }
}

/// Applies a strategic merge patch to a pod status. The merge is simplified, and is accurate only for the fields that the simulation's
/// invariant checks read.
fn merge(status: &mut PodStatus, mut patch: Value) {
    let changed: Option<Vec<PodCondition>> = serde_json::from_value(patch["conditions"].take()).expect("conditions");
    let conditions = status.conditions.get_or_insert_default();
    for condition in changed.into_iter().flatten() {
        conditions.retain(|c| c.type_ != condition.type_);
        // One without a status is a deletion.
        conditions.extend(Some(condition).filter(|c| !c.status.is_empty()));
    }
    status.merge_from(serde_json::from_value(patch).expect("a status"));
}

impl World {
    async fn request<T>(&self, effect: impl FnOnce(&mut State) -> T) -> kube::Result<T> {
        let response = self.change(|state| {
            if state.faults.no_masters { Err(Status::unavailable("no master")) } else { Ok(effect(state)) }
        });
        response.await.map_err(|error| kube::Error::Service(error.into()))
    }
}

#[dyn_async]
impl Api for World {
    fn watch_pods(&self) -> BoxStream<'static, Event<Pod>> {
        let (sender, events) = futures::channel::mpsc::unbounded();
        self.state().pod_events = Some(sender);
        self.state().relist();
        let world = self.clone();
        events
            .then(move |event| {
                let world = world.clone();
                async move {
                    let _ = world.transit().await;
                    event
                }
            })
            .boxed()
    }

    async fn get_node(&self) -> kube::Result<Node> {
        self.request(|_| Node::default()).await
    }

    async fn get_persistent_volume(&self, _: &str) -> kube::Result<PersistentVolume> {
        self.request(|_| PersistentVolume::default()).await
    }

    async fn patch_status(&self, pod: &Pod, patch: Value) -> kube::Result<Option<PodStatus>> {
        let uid = spec::uid(pod);
        self.request(|state| {
            let subject = state.pods.get(uid).filter(|s| !s.is_gone)?;
            let mut status = subject.pod.status.clone().unwrap_or_default();
            if let Some(phase) = patch["phase"].as_str() {
                state.log(format_args!("{uid} is {phase} ({})", patch["reason"]));
            }
            merge(&mut status, patch);
            state.check_status(uid, &status);
            state.update(uid, |pod| pod.status = Some(status.clone()));
            Some(status)
        })
        .await
    }

    async fn delete_pod(&self, pod: &Pod) -> kube::Result<()> {
        self.request(|state| {
            state.check_deletion(spec::uid(pod));
            state.remove(spec::uid(pod));
        })
        .await
    }
}
