//! The implementation of the pod workers' `Volumes` interface for a real node. It sets up pods' volumes on the node's disks, and fills them
//! from API objects such as ConfigMaps and Secrets.

use std::path::PathBuf;
use std::sync::Arc;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Pod;
use node_core::fieldref::NodeFields;
use node_core::objects::SourceCache;
use node_volumes::{ImageVolumes, Mounted, OperationError, Resize, VolumeError};
use tokio::sync::Notify;

use crate::interfaces::Volumes;
use crate::kuberuntime::user_ids::UserIds;

pub struct HostVolumes {
    pub volumes: Arc<node_volumes::Volumes>,
    pub image_volumes: ImageVolumes,
    pub sources: SourceCache,
    /// The user id ranges of pods. A pod keeps its range as long as its files exist.
    pub user_ids: UserIds,
    /// The node's fields that pods can read through the downward API.
    pub node_fields: NodeFields,
}

#[dyn_async]
impl Volumes for HostVolumes {
    fn pod_dir(&self, uid: &str) -> PathBuf {
        self.volumes.pod_dir(uid)
    }

    fn known_pods(&self) -> Vec<String> {
        self.volumes.known_pods()
    }

    fn watch_objects(&self, pod: &Pod, changed: &Arc<Notify>) {
        self.sources.register(pod, changed);
        self.volumes.request_certificates(pod, changed);
    }

    async fn set_up(&self, pod: &Pod) -> Result<Mounted, VolumeError> {
        let sources = self
            .sources
            .get(pod)
            .await
            .map_err(|error| VolumeError { reason: "FailedMount", message: error.to_string() })?;
        self.volumes.set_up(pod, &sources, &self.node_fields).await
    }

    async fn resize(&self, pod: &Pod, which: Resize) -> Result<(), OperationError> {
        self.volumes.resize(pod, &self.node_fields, which).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), OperationError> {
        self.volumes.unmount(uid).await
    }

    async fn tear_down(&self, uid: &str) -> Result<(), OperationError> {
        self.sources.unregister(uid);
        self.image_volumes.tear_down(uid).await?;
        self.volumes.tear_down(uid).await?;
        self.user_ids.release(uid);
        Ok(())
    }

    async fn unstaged(&self) {
        self.volumes.unstaged().await;
    }
}
