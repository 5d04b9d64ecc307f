//! The local volume provisioner. It asks the agent of the selected node to create a claim's volume, and to delete the volume when it is no
//! longer needed.
//!
//! It does what upstream's external-provisioner sidecar does for a CSI driver, and records the same Events. Agents are reached through the
//! API's node proxy, so no node needs permissions that a kubelet lacks. A new leader completes the work of the previous one, so every call
//! to an agent may be repeated.

mod agent;
mod capacity;
mod choice;
mod delete;
mod expand;
mod orphaned;
mod restore;
mod unused;

use std::sync::Arc;
use std::time::Duration;

use api_client::storage::local::{HOSTNAME, node_of};
use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_already_exists, is_not_found, storage};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::provision::{self, FINALIZER};
use super::{LOCAL_DRIVER as NAME, expansion};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::{Backoff, Meta, is_placed, is_ready_node, set_finalizer};
use agent::AgentError;

pub(crate) use capacity::start as start_capacity;

/// The name of the index of claims that wait for a local volume, by their selected node.
const TO_PROVISION: &str = "local volumes to make by node";
/// The name of the index of local volumes that are to be deleted, by their node.
const TO_DELETE: &str = "local volumes to delete by node";
/// The initial and the maximum retry delay for a PersistentVolumeClaim for which no node could provide a local volume.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(300)];

/// Starts the local volume provisioner. Its queue holds the keys of claims and, without a namespace, of volumes.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let [shortest, longest] = PAUSES;
    let controller = Local {
        context: context.clone(),
        queue: queue.clone(),
        pauses: Backoff::new(shortest, longest),
        claims: context.informer::<PersistentVolumeClaim>(),
        volumes: context.informer::<PersistentVolume>(),
        classes: context.informer::<StorageClass>(),
        nodes: context.informer::<Node>(),
        pods: context.informer::<Pod>(),
    };
    controller.pods.add_index(storage::BY_CLAIM, storage::claim_keys);
    controller.claims.add_index(TO_PROVISION, |claim| {
        let node = claim.annotation(storage::SELECTED_NODE);
        let node = node.filter(|_| is_asked_for(claim));
        node.map(str::to_owned).into_iter().collect()
    });
    controller.volumes.add_index(TO_DELETE, |volume| {
        let node = node_of(volume).filter(|_| provision::is_to_delete(volume, NAME));
        node.map(str::to_owned).into_iter().collect()
    });
    controller.wake_for_claims();
    controller.wake_for_volumes();
    controller.wake_for_restores();
    Arc::new(controller)
}

struct Local {
    context: Context,
    queue: Queue,
    pauses: Backoff<ObjectKey>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
}

#[dyn_async]
impl Controller for Local {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        if key.namespace().is_none() {
            return match self.volumes.get(key) {
                Some(volume) => self.sync_volume(&volume).await,
                None => Ok(()),
            };
        }
        let Some(claim) = self.claims.get(key) else {
            return Ok(());
        };
        self.restore(&claim).await?;
        if let Some(size) = expansion::wanted(&claim) {
            let name = storage::volume_name(&claim).unwrap_or_default();
            return match self.volumes.get(&ObjectKey::new("", name)) {
                Some(volume) if node_of(&volume).is_some() => {
                    if !expand::expand(&self.context, &claim, &volume, size).await? {
                        self.pause(key);
                    }
                    Ok(())
                }
                _ => Ok(()),
            };
        }
        let class = ObjectKey::new("", storage::claim_class(&claim).unwrap_or_default());
        match self.classes.get(&class) {
            Some(class) if provision::wants_volume(&claim, &class, NAME) => self.provision(&claim, &class).await,
            _ => Ok(()),
        }
    }
}

