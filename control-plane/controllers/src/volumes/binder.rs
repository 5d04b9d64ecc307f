//! persistentvolume-binder: binds claims and volumes, and reclaims volumes whose claim is gone.
//!
//! A binding is recorded in both objects. The volume is written first, conditional on the version that was read. It names one claim, so no
//! race, not even with a previous leader, binds it to two. If a crash leaves a binding half done, the next reconciliation of either object
//! completes it. Creating and deleting volumes is left to their provisioner, which is told so by annotations.
//!
//! The queue holds the keys of claims and, without a namespace, of volumes.
//!
//! Upstream: `pkg/controller/volume/persistentvolume`.

mod claim;
mod locks;
mod recycling;
mod status;
mod triggers;
mod volume;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::storage::{self, BY_CLAIM};
use api_client::{EventRecorder, EventType, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use parking_lot::Mutex;

use self::claim::{View, VolumeEvent};
use self::locks::VolumeLocks;
use self::volume::{AVAILABLE, BOUND, FAILED, RELEASED, Reclaim};
use super::latest::AssumeCache;
use super::uses_volumes;
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Backoff, Meta, node_name};

/// The `source.component` of the Events that the PersistentVolume binder records.
const SOURCE: &str = "persistentvolume-controller";
/// How soon a claim is tried again if its pod names a Node that has not registered. That ends when the pod is garbage collected.
const NODE_RETRY: Duration = Duration::from_secs(2);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let last_events = Arc::default();
    triggers::watch(context, queue, &last_events);
    Arc::new(Binder {
        context: context.clone(),
        recorder: EventRecorder::start(context.client.clone(), SOURCE),
        claims: AssumeCache::new(context),
        volumes: AssumeCache::new(context),
        classes: context.informer(),
        pods: context.informer(),
        nodes: context.informer(),
        last_events,
        locks: VolumeLocks::default(),
        queue: queue.clone(),
        selections: Backoff::new(Duration::from_secs(1), Duration::from_secs(10)),
    })
}

/// The UID and the last Event of each pending claim, so that the same Event is not repeated.
type LastEvents = Arc<Mutex<HashMap<ObjectKey, (Option<String>, VolumeEvent)>>>;

struct Binder {
    context: Context,
    recorder: EventRecorder,
    claims: AssumeCache<PersistentVolumeClaim>,
    volumes: AssumeCache<PersistentVolume>,
    classes: Informer<StorageClass>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    last_events: LastEvents,
    locks: VolumeLocks,
    queue: Queue,
    /// The backoff for selecting a node again after the provisioner has rejected it, by the claim's UID. It equals the scheduler's.
    selections: Backoff<String>,
}

#[dyn_async]
impl Controller for Binder {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        if key.namespace.is_empty() {
            return match self.volumes.get(key) {
                Some(volume) => self.settle_volume(volume).await,
                None => Ok(()),
            };
        }
        match self.claims.get(key) {
            Some(claim) => self.settle_claim(key, claim).await,
            None => {
                self.last_events.lock().remove(key);
                Ok(())
            }
        }
    }
}

impl Binder {
    async fn settle_claim(&self, key: &ObjectKey, claim: Arc<PersistentVolumeClaim>) -> Outcome {
        let step = claim::next_step(&claim, &self.view(key, &claim).await?);
        if !matches!(step, claim::Step::Wait(_) | claim::Step::Provision(_)) {
            self.last_events.lock().remove(key);
        }
        match step {
            claim::Step::Bind(volume) if storage::claim_ref(&volume).is_none() => {
                match self.locks.take(volume.name()) {
                    Some(_hold) => self.bind(volume, claim).await,
                    None => Err(Error::NotReady("another claim was faster".into())),
                }
            }
            claim::Step::Bind(volume) => self.bind(volume, claim).await,
            claim::Step::Wait(event) => {
                self.record_once(key, &claim, event);
                self.set_claim_phase(&claim, status::PENDING, None).await
            }
            claim::Step::Lose(event) => {
                if status::phase(&claim) == status::LOST {
                    return Ok(());
                }
                self.set_claim_phase(&claim, status::LOST, None).await?;
                self.record(&claim, &event);
                Ok(())
            }
            claim::Step::Change(changed) => self.claims.update(&changed).await.map(drop),
            claim::Step::SelectNode(changed) => {
                if let Some(wait) = self.selections.next(claim.uid().to_owned()) {
                    self.queue.add_after(key.clone(), wait);
                    return Ok(());
                }
                self.claims.update(&changed).await.map(drop)
            }
            claim::Step::Provision(provisioner) => {
                if let Some(changed) = claim::with_provisioner(&claim, &provisioner) {
                    self.claims.update(&changed).await?;
                }
                self.record_once(key, &claim, Some(claim::provisioned_elsewhere(&provisioner)));
                Ok(())
            }
        }
    }

