//! The attach-detach controller: attaches each attachable volume to the nodes of its pods, and to no others.
//!
//! It writes VolumeAttachments, which the driver's own controller carries out, and lists the attached volumes in each node's status. A node
//! mounts nothing that its status does not list, and reports a volume as in use before it checks that list. So a volume is first removed
//! from the status, and is detached only if the node then still does not report it as in use.
//!
//! Upstream: `pkg/controller/volume/attachdetach`.

mod names;
mod objects;
mod pending;
mod plan;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api_client::{Change, DeleteOptions, ObjectKey, Patch, is_already_exists, is_not_found};
use component_metrics::Component::ControllerManager;
use component_metrics::CounterVec;
use dyn_async::dyn_async;
use features::KubernetesVersion;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, until};
use crate::error::{Error, Outcome};
use crate::support::Meta;
use objects::Objects;
use pending::PendingAttachments;
use plan::{DesiredVolume, NodeState, Plan, ReconcilerState, has_spoken, is_out_of_service, mounted, plan, reported};

static FORCED_DETACHES: CounterVec<1> = ControllerManager.counter(
    "attach_detach_controller_attachdetach_controller_forced_detaches",
    "Volumes that were detached without waiting for their node to unmount them",
    ["reason"],
);

/// Starts the attach-detach controller. Its queue holds the names of nodes.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let controller = Arc::new(AttachDetach {
        context: context.clone(),
        queue: queue.clone(),
        objects: Arc::new(Objects::new(context)),
        pending: Arc::default(),
        memories: Mutex::default(),
        gone: Arc::default(),
        is_informed: AtomicBool::new(false),
    });
    let pending = controller.pending.clone();
    let shown = move |change: &Change<VolumeAttachment>| pending.end(change.object().name());
    controller.objects.attachments.on_change(shown);
    let gone = controller.gone.clone();
    controller.objects.nodes.on_change(move |change| {
        let (node, mut gone) = (change.object(), gone.lock());
        match change {
            Change::Applied { .. } => gone.remove(node.name()),
            Change::Deleted(last) => gone.insert(node.name().into(), last.clone()),
        };
    });
    controller.objects.wake(queue);
    controller
}

struct AttachDetach {
    context: Context,
    queue: Queue,
    objects: Arc<Objects>,
    pending: Arc<PendingAttachments>,
    memories: Mutex<HashMap<String, ReconcilerState>>,
    /// The last state of deleted nodes, kept as long as volumes are attached to them.
    gone: Arc<Mutex<HashMap<String, Arc<Node>>>>,
    /// Whether the informer has caught up with all VolumeAttachments that were created while the previous leader ran this controller.
    is_informed: AtomicBool,
}

#[dyn_async]
impl Controller for AttachDetach {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let view = self.view(&key.name);
        let plan = plan(&view, self.memories.lock().entry(key.name.clone()).or_default());
        for notice in &plan.events {
            let recorder = &self.context.recorder;
            recorder.record(&notice.pod, notice.kind, notice.reason, &notice.message);
        }
        if let Some(at) = plan.again {
            self.queue.add_after(key.clone(), until(view.now, at));
        }
        let detached = self.detach(&key.name, &view, &plan).await;
        let attached = self.attach(&key.name, &view, &plan).await;
        if !view.exists && view.attachments.is_empty() {
            self.gone.lock().remove(&key.name);
            self.memories.lock().remove(&key.name);
        }
        detached.and(attached)
    }
}

impl AttachDetach {
    fn view(&self, node: &str) -> NodeState {
        let known = self.objects.nodes.get(&ObjectKey::new("", node));
        NodeState {
            now: self.context.now(),
            exists: known.is_some(),
            force_detach_on_timeout: self.context.options.node_lifecycle.force_detach_on_timeout,
            deletion_unmounts: self.context.options.features.since(KubernetesVersion::V1_38),
            node: known.or_else(|| self.gone.lock().get(node).cloned()),
            needed: self.objects.needed_on(node),
            unresolved: self.objects.unresolved_on(node),
            attachments: self.objects.attached_to(node),
        }
    }

