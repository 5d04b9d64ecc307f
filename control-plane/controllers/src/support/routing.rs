//! Routes each change of a pod to the queue of the owner that must be reconciled.

use std::collections::HashSet;
use std::sync::Arc;

use api_client::{Change, Informer, Kind, ObjectKey, SelectorIndex};
use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use parking_lot::Mutex;

use super::{Batcher, Expectations, Meta, Selector, controller_of};
use crate::context::Context;
use crate::error::Outcome;

/// The name of the index of objects without a controller, by namespace.
const ORPHANS: &str = "orphans";

/// Adds the informer index that [`owned_and_orphans`] needs to find the objects of this kind that have no controller.
pub(crate) fn index_orphans<K: Kind>(dependents: &Informer<K>) {
    dependents.add_index(ORPHANS, orphan_namespace::<K>);
}

/// Returns the keys of an object in the index [`ORPHANS`]: its namespace if it has no controlling owner, and otherwise none.
fn orphan_namespace<K: Kind>(object: &K) -> Vec<String> {
    if controller_of(object).is_some() { Vec::new() } else { vec![Meta::namespace(object).to_owned()] }
}

/// Returns the pods or other dependents that `owner` owns, and the orphans that it may adopt because they match `selector` and have no
/// controller.
pub(crate) fn owned_and_orphans<O: Kind, K: Kind>(
    dependents: &Informer<K>,
    owner: &O,
    selector: &Selector,
) -> Vec<Arc<K>> {
    // Orphans first: an object whose adoption arrives between the two reads must not be missed by both.
    let mut orphans = orphans(dependents, Meta::namespace(owner), selector);
    let mut all = dependents.by_owner(Meta::uid(owner));
    if !orphans.is_empty() {
        // Such an object is in both lists, and so is an orphan that names the owner without `controller`.
        let owned: HashSet<&str> = all.iter().map(|object| Meta::uid(object.as_ref())).collect();
        orphans.retain(|orphan| !owned.contains(Meta::uid(orphan.as_ref())));
    }
    all.extend(orphans);
    all
}

/// Returns the objects that match the selector and have no controller.
pub(crate) fn orphans<K: Kind>(dependents: &Informer<K>, namespace: &str, selector: &Selector) -> Vec<Arc<K>> {
    if dependents.count_by_index(ORPHANS, namespace) > 0
        && let Some(required) = selector.required()
    {
        return dependents
            .select(namespace, &required, |object| object.controller.is_none() && selector.matches(&object.labels));
    }
    Vec::new()
}

/// An index that finds the objects whose label selectors may match a given set of labels.
#[derive(Clone)]
pub(crate) struct Selectors<O> {
    owners: Informer<O>,
    index: Arc<Mutex<SelectorIndex>>,
}

impl<O: Kind> Selectors<O> {
    /// Builds an index that finds owners of kind `O` by their label selectors, and keeps it current. Call this before registering the event
    /// handlers that queue the owners. Each owner is then indexed before its first reconciliation reads the objects that it selects, so no
    /// change to those objects is missed.
    pub(crate) fn new(context: &Context, selector: fn(&O) -> Outcome<Selector>) -> Self {
        let (owners, index) = (context.informer::<O>(), Arc::<Mutex<SelectorIndex>>::default());
        let updated = index.clone();
        owners.on_change(move |change| {
            let selector = match change {
                Change::Applied { new, .. } => selector(new).ok(),
                Change::Deleted(_) => None,
            };
            let required = selector.as_ref().and_then(Selector::required);
            updated.lock().set(&ObjectKey::of(change.object().as_ref()), required.as_deref());
        });
        Self { owners, index }
    }

    pub(crate) fn candidates(&self, namespace: &str, labels: &Labels) -> Vec<Arc<O>> {
        let keys = self.index.lock().candidates(namespace, labels);
        keys.iter().filter_map(|key| self.owners.get(key)).collect()
    }
}