impl Local {
    /// Registers the handler that queues claims that request a new or a larger volume.
    fn wake_for_claims(&self) {
        let keys = self.queue.clone();
        self.claims.on_change(move |change| {
            let Change::Applied { old, new: claim } = change else {
                return;
            };
            // Our own words about a claim that grows are no reason to begin again.
            let before = old.as_ref().and_then(|old| expansion::wanted(old));
            let grows = expansion::wanted(claim).is_some_and(|size| Some(size) != before);
            if is_asked_for(claim) || grows {
                keys.add(ObjectKey::of(claim.as_ref()));
            }
        });
        let (keys, claims) = (self.queue.clone(), self.claims.clone());
        self.classes.on_change(move |change| {
            let class = change.object();
            let waits = |claim: &Arc<PersistentVolumeClaim>| {
                is_asked_for(claim) && storage::claim_class(claim) == Some(class.name())
            };
            let waiting = claims.list().into_iter().filter(waits);
            waiting.for_each(|claim| keys.add(ObjectKey::of(claim.as_ref())));
        });
        let (keys, claims) = (self.queue.clone(), self.claims.clone());
        self.pods.on_change(move |change| {
            // Without the pod, its claim may go to another node.
            let Change::Deleted(pod) = change else { return };
            for (name, _) in storage::claim_names(pod) {
                let key = ObjectKey::new(pod.namespace(), name);
                if claims.get(&key).is_some_and(|claim| is_asked_for(&claim)) {
                    keys.add(key);
                }
            }
        });
    }

    /// Registers two informer handlers. One queues each local volume that changes. The other queues the volumes and claims that are waiting
    /// for a node when that node changes, for example when it becomes ready.
    fn wake_for_volumes(&self) {
        let keys = self.queue.clone();
        self.volumes.on_change(move |change| {
            if let Change::Applied { new: volume, .. } = change
                && node_of(volume).is_some()
            {
                keys.add(ObjectKey::of(volume.as_ref()));
            }
        });
        let keys = self.queue.clone();
        let (volumes, claims) = (self.volumes.clone(), self.claims.clone());
        self.nodes.on_change(move |change| {
            let node = change.object().name();
            let (is_back, has_capacity) = match change {
                Change::Applied { old, new } => {
                    let old = old.as_deref();
                    let is_back = is_ready_node(new) && !old.is_some_and(is_ready_node);
                    // One whose agent was upgraded reports its capacity for the first time.
                    (is_back, capacity::free_bytes(new) > old.and_then(capacity::free_bytes))
                }
                Change::Deleted(_) => (true, false),
            };
            let has_news = matches!(change, Change::Applied { old: Some(old), new } if restore::has_news(old, new));
            if is_back || has_news {
                let waiting = volumes.by_index(TO_DELETE, node).into_iter();
                waiting.for_each(|volume| keys.add(ObjectKey::of(volume.as_ref())));
            }
            // A claim may wait until the node no longer keeps the volume of its predecessor.
            if is_back || has_capacity || has_news {
                let waiting = claims.by_index(TO_PROVISION, node).into_iter();
                waiting.for_each(|claim| keys.add(ObjectKey::of(claim.as_ref())));
            }
        });
    }

    async fn provision(&self, claim: &Arc<PersistentVolumeClaim>, class: &StorageClass) -> Outcome {
        let (namespace, name) = (claim.namespace(), claim.name());
        let record = |event_type, reason: &str, message: String| {
            self.context.recorder.record(claim, event_type, reason, message);
        };
        let begins = format!("External provisioner is provisioning volume for claim \"{namespace}/{name}\"");
        record(EventType::Normal, "Provisioning", begins);
        if let Err(failure) = choice::check_keep_seconds(class) {
            let message = format!("{failure}; the default applies");
            record(EventType::Warning, "InvalidAnnotation", message);
        }
        let failure = match self.make(claim, class).await {
            Ok(volume) => {
                match self.context.client.create(None, &volume).await {
                    // An earlier attempt, whose response was lost.
                    Err(status) if is_already_exists(&status) => {}
                    created => drop(created?),
                }
                let ends = format!("Successfully provisioned volume {}", volume.name());
                record(EventType::Normal, "ProvisioningSucceeded", ends);
                return Ok(());
            }
            Err(failure) => failure,
        };
        let message = format!("failed to provision volume with StorageClass \"{}\": {failure}", class.name());
        record(EventType::Warning, "ProvisioningFailed", message);
        let key = ObjectKey::of(claim.as_ref());
        let chosen = claim.annotation(storage::SELECTED_NODE).is_some();
        if failure.is_of_the_node() && chosen && storage::waits_for_consumer(class) && !self.is_used_on_a_node(&key) {
            // The scheduler looks for another one.
            return self.give_back(claim).await;
        }
        self.pause(&key);
        Ok(())
    }