    /// Writes the plan's list of attached volumes to the status of the node `name`. It then detaches the volumes that the plan wants
    /// detached, except for those that the node still reports as mounted and whose detachment is not forced.
    async fn detach(&self, name: &str, view: &NodeState, plan: &Plan) -> Outcome {
        let known = view.node.as_deref().filter(|_| view.exists);
        let is_reported = known.is_none_or(|node| reported(node) == plan.attached);
        if is_reported && plan.detach.is_empty() {
            return Ok(());
        }
        // Written also if nothing seems to change: the response is the node as it is now.
        let attached = Some(&plan.attached).filter(|all| !all.is_empty());
        let status = Patch::Merge(json!({"status": {"volumesAttached": attached}}));
        let client = &self.context.client;
        let node = match client.patch::<Node>(None, name, "status", &status).await {
            Ok(node) => Some(node),
            // It went a moment ago, and may have mounted more since it was looked at. Its deletion leads here again.
            Err(status) if is_not_found(&status) && view.exists => return Ok(()),
            Err(status) if is_not_found(&status) => None,
            Err(status) => return Err(status.into()),
        };
        let is_silent = node.as_ref().is_some_and(|node| !has_spoken(node));
        let mounted = node.as_ref().map(mounted).unwrap_or_default();
        // A request that fails does not delay the other volumes.
        let mut outcome = Ok(());
        for detach in &plan.detach {
            let attachment = detach.attachment.name();
            // Once it is unmounted, the node's change leads here again.
            if (is_silent || mounted.contains_key(attachment)) && !detach.by_force {
                continue;
            }
            tracing::info!(node = name, attachment, by_force = detach.by_force, "detaching a volume");
            let options = DeleteOptions { uid: detach.attachment.metadata.uid.clone(), ..DeleteOptions::default() };
            match client.delete::<VolumeAttachment>(None, attachment, &options).await {
                Err(status) if !is_not_found(&status) => outcome = Err(Error::Api(status)),
                Ok(()) if detach.by_force => {
                    let is_off = known.is_some_and(is_out_of_service);
                    let reason = if is_off { "out-of-service" } else { "timeout" };
                    FORCED_DETACHES.with([reason]).inc();
                }
                _ => {}
            }
        }
        outcome
    }

    async fn attach(&self, node: &str, view: &NodeState, plan: &Plan) -> Outcome {
        for attachment in self.pending.of_node(node) {
            // Nobody asks for it any more: was it made?
            if !plan.attach.contains(&attachment) {
                let client = &self.context.client;
                match client.get::<VolumeAttachment>(None, &attachment).await {
                    Err(status) if is_not_found(&status) => self.pending.end(&attachment),
                    result => drop(result?),
                }
            }
        }
        let mut outcome: Outcome = Ok(());
        for name in &plan.attach {
            if let Some(needed) = view.needed.get(name) {
                let requested = self.request(node, name, needed).await;
                outcome = outcome.and(requested);
            }
        }
        outcome
    }

    /// Creates the VolumeAttachment `name`, which asks the CSI driver of the `needed` volume to attach it to `node`.
    async fn request(&self, node: &str, name: &str, needed: &DesiredVolume) -> Outcome {
        let volume = &needed.volume;
        if volume.is_exclusive {
            self.wait_for_informer().await?;
            let is_free = || {
                let own = self.objects.attachments.get(&ObjectKey::new("", name));
                own.is_none() && self.objects.elsewhere(volume, node).is_empty()
            };
            let unique = volume.unique_name();
            if !self.pending.begin(name, &unique, node, is_free) {
                return Err(Error::NotReady(format!("{unique} is being attached")));
            }
        }
        let attachment = VolumeAttachment {
            metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
            spec: VolumeAttachmentSpec {
                attacher: volume.driver.clone(),
                node_name: node.into(),
                source: VolumeAttachmentSource {
                    persistent_volume_name: Some(volume.volume.clone()),
                    inline_volume_spec: None,
                },
            },
            status: None,
        };
        match self.context.client.create(None, &attachment).await {
            Ok(_) => Ok(()),
            Err(status) if is_already_exists(&status) => Ok(()),
            Err(status) => {
                // Refused for certain. Otherwise the next look finds out.
                if (400..500).contains(&status.code) {
                    self.pending.end(name);
                }
                Err(status.into())
            }
        }
    }

    /// Fails with a not-ready error until the informer shows all VolumeAttachments that the API lists. A new leader's informer may lack the
    /// last ones that the previous leader created.
    async fn wait_for_informer(&self) -> Outcome {
        if self.is_informed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let client = &self.context.client;
        for attachment in client.list::<VolumeAttachment>(None).await? {
            let key = ObjectKey::of(&attachment);
            if self.objects.attachments.get(&key).is_none() {
                return Err(Error::NotReady(format!("{key} is not seen yet")));
            }
        }
        self.is_informed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
