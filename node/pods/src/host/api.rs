//! Implements the pod workers' `Api` interface with the agent's API client.

use dyn_async::dyn_async;
use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, PodStatus};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::runtime::watcher;
use node_core::{api, spec};
use node_io::retrying_watch;
use serde_json::{Value, json};

use crate::interfaces::Api;

pub struct ApiClient {
    pub client: kube::Client,
    pub node_name: String,
}

#[dyn_async]
impl Api for ApiClient {
    fn watch_pods(&self) -> BoxStream<'static, watcher::Event<Pod>> {
        let config = watcher::Config::default().fields(&format!("spec.nodeName={}", self.node_name));
        let pods = kube::Api::<Pod>::all(self.client.clone());
        let events = retrying_watch(pods, config, |failure| {
            tracing::info!(error = %failure.error, "failed to watch pods");
        });
        events.map(|event| event.modify(compact)).boxed()
    }

    async fn get_node(&self) -> kube::Result<Node> {
        kube::Api::all(self.client.clone()).get(&self.node_name).await
    }

    async fn get_persistent_volume(&self, name: &str) -> kube::Result<PersistentVolume> {
        kube::Api::all(self.client.clone()).get(name).await
    }

    async fn patch_status(&self, pod: &Pod, patch: Value) -> kube::Result<Option<PodStatus>> {
        let pods = kube::Api::<Pod>::namespaced(self.client.clone(), spec::namespace(pod));
        let patch = Patch::Strategic(json!({"metadata": {"uid": spec::uid(pod)}, "status": patch}));
        let patched = pods.patch_status(spec::name(pod), &PatchParams::default(), &patch).await;
        Ok(unless_gone(patched)?.and_then(|pod| pod.status))
    }

    async fn delete_pod(&self, pod: &Pod) -> kube::Result<()> {
        let pods = kube::Api::<Pod>::namespaced(self.client.clone(), spec::namespace(pod));
        let preconditions = Preconditions { uid: pod.metadata.uid.clone(), resource_version: None };
        let parameters = DeleteParams::default().grace_period(0).preconditions(preconditions);
        unless_gone(pods.delete(spec::name(pod), &parameters).await).map(drop)
    }
}

/// Maps a not-found or conflict error to `None`. A conflict means that another pod now has the name.
fn unless_gone<T>(response: kube::Result<T>) -> kube::Result<Option<T>> {
    match response {
        Err(error) if api::is_not_found(&error) || api::is_conflict(&error) => Ok(None),
        response => response.map(Some),
    }
}

/// Reduces a pod's memory use: drops the managed fields, which the node does not need, and clones it so that its lists have no spare
/// capacity.
fn compact(pod: &mut Pod) {
    pod.metadata.managed_fields = None;
    *pod = pod.clone();
}