    /// Collects the objects, such as candidate volumes, that the binder needs to decide how to bind a claim.
    async fn view(&self, key: &ObjectKey, claim: &PersistentVolumeClaim) -> Outcome<View> {
        if let Some(name) = storage::volume_name(claim) {
            let volume = ObjectKey::new("", name);
            return Ok(View {
                named: if storage::is_bound(claim) {
                    // Nobody is told that data is lost because an informer is late.
                    self.volumes.find(&volume).await?
                } else {
                    self.volumes.get(&volume)
                },
                ..View::default()
            });
        }
        let class = storage::claim_class(claim);
        let mut volumes = self.volumes.by_index(BY_CLAIM, &key.to_string());
        volumes.extend(self.volumes.by_index(triggers::FREE, class.unwrap_or_default()));
        volumes.retain(|volume| !self.locks.has(volume.name()));
        let mut pods = self.pods.by_index(BY_CLAIM, &key.to_string());
        pods.retain(|pod| uses_volumes(pod));
        let placed = pods.iter().map(|pod| node_name(pod)).find(|n| !n.is_empty());
        let node = placed.and_then(|node| self.nodes.get(&ObjectKey::new("", node)));
        if placed.is_some() && node.is_none() {
            self.queue.add_after(key.clone(), NODE_RETRY);
        }
        Ok(View {
            named: None,
            volumes,
            class: class.and_then(|class| self.classes.get(&ObjectKey::new("", class))),
            default_class: claim::default_class(&self.classes.list()),
            node,
            pods,
        })
    }

    /// Binds a volume and a claim to each other, writing the volume first.
    async fn bind(&self, mut volume: Arc<PersistentVolume>, claim: Arc<PersistentVolumeClaim>) -> Outcome {
        if let Some(changed) = storage::bind(&volume, &claim) {
            volume = self.volumes.update(&changed).await?;
        }
        // Only the phase protects the volume from deletion, so the claim must not name the volume before the phase is written.
        let volume = self.set_volume_phase(&volume, BOUND, "").await?;
        let claim = match claim::with_volume(&claim, &volume) {
            Some(changed) => self.claims.update(&changed).await?,
            None => claim,
        };
        self.set_claim_phase(&claim, status::BOUND, Some(&volume)).await
    }

    async fn settle_volume(&self, volume: Arc<PersistentVolume>) -> Outcome {
        if let Some(changed) = volume::without_own_finalizer(&volume) {
            return self.volumes.update(&changed).await.map(drop);
        }
        let claim = self.claim_of(&volume).await?;
        match volume::next_step(&volume, claim.as_deref()) {
            volume::Step::Rest => Ok(()),
            volume::Step::Enter(phase) => self.set_volume_phase(&volume, phase, "").await.map(drop),
            volume::Step::Unbind => self.unbind(&volume).await,
            volume::Step::Release => {
                let volume = match volume::phase(&volume) {
                    RELEASED | FAILED => volume,
                    _ => self.set_volume_phase(&volume, RELEASED, "").await?,
                };
                self.reclaim(volume).await
            }
            volume::Step::VolumeMismatch => {
                if let Some(claim) = &claim {
                    let (on_volume, on_claim) = volume::mismatch_events(&volume, claim);
                    self.record(&volume, &on_volume);
                    self.record_once(&ObjectKey::of(claim.as_ref()), claim, Some(on_claim));
                }
                Ok(())
            }
        }
    }

