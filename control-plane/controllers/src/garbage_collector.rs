//! The garbage collector. It deletes the dependents of a deleted owner, either in the background or before the owner is removed, or it
//! orphans them.
//!
//! The module `monitor` watches all deletable resources, and `graph` records which object owns which. The graph alone is enough to decide
//! that an object is kept. Before an object is deleted, the module `objects` confirms through the API that each of its owners is gone. The
//! deletion then succeeds only if the object's UID and owners are still those on which the decision was based.
//!
//! Upstream: `pkg/controller/garbagecollector`.

mod graph;
mod monitor;
mod objects;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{EventRecorder, EventType, ObjectKey, Propagation};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::resources::Metadata;
use graph::{Identity, Node, Phase};
use monitor::Observed;
use objects::{Objects, Owner};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// How long to wait for further dependents of a deleted owner to appear. Every resource has its own watch, so an owner's deletion may be
/// seen before dependents that were created earlier.
const DEPENDENTS_DELAY: Duration = Duration::from_millis(200);
/// The number of recently deleted owners that the garbage collector tracks before it drops those whose wait is over. It waits briefly after
/// each owner's deletion, because the owner's dependents may still appear in the watches.
const SETTLING_LIMIT: usize = 1000;

/// Starts the garbage collector. Its queue holds UIDs.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let observed = Arc::new(Observed::default());
    let (client, shown, keys) = (context.client.clone(), observed.clone(), queue.clone());
    context
        .keep_running("garbage-collector-monitors", move || monitor::run(client.clone(), shown.clone(), keys.clone()));
    Arc::new(GarbageCollector {
        objects: Objects { client: context.client.clone(), observed: observed.clone() },
        observed,
        recorder: context.recorder.clone(),
        queue: queue.clone(),
        settling: Mutex::default(),
    })
}

struct GarbageCollector {
    objects: Objects,
    observed: Arc<Observed>,
    recorder: EventRecorder,
    queue: Queue,
    /// For each owner that is being deleted with foreground or orphan propagation, the time at which the garbage collector first saw it in
    /// that state, keyed by the owner's UID.
    settling: Mutex<HashMap<String, Instant>>,
}

/// The garbage collector's classification of one owner reference, which determines whether the dependent is kept or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    /// The object that the owner reference names exists, so the garbage collector keeps the dependent.
    Solid,
    /// The object that the owner reference names exists, but the garbage collector has no watch that would report its deletion.
    Unwatched,
    /// The owner is waiting for the dependent to be deleted first.
    Waiting,
    Dangling,
    /// The owner reference is invalid and can never be resolved to an owner, so the garbage collector leaves the dependent object
    /// unchanged.
    Invalid,
}

fn uid_key(uid: &str) -> ObjectKey {
    ObjectKey::new("", uid)
}

#[dyn_async]
impl Controller for GarbageCollector {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        // With part of the graph missing, an owner's dependents could be overlooked.
        self.observed.wait_synced().await;
        let Some(node) = self.observed.graph.lock().get(&key.name).cloned() else {
            self.settling.lock().remove(&key.name);
            return Ok(());
        };
        let graph = &self.observed.graph;
        let has_nothing_to_do = match node.phase {
            Phase::Living => graph.lock().is_kept(&node),
            Phase::DeletingDependents => graph.lock().is_blocked(&node) || self.settles(&node),
            Phase::Orphaning => self.settles(&node),
            Phase::Deleting => true,
        };
        match node.phase {
            _ if has_nothing_to_do => Ok(()),
            Phase::DeletingDependents => self.remove_finalizer(&node.identity, FOREGROUND).await,
            Phase::Orphaning => self.orphan_dependents(&node).await,
            Phase::Living | Phase::Deleting => self.attempt_to_delete(&node).await,
        }
    }
}

impl GarbageCollector {
    async fn attempt_to_delete(&self, node: &Node) -> Outcome {
        let object = &node.identity;
        let latest = self.objects.get(object).await?;
        let Some(latest) = latest.filter(|latest| Phase::of(latest) == Phase::Living) else {
            return Ok(());
        };
        let (mut holds, mut kept) = (Vec::new(), Vec::new());
        for reference in &latest.owner_references {
            let hold = self.classify(object, reference).await?;
            if matches!(hold, Hold::Solid | Hold::Unwatched) {
                kept.push(reference);
            }
            holds.push(hold);
        }
        if holds.is_empty() || holds.contains(&Hold::Invalid) {
            return Ok(());
        }
        if kept.is_empty() {
            let has_dependents = self.observed.graph.lock().dependents(node).next().is_some();
            let policy = if holds.contains(&Hold::Waiting) && has_dependents {
                Propagation::Foreground
            } else if latest.has_finalizer(ORPHAN) {
                Propagation::Orphan
            } else if latest.has_finalizer(FOREGROUND) {
                Propagation::Foreground
            } else {
                Propagation::Background
            };
            return self.objects.delete(object, &latest, policy).await;
        }
        self.keep_references(object, &latest, kept).await?;
        if holds.contains(&Hold::Unwatched) {
            Err(Error::NotReady(format!("an owner of {object} is not watched yet")))
        } else {
            Ok(())
        }
    }

