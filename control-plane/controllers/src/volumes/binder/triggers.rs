//! The informer event handlers that queue claims and volumes for the volume binder. The only periodic work is to record the Events of
//! pending claims again before they expire.

use std::convert::Infallible;
use std::time::Duration;

use api_client::storage::{self, BIND_COMPLETED, BY_CLAIM, claim_keys};
use api_client::{Change, Informer, ObjectKey};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use tokio::time::sleep;

use super::{LastEvents, recycling, volume};
use crate::context::{Context, Queue};
use crate::support::{Meta, node_name};

/// The name of the informer index that finds unclaimed PersistentVolumes by their StorageClass.
pub(super) const FREE: &str = "free by class";
/// The name of the index of unbound claims by their StorageClass.
const UNBOUND: &str = "unbound by class";
/// The name of the index of claims by the volume that they name.
const BY_VOLUME: &str = "by volume";
/// The key in the index [`UNBOUND`] for claims whose `storageClassName` is unset, as opposed to claims that set it to the empty string.
const NO_CLASS: &str = "?";
/// The time after which a pod that is still not scheduled is considered stuck. Its claim then reports that it is waiting for the pod to be
/// scheduled.
const SCHEDULING_TIME: Duration = Duration::from_secs(15);
/// The interval at which the Events of pending claims are renewed. Events expire after an hour, and users must still find out why a claim
/// is pending.
const RENEWAL: Duration = Duration::from_secs(45 * 60);

pub(super) fn watch(context: &Context, queue: &Queue, last_events: &LastEvents) {
    let claims = context.informer::<PersistentVolumeClaim>();
    claims.add_index(UNBOUND, |claim| match claim.annotation(BIND_COMPLETED) {
        Some(_) => Vec::new(),
        None => vec![storage::claim_class(claim).unwrap_or(NO_CLASS).to_owned()],
    });
    claims.add_index(BY_VOLUME, |claim| {
        let volume = storage::volume_name(claim);
        volume.map(str::to_owned).into_iter().collect()
    });
    let volumes = context.informer::<PersistentVolume>();
    volumes.add_index(BY_CLAIM, |volume| {
        let key = storage::claim_key(volume);
        key.iter().map(ToString::to_string).collect()
    });
    volumes.add_index(
        FREE,
        |volume| {
            if is_free(volume) { vec![storage::volume_class(volume).to_owned()] } else { Vec::new() }
        },
    );
    on_claims(&claims, &volumes, queue);
    on_volumes(&claims, &volumes, queue);
    on_classes(context, &claims, queue);
    on_pods(context, &claims, queue);
    let (queue, last_events) = (queue.clone(), last_events.clone());
    context.keep_running("persistentvolume-binder-timer", move || renew(queue.clone(), last_events.clone()));
}

/// Periodically requeues the pending claims, so that their Events are renewed.
async fn renew(queue: Queue, last_events: LastEvents) -> Result<(), Infallible> {
    loop {
        sleep(RENEWAL).await;
        let waiting = std::mem::take(&mut *last_events.lock());
        waiting.into_keys().for_each(|key| queue.add(key));
    }
}

/// Queues each claim that changes, and the volumes that belong to it.
fn on_claims(claims: &Informer<PersistentVolumeClaim>, volumes: &Informer<PersistentVolume>, queue: &Queue) {
    let (queue, volumes) = (queue.clone(), volumes.clone());
    claims.on_change(move |change| {
        let claim = change.object().as_ref();
        let key = ObjectKey::of(claim);
        for volume in volumes.by_index(BY_CLAIM, &key.to_string()) {
            queue.add(ObjectKey::of(volume.as_ref()));
        }
        if let Some(volume) = storage::volume_name(claim) {
            queue.add(ObjectKey::new("", volume));
        }
        queue.add(key);
    });
}

/// Queues each volume that changes, the claims that belong to it, and the claims that may match it.
fn on_volumes(claims: &Informer<PersistentVolumeClaim>, volumes: &Informer<PersistentVolume>, queue: &Queue) {
    let (queue, claims) = (queue.clone(), claims.clone());
    volumes.on_change(move |change| {
        let volume = change.object().as_ref();
        queue.add(ObjectKey::of(volume));
        let mut concerned = claims.by_index(BY_VOLUME, volume.name());
        if let Some(claim) = storage::claim_key(volume) {
            queue.add(claim);
        }
        if matches!(change, Change::Applied { .. }) && is_free(volume) {
            let class = storage::volume_class(volume);
            concerned.extend(claims.by_index(UNBOUND, class));
            if class.is_empty() {
                concerned.extend(claims.by_index(UNBOUND, NO_CLASS));
            }
        }
        for claim in concerned {
            queue.add(ObjectKey::of(claim.as_ref()));
        }
    });
}

/// Queues the claims that are waiting for a StorageClass, either their own or the default one, when a class changes.
fn on_classes(context: &Context, claims: &Informer<PersistentVolumeClaim>, queue: &Queue) {
    let (queue, claims) = (queue.clone(), claims.clone());
    context.informer::<StorageClass>().on_change(move |change| {
        let Change::Applied { new: class, .. } = change else {
            return;
        };
        let mut waiting = claims.by_index(UNBOUND, class.name());
        if storage::is_default_class(class) {
            waiting.extend(claims.by_index(UNBOUND, NO_CLASS));
        }
        for claim in waiting {
            queue.add(ObjectKey::of(claim.as_ref()));
        }
    });
}

/// Registers the volume binder's handler for pod events. For a new pod, the handler queues the pod's pending claims, with a delay if the
/// pod has no node yet. For a recycler pod, it queues the volume that is being recycled.
fn on_pods(context: &Context, claims: &Informer<PersistentVolumeClaim>, queue: &Queue) {
    let pods = context.informer::<Pod>();
    pods.add_index(BY_CLAIM, claim_keys);
    let (queue, claims) = (queue.clone(), claims.clone());
    pods.on_change(move |change| {
        let pod = change.object();
        if let Some(volume) = recycling::volume_of(pod) {
            queue.add(ObjectKey::new("", volume));
        }
        let Change::Applied { old, new } = change else {
            return;
        };
        let is_placed = !node_name(new).is_empty();
        let was_placed = old.as_ref().map(|old| !node_name(old).is_empty());
        if was_placed == Some(is_placed) {
            return;
        }
        for (name, _) in storage::claim_names(new) {
            let key = ObjectKey::new(new.namespace(), name);
            let is_waiting = claims.get(&key).is_none_or(|claim| !storage::is_bound(&claim));
            match (is_waiting, is_placed) {
                (true, true) => queue.add(key),
                (true, false) if old.is_none() => queue.add_after(key, SCHEDULING_TIME),
                _ => {}
            }
        }
    });
}

fn is_free(volume: &PersistentVolume) -> bool {
    storage::claim_ref(volume).is_none() && volume::phase(volume) == volume::AVAILABLE
}