    /// Returns the claim to which the volume is bound, if it still exists. If the informer lacks the claim, the API is asked, because the
    /// claim may be newer than the informer's state and its absence may cause the volume's deletion.
    async fn claim_of(&self, volume: &PersistentVolume) -> Outcome<Option<Arc<PersistentVolumeClaim>>> {
        let uid = storage::claim_ref(volume).and_then(|reference| reference.uid.as_ref());
        let (Some(key), Some(uid)) = (storage::claim_key(volume), uid) else {
            return Ok(None);
        };
        let is_it = |claim: &Arc<PersistentVolumeClaim>| claim.uid() == uid;
        let cached = self.claims.get(&key);
        // A claim with another UID may be an outdated copy, even if the volume is released: a user can rewrite `claimRef`.
        let is_settled = cached.is_none() && matches!(volume::phase(volume), RELEASED | FAILED);
        let known = cached.filter(is_it);
        if known.is_some() || is_settled || uid.is_empty() {
            return Ok(known);
        }
        match self.context.client.get(key.namespace(), &key.name).await {
            Ok(claim) => Ok(Some(Arc::new(claim)).filter(is_it)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    async fn reclaim(&self, volume: Arc<PersistentVolume>) -> Outcome {
        match volume::reclaim(&volume) {
            Reclaim::LeaveAlone => Ok(()),
            Reclaim::Fail(event) => self.fail(&volume, &event).await,
            Reclaim::Recycle => self.recycle(&volume).await,
        }
    }

    /// Sets the phase of a PersistentVolume that cannot be reclaimed to `Failed`. The reason, `event`, is put into the volume's status
    /// message and recorded as an Event.
    async fn fail(&self, volume: &Arc<PersistentVolume>, event: &VolumeEvent) -> Outcome {
        if volume::phase(volume) != FAILED {
            let failed = self.set_volume_phase(volume, FAILED, &event.message).await?;
            self.record(&failed, event);
        }
        Ok(())
    }

    /// Undoes the binding of a volume whose claim is bound to another volume, or that was recycled.
    async fn unbind(&self, volume: &PersistentVolume) -> Outcome {
        let free = self.volumes.update(&volume::unbound(volume)).await?;
        self.set_volume_phase(&free, AVAILABLE, "").await.map(drop)
    }

    async fn set_volume_phase(
        &self,
        volume: &Arc<PersistentVolume>,
        phase: &str,
        message: &str,
    ) -> Outcome<Arc<PersistentVolume>> {
        if volume::phase(volume) == phase {
            return Ok(volume.clone());
        }
        let mut changed = volume.as_ref().clone();
        let status = changed.status.get_or_insert_default();
        status.phase = Some(phase.into());
        status.message = Some(message.to_owned()).filter(|text| !text.is_empty());
        self.volumes.update_status(&changed, &changed.status).await
    }

    async fn set_claim_phase(
        &self,
        claim: &PersistentVolumeClaim,
        phase: &str,
        volume: Option<&PersistentVolume>,
    ) -> Outcome {
        let Some(status) = status::changed(claim, phase, volume) else {
            return Ok(());
        };
        let mut changed = claim.clone();
        changed.status = Some(status);
        self.claims.update_status(&changed, &changed.status).await.map(drop)
    }

    /// Records an Event that says why a claim is pending, unless it equals the last one.
    fn record_once(&self, key: &ObjectKey, claim: &Arc<PersistentVolumeClaim>, event: Option<VolumeEvent>) {
        let Some(event) = event else { return };
        let last_events = (claim.metadata.uid.clone(), event.clone());
        let last = self.last_events.lock().insert(key.clone(), last_events.clone());
        if last != Some(last_events) {
            self.record(claim, &event);
        }
    }

    fn record<K: api_client::Kind>(&self, object: &Arc<K>, event: &VolumeEvent) {
        let kind = if event.is_warning { EventType::Warning } else { EventType::Normal };
        self.recorder.record(object, kind, event.reason, event.message.clone());
    }
}