    async fn classify(&self, dependent: &Identity, reference: &OwnerReference) -> Outcome<Hold> {
        let namespace = &dependent.namespace;
        let (watched, is_absent, is_elsewhere) = {
            let graph = self.observed.graph.lock();
            let same_uid = graph.get(&reference.uid).map(|node| &node.identity.namespace);
            (
                graph.owner(reference, namespace).map(|owner| owner.phase),
                graph.is_absent(reference, namespace),
                same_uid.is_some_and(|actual| !actual.is_empty() && actual != namespace),
            )
        };
        if is_elsewhere {
            self.warn_of_namespace(dependent, reference);
        }
        let owner = Identity::of_owner(reference, namespace);
        match watched {
            Some(Phase::DeletingDependents) => {}
            Some(_) => return Ok(Hold::Solid),
            // An undo brings an owner back with its UID, which the graph may not show yet. Pods are many, and are replaced.
            None if is_absent && (dependent.kind == "Pod" || matches!(self.objects.get(&owner).await, Ok(None))) => {
                return Ok(Hold::Dangling);
            }
            None => {}
        }
        Ok(match self.objects.find_owner(&owner).await? {
            Owner::Exists(found) if Phase::of(&found) == Phase::DeletingDependents => Hold::Waiting,
            Owner::Exists(_) => Hold::Unwatched,
            Owner::Absent => {
                self.observed.graph.lock().mark_absent(owner);
                Hold::Dangling
            }
            Owner::WithoutNamespace => {
                if !is_elsewhere {
                    self.warn_of_namespace(dependent, reference);
                }
                Hold::Invalid
            }
        })
    }

    fn warn_of_namespace(&self, dependent: &Identity, reference: &OwnerReference) {
        let Identity { namespace, .. } = dependent;
        let OwnerReference { api_version, kind, name, uid, .. } = reference;
        let owner = format!("[{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
        let message = format!("ownerRef {owner} does not exist in namespace \"{namespace}\"");
        let regarding = ObjectReference {
            api_version: self.observed.resource(dependent).map(|r| r.api_version()),
            kind: Some(dependent.kind.clone()),
            namespace: Some(namespace.clone()).filter(|n| !n.is_empty()),
            name: Some(dependent.name.clone()),
            uid: Some(dependent.uid.clone()),
            ..ObjectReference::default()
        };
        let reason = "OwnerRefInvalidNamespace";
        self.recorder.record_about(regarding, EventType::Warning, reason, message);
    }

    /// Returns whether the garbage collector must keep waiting before it processes the owner `node`, so that the watches have time to
    /// deliver the owner's dependents. If so, it also requeues the owner for the end of the wait.
    fn settles(&self, node: &Node) -> bool {
        let uid = &node.identity.uid;
        let mut settling = self.settling.lock();
        if settling.len() >= SETTLING_LIMIT {
            settling.retain(|other, since| other == uid || since.elapsed() < 2 * DEPENDENTS_DELAY);
        }
        let since = *settling.entry(uid.clone()).or_insert_with(Instant::now);
        let left = DEPENDENTS_DELAY.saturating_sub(since.elapsed());
        if !left.is_zero() {
            self.queue.add_after(uid_key(uid), left);
        }
        !left.is_zero()
    }

    async fn orphan_dependents(&self, owner: &Node) -> Outcome {
        let mut dependents: Vec<Identity> = {
            let graph = self.observed.graph.lock();
            graph.dependents(owner).map(|n| n.identity.clone()).collect()
        };
        // A dependent that the watches have not shown yet would be deleted when they do, so the API is asked for those that hold data.
        if owner.identity.kind == "StatefulSet" {
            dependents.extend(self.objects.claims_of(&owner.identity).await?);
        }
        let mut outcome = Ok(());
        for dependent in &dependents {
            outcome = outcome.and(self.orphan(dependent, &owner.identity).await);
        }
        outcome?;
        self.remove_finalizer(&owner.identity, ORPHAN).await
    }

    async fn orphan(&self, dependent: &Identity, owner: &Identity) -> Outcome {
        let Some(latest) = self.objects.get(dependent).await? else {
            return Ok(());
        };
        let references = latest.owner_references.iter();
        let kept = references.filter(|r| r.uid != owner.uid).collect();
        self.keep_references(dependent, &latest, kept).await
    }

    /// Removes all owner references except `kept` from the object.
    async fn keep_references(&self, object: &Identity, latest: &Metadata, kept: Vec<&OwnerReference>) -> Outcome {
        if kept.len() == latest.owner_references.len() {
            return Ok(());
        }
        let kept = kept.iter().map(|reference| json!(reference)).collect();
        self.objects.set(object, latest, "ownerReferences", kept).await
    }

    async fn remove_finalizer(&self, object: &Identity, finalizer: &str) -> Outcome {
        let latest = self.objects.get(object).await?;
        let Some(latest) = latest.filter(|latest| latest.has_finalizer(finalizer)) else {
            return Ok(());
        };
        let kept = latest.finalizers.iter().filter(|f| *f != finalizer);
        let kept = kept.map(|finalizer| json!(finalizer)).collect();
        self.objects.set(object, &latest, "finalizers", kept).await
    }
}
