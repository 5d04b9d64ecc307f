//! Writes the volume bindings chosen for a pod's claims, and waits until the binder and the provisioners have completed them.
//!
//! Nothing is polled: the scheduler's cache signals when the claims, the node or the pod have changed.

use std::sync::Arc;

use api_client::storage::{SELECTED_NODE, annotation, bind, volume_name};
use api_client::{Client, Informer, ObjectKey, Patch};
use api_machinery::Status;
use futures::join;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::progress::{Progress, version};
use crate::framework::Handle;
use crate::pod_info::PodInfo;

/// The claims of a pod that are being bound to volumes.
pub struct Binding {
    pub pod: Arc<PodInfo>,
    pub node: String,
    /// Each claim with the existing volume chosen for it, or `None` if one is to be provisioned.
    pub found: Vec<(PersistentVolumeClaim, Option<PersistentVolume>)>,
    /// Notified when the pod, its node or its PersistentVolumeClaims have changed, so that the scheduler checks again whether the pod's
    /// volumes are bound.
    pub changed: Arc<Notify>,
}

/// The informers' cached views of the objects that volume binding reads.
struct Listers {
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
}

impl Binding {
    pub async fn run(self, handle: Handle) -> Result<(), String> {
        let node = Some(self.node.as_str());
        let (bound, ()) = join!(self.bind(&handle), self.announce(node, &handle.client));
        if bound.is_err() {
            self.announce(None, &handle.client).await;
        }
        bound
    }

    /// Sets or clears the pod's nominated node while it waits for its volumes. This is only informational, so errors are ignored.
    async fn announce(&self, node: Option<&str>, client: &Client) {
        let patch = Patch::Merge(json!({
            "metadata": {"uid": self.pod.uid},
            "status": {"nominatedNodeName": node},
        }));
        let pod = &self.pod.key;
        let outcome = client.send_patch::<Pod>(pod.namespace(), &pod.name, "status", &patch);
        if let Err(status) = outcome.await {
            tracing::debug!(%pod, %status, "failed to set the pod's nominated node");
        }
    }

    async fn bind(&self, handle: &Handle) -> Result<(), String> {
        let bind_timeout = handle.args.volume_binding.bind_timeout;
        let written = self.write(&handle.client).await?;
        let listers = Listers {
            pods: handle.informers.get(),
            nodes: handle.informers.get(),
            claims: handle.informers.get(),
            volumes: handle.informers.get(),
        };
        let bound = async {
            while !self.is_done(&written, &listers)? {
                self.changed.notified().await;
            }
            Ok::<(), String>(())
        };
        let late = |_| Err("context deadline exceeded".to_owned());
        let outcome = timeout(bind_timeout, bound).await.unwrap_or_else(late);
        outcome.map_err(|why| format!("binding volumes: {why}"))
    }

    /// Writes the volume bindings and returns the resourceVersion of each written object. The caller must ignore older versions of these
    /// objects when it checks whether the binding has succeeded.
    async fn write(&self, client: &Client) -> Result<Vec<u64>, String> {
        let mut versions = Vec::with_capacity(self.found.len());
        for (claim, volume) in &self.found {
            let written = match volume {
                Some(volume) => self.take(volume, claim, client).await,
                None => self.ask(claim, client).await,
            };
            versions.push(written.map_err(|status| status.message)?);
        }
        Ok(versions)
    }

    /// Binds the volume to the claim, provided that the volume has not changed since it was chosen. Returns the volume's resulting
    /// resourceVersion.
    async fn take(
        &self,
        volume: &PersistentVolume,
        claim: &PersistentVolumeClaim,
        client: &Client,
    ) -> Result<u64, Status> {
        let Some(bound) = bind(volume, claim) else {
            return Ok(version(&volume.metadata));
        };
        match client.update(&bound).await {
            Err(status) if status.is_conflict() => {
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                let now = client.get::<PersistentVolume>(None, name).await?;
                // Several pods may share the claim, and another one of them was faster.
                match bind(&now, claim) {
                    None => Ok(version(&now.metadata)),
                    Some(_) => Err(status),
                }
            }
            written => written.map(|volume| version(&volume.metadata)),
        }
    }

    /// Requests that a volume be provisioned for the claim, by annotating the claim with the selected node. Returns the resourceVersion of
    /// the annotated claim.
    async fn ask(&self, claim: &PersistentVolumeClaim, client: &Client) -> Result<u64, Status> {
        let metadata = &claim.metadata;
        if annotation(metadata, SELECTED_NODE) == Some(&self.node) {
            return Ok(version(metadata));
        }
        let patch = Patch::Merge(json!({"metadata": {
            "uid": metadata.uid,
            "annotations": {SELECTED_NODE: self.node},
        }}));
        let name = metadata.name.as_deref().unwrap_or_default();
        let asked = client.patch::<PersistentVolumeClaim>(metadata.namespace.as_deref(), name, "", &patch);
        Ok(version(&asked.await?.metadata))
    }

    /// Returns whether all claims of the pod are bound to their volumes. An error means that the caller should stop waiting for the
    /// binding.
    fn is_done(&self, written: &[u64], listers: &Listers) -> Result<bool, String> {
        let node = listers.nodes.get(&ObjectKey::new("", &self.node));
        let node = node.ok_or_else(|| {
            let name = &self.node;
            format!("failed to get node {name:?}: node {name:?} not found")
        })?;
        let pod = listers.pods.get(&self.pod.key);
        if pod.is_none_or(|pod| pod.metadata.uid.as_deref() != Some(&self.pod.uid)) {
            let name = &self.pod.key.name;
            return Err(format!("pod does not exist any more: pod {name:?} not found"));
        }
        for ((claim, volume), written) in self.found.iter().zip(written) {
            let key = ObjectKey::of(claim);
            let claim = listers.claims.get(&key);
            let given = volume.as_ref().and_then(|v| v.metadata.name.as_deref());
            let name = given.or_else(|| volume_name(claim.as_deref()?));
            let volume = name.and_then(|name| listers.volumes.get(&ObjectKey::new("", name)));
            let progress =
                Progress { claim: claim.as_deref(), volume: volume.as_deref(), node: &node, written: *written };
            let is_done = match given {
                Some(volume) => progress.is_given(&key, volume)?,
                None => progress.is_made(&key)?,
            };
            if !is_done {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
