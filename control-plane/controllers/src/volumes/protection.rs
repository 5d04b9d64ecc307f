//! The protection controllers: an object that is in use is deleted only when nothing uses it any more.
//!
//! Admission adds a finalizer to every new claim, volume and VolumeAttributesClass. These controllers remove it from a deleted object that
//! is no longer used, and add it to objects that were created without admission.
//!
//! Upstream: `pkg/controller/volume/pvcprotection`.

mod attributes_classes;
mod claims;
mod volumes;

use api_client::{Client, Informer, Kind, ObjectKey};

use crate::context::{Context, Queue};
use crate::error::Outcome;
use crate::support::{Meta, set_finalizer};

pub(crate) use attributes_classes::start as start_attributes_classes;
pub(crate) use claims::start as start_claims;
pub(crate) use volumes::start as start_volumes;

/// Returns whether the finalizer must be added or removed: it is missing on an object that is not being deleted, or still present on one
/// that is.
fn is_unsettled(object: &impl Meta, finalizer: &str) -> bool {
    object.is_deleting() == object.has_finalizer(finalizer)
}

/// Returns the informer for kind `K`, whose objects `finalizer` protects from deletion while they are in use. Also registers a handler that
/// queues a changed object if that finalizer must be added to it or may have to be removed.
fn watch<K: Kind>(context: &Context, queue: &Queue, finalizer: &'static str) -> Informer<K> {
    let informer = context.informer::<K>();
    let queue = queue.clone();
    informer.on_change(move |change| {
        let object = change.object().as_ref();
        if is_unsettled(object, finalizer) {
            queue.add(ObjectKey::of(object));
        }
    });
    informer
}

/// Adds the finalizer to an object that is not being deleted, or removes it from one that is being deleted and is no longer in use.
async fn settle<K: Kind>(client: &Client, object: &K, finalizer: &str) -> Outcome {
    set_finalizer(client, object, finalizer, !object.is_deleting()).await
}