/// Returns the owner that an owner reference points to, if it is of kind `O` and its UID matches the reference.
pub(crate) fn resolve<O: Kind>(owners: &Informer<O>, namespace: &str, reference: &OwnerReference) -> Option<Arc<O>> {
    let owner = owners.get(&resolve_key(owners, namespace, reference)?);
    owner.filter(|o| Meta::uid(o.as_ref()) == reference.uid)
}

/// Returns the key of the owner that `reference` points to, if that owner is of kind `O` and still has the same UID. Unlike [`resolve`], it
/// does not parse the owner.
fn resolve_key<O: Kind>(owners: &Informer<O>, namespace: &str, reference: &OwnerReference) -> Option<ObjectKey> {
    if reference.kind != O::KIND || reference.api_version.split('/').next() != O::API_VERSION.split('/').next() {
        return None;
    }
    let key = ObjectKey::new(namespace, &reference.name);
    (*owners.metadata(&key)?.uid == *reference.uid).then_some(key)
}

/// Queues the owner (of kind `O`) of every dependent that changes, and updates `expectations`. For an orphan, it queues every owner whose
/// selector matches. Like [`Selectors::new`], it must be called before the owners' own handlers are registered.
pub(crate) fn route_dependents<O: Kind, K: Kind>(
    context: &Context,
    queue: &Batcher,
    expectations: Arc<Expectations>,
    selector: fn(&O) -> Outcome<Selector>,
) {
    let owners = context.informer::<O>();
    let dependents = context.informer::<K>();
    index_orphans(&dependents);
    let selectors = Selectors::new(context, selector);
    // An owner that is replaced before its key is reconciled must not wait for the dependents of its predecessor.
    let outdated = expectations.clone();
    owners.on_change(move |change| {
        let is_gone = match change {
            Change::Applied { old, new } => {
                old.as_ref().is_some_and(|old| Meta::uid(old.as_ref()) != Meta::uid(new.as_ref()))
            }
            Change::Deleted(_) => true,
        };
        if is_gone {
            outdated.forget(&ObjectKey::of(change.object().as_ref()));
        }
    });
    let queue = queue.clone();
    dependents.on_change(move |change| {
        let object = change.object().as_ref();
        let namespace = Meta::namespace(object);
        let owner_key = |object: &K| resolve_key(&owners, namespace, controller_of(object)?);
        let key = owner_key(object);
        match change {
            Change::Deleted(_) => {
                if let Some(key) = &key {
                    expectations.deletion_observed(key, Meta::uid(object));
                }
            }
            Change::Applied { old, .. } => {
                if let Some(key) = &key {
                    if Meta::is_deleting(object) {
                        expectations.deletion_observed(key, Meta::uid(object));
                    }
                    if old.is_none() {
                        expectations.creation_observed(key);
                    }
                }
                if let Some(former) = old.as_ref().and_then(|old| owner_key(old)).filter(|k| Some(k) != key.as_ref()) {
                    queue.add(former);
                }
                let moved = old.as_ref().is_none_or(|old| {
                    Meta::labels(old.as_ref()) != Meta::labels(object)
                        || controller_of(old.as_ref()).is_some() != controller_of(object).is_some()
                });
                if controller_of(object).is_none() && moved && !Meta::is_deleting(object) {
                    for owner in selectors.candidates(namespace, Meta::labels(object)) {
                        if selector(&owner).is_ok_and(|s| !s.is_empty() && s.matches(Meta::labels(object))) {
                            queue.add(ObjectKey::of(owner.as_ref()));
                        }
                    }
                }
            }
        }
        queue_some(&queue, key);
    });
}

/// Queues the owner (of kind `O`) of every pod that changes, and updates `expectations`. It is [`route_dependents`] with pods as the
/// dependents.
pub(crate) fn route_pods<O: Kind>(
    context: &Context,
    queue: &Batcher,
    expectations: Arc<Expectations>,
    selector: fn(&O) -> Outcome<Selector>,
) {
    route_dependents::<O, Pod>(context, queue, expectations, selector);
}

fn queue_some(queue: &Batcher, key: Option<ObjectKey>) {
    if let Some(key) = key {
        queue.add(key);
    }
}