    /// Returns whether a pod that is already scheduled to a node uses the claim. In that case, choosing another node for the volume would
    /// not help the pod, and the binder would select the same node again in an endless loop.
    fn is_used_on_a_node(&self, claim: &ObjectKey) -> bool {
        let pods = self.pods.by_index(storage::BY_CLAIM, &claim.to_string());
        pods.iter().any(|pod| is_placed(pod))
    }

    /// Requeues a claim with a backoff that grows with its failures. The cause of the failure has already been reported in an Event about
    /// the claim.
    fn pause(&self, key: &ObjectKey) {
        let next = || self.pauses.next(key.clone());
        // The first response may be that it is due: the second says how long the pause is that begins now.
        let pause = next().or_else(next).unwrap_or_default();
        self.queue.add_after(key.clone(), pause);
    }

    async fn make(&self, claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<PersistentVolume, AgentError> {
        let wanted = choice::wanted(claim, class)?;
        let node = match claim.annotation(storage::SELECTED_NODE) {
            Some(name) => self
                .nodes
                .get(&ObjectKey::new("", name))
                .ok_or_else(|| AgentError::of_the_node(format!("node \"{name}\" does not exist any more")))?,
            None => choice::node(self.nodes.list(), class, wanted.bytes)?,
        };
        let made = agent::create(&self.context.client, &node, &wanted).await?;
        let mut volume = choice::volume(claim, class, &node, &wanted.handle, &made);
        let pods = self.pods.by_index(storage::BY_CLAIM, &ObjectKey::of(claim).to_string());
        choice::mark_ephemeral(&mut volume, claim, &pods);
        Ok(volume)
    }

    async fn give_back(&self, claim: &PersistentVolumeClaim) -> Outcome {
        let metadata = json!({"uid": claim.uid(), "annotations": {storage::SELECTED_NODE: null}});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let client = &self.context.client;
        let patched = client.patch::<PersistentVolumeClaim>(Some(claim.namespace()), claim.name(), "", &patch).await;
        match patched {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    async fn sync_volume(&self, volume: &Arc<PersistentVolume>) -> Outcome {
        let client = &self.context.client;
        if provision::is_to_delete(volume, NAME) {
            return self.delete(volume).await;
        }
        let is_ours = volume.annotation(storage::PROVISIONED_BY) == Some(NAME);
        if is_ours && !(volume.is_deleting() && provision::is_held(volume)) {
            let is_held = provision::is_held(volume);
            set_finalizer(client, volume.as_ref(), FINALIZER, is_held).await?;
        }
        if storage::volume_phase(volume) == "Released" && !provision::is_held(volume) {
            let (node, path) = (node_of(volume).unwrap_or_default(), path_of(volume));
            let message = format!("the data stay on node {node} in {path} until you delete them");
            let recorder = &self.context.recorder;
            recorder.record(volume, EventType::Normal, "VolumeRetained", message);
        }
        Ok(())
    }
}

/// Returns whether the claim is waiting for a volume from the local provisioner.
fn is_asked_for(claim: &PersistentVolumeClaim) -> bool {
    claim.annotation(storage::STORAGE_PROVISIONER) == Some(NAME) && storage::volume_name(claim).is_none()
}

fn handle_of(volume: &PersistentVolume) -> &str {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    csi.map_or("", |csi| csi.volume_handle.as_str())
}

fn path_of(volume: &PersistentVolume) -> &str {
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    let attributes = csi.and_then(|csi| csi.volume_attributes.as_ref());
    attributes.and_then(|all| all.get(choice::PATH)).map_or("its storage folder", String::as_str)
}
