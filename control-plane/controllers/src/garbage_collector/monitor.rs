//! Watches every resource whose objects can be deleted, and keeps the garbage collector's ownership graph current.
//!
//! The list of resources is read from API discovery periodically, and whenever a CRD or an APIService changes. One task reads all watches,
//! so that no event of a watch can arrive after that watch was stopped.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, ObjectKey, RawEvent, shrink};
use api_machinery::scan;
use futures::stream::{self, AbortHandle, BoxStream, SelectAll};
use futures::{Stream, StreamExt};
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::graph::{Graph, Identity};
use super::uid_key;
use crate::context::Queue;
use crate::resources::{ApiResource, Discovered, Metadata, discover};

const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const API_SERVICES: &str = "apiservices.apiregistration.k8s.io";
/// The members of an object's metadata from which the graph is built. No other change wakes the garbage collector.
const GRAPH_MEMBERS: &[&str] = &["uid", "ownerReferences", "finalizers", "deletionTimestamp"];
/// The delay before API discovery is repeated after a change to the served resources, because its result may lag behind that change. The
/// delay then doubles up to the resync period.
const FIRST_RESYNC: Duration = Duration::from_secs(1);
const RESYNC: Duration = Duration::from_secs(30);
/// The minimum interval between two runs of API discovery, because an operator may install dozens of CRDs at once.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for a new watch to sync, as in upstream. One API that hangs must not stop all garbage collection.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of deleted CRDs that are remembered.
const DELETED_CRDS_LIMIT: usize = 10_000;

/// An API group and the name of a kind in it.
type GroupKind = (String, String);

/// The state that the garbage collector's watches have observed.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) graph: Mutex<Graph>,
    /// The resources as discovery last listed them.
    resources: RwLock<Vec<ApiResource>>,
    /// The names of the CRDs whose deletion was observed, by group and kind.
    deleted_crds: Mutex<HashMap<GroupKind, String>>,
    /// The deadline for the initial lists of the garbage collector's watches. Until then, the ownership graph may still lack objects. It is
    /// `None` before the first API discovery.
    syncing_until: watch::Sender<Option<Instant>>,
}

impl Observed {
    /// Waits until the garbage collector's ownership graph contains all objects that existed when its watches began, or until the timeout
    /// for that has passed.
    pub(super) async fn wait_synced(&self) {
        let mut changes = self.syncing_until.subscribe();
        loop {
            let until = *changes.borrow_and_update();
            // The sender lives in self, so waiting for a change cannot fail.
            match until {
                Some(until) if until <= Instant::now() => return,
                Some(until) => drop(timeout_at(until, changes.changed()).await),
                None => drop(changes.changed().await),
            }
        }
    }

    /// Returns the resource that served the object's kind at the last discovery.
    pub(super) fn resource(&self, object: &Identity) -> Option<ApiResource> {
        let resources = self.resources.read();
        resources.iter().find(|r| serves(r, object)).cloned()
    }

    /// Returns the name of the CRD that defined the object's kind, if that CRD was deleted.
    pub(super) fn deleted_crd(&self, object: &Identity) -> Option<String> {
        let kind = (object.group.clone(), object.kind.clone());
        self.deleted_crds.lock().get(&kind).cloned()
    }
}

pub(super) fn serves(resource: &ApiResource, object: &Identity) -> bool {
    resource.group == object.group && resource.kind == object.kind && resource.can("get")
}

/// The error for a watch of the garbage collector that has ended. The ownership graph is no longer kept current after that.
#[derive(Debug, thiserror::Error)]
#[error("the watch of {0} ended")]
pub(super) struct WatchEnded(Arc<str>);

/// Builds the garbage collector's ownership graph from scratch, and keeps it up to date by watching the discovered resources.
pub(super) async fn run(client: Client, observed: Arc<Observed>, queue: Queue) -> Result<(), WatchEnded> {
    observed.syncing_until.send_replace(None);
    *observed.graph.lock() = Graph::default();
    let changed = Arc::new(Notify::new());
    let mut discoveries = discoveries(client.clone(), changed.clone()).boxed();
    let mut monitors = Monitors {
        client,
        observed,
        queue,
        changed,
        running: HashMap::new(),
        events: SelectAll::new(),
        crds: HashMap::new(),
    };
    loop {
        tokio::select! {
            Some(found) = discoveries.next() => monitors.resync(found),
            Some((name, event)) = monitors.events.next() => match event {
                Some(event) => monitors.handle(&name, event),
                None => return Err(WatchEnded(name)),
            },
        }
        tokio::task::coop::consume_budget().await;
    }
}

/// Returns a stream of API discovery results. Discovery runs at once, after each notification of `changed`, and periodically in between.
fn discoveries(client: Client, changed: Arc<Notify>) -> impl Stream<Item = Discovered> {
    stream::unfold(Duration::ZERO, move |mut wait| {
        let (client, changed) = (client.clone(), changed.clone());
        async move {
            loop {
                let last = Instant::now();
                wait = match timeout(wait, changed.notified()).await {
                    Ok(()) => {
                        sleep_until(last + DISCOVERY_INTERVAL).await;
                        FIRST_RESYNC
                    }
                    Err(_) => (wait * 2).clamp(FIRST_RESYNC, RESYNC),
                };
                match discover(&client).await {
                    Ok(found) => return Some((found, wait)),
                    Err(status) => tracing::warn!(%status, "garbage collector: discovery failed"),
                }
            }
        }
    })
}

struct Monitors {
    client: Client,
    observed: Arc<Observed>,
    queue: Queue,
    /// Notified when the set of resources that the API serves may have changed, so that discovery runs again.
    changed: Arc<Notify>,
    /// The garbage collector's running watches, keyed by the watched resource as `PLURAL.GROUP`.
    running: HashMap<Arc<str>, Monitor>,
    /// The events of all the garbage collector's watches, merged into one stream, each with the name of its resource. `None` marks the end
    /// of that resource's watch.
    events: SelectAll<BoxStream<'static, (Arc<str>, Option<RawEvent>)>>,
    /// The group and kind that each CRD defines, keyed by the CRD's name.
    crds: HashMap<String, GroupKind>,
}

/// The garbage collector's watch of one API resource, with the objects that it has reported.
struct Monitor {
    resource: ApiResource,
    stop: AbortHandle,
    uids: HashMap<ObjectKey, String>,
    /// The objects that were known before the watch restarted, and that the new watch has not reported yet. Those that are still here when
    /// its initial list is complete count as deleted.
    unconfirmed: HashSet<ObjectKey>,
    /// The deadline for the watch's initial list, or `None` once that is complete.
    syncing_until: Option<Instant>,
}

impl Monitor {
    fn identity(&self, key: ObjectKey, uid: String) -> Identity {
        Identity {
            group: self.resource.group.clone(),
            kind: self.resource.kind.clone(),
            namespace: key.namespace,
            name: key.name,
            uid,
        }
    }

    /// Returns whether this monitor's watch should continue, given the discovery result `found`. The watch continues even if the resource's
    /// versions have changed, or if the discovery of its API group has failed.
    fn goes_on(&self, found: &Discovered) -> bool {
        let own = &self.resource;
        let mut resources = found.resources.iter();
        match resources.find(|r| r.group == own.group && r.plural == own.plural) {
            Some(now) => now.kind == own.kind && is_watched(now),
            None => found.has_failed(&own.group),
        }
    }
}

impl Monitors {
    fn resync(&mut self, mut found: Discovered) {
        let ended = self.running.iter().filter(|(_, m)| !m.goes_on(&found));
        let ended: Vec<_> = ended.map(|(name, _)| name.clone()).collect();
        for name in ended {
            self.stop(&name);
        }
        for resource in found.resources.iter().filter(|r| is_watched(r)) {
            if !self.running.contains_key(resource.name().as_str()) {
                self.start(resource);
            }
        }
        self.publish_syncing();
        found.resources.sort();
        if *self.observed.resources.read() != found.resources {
            *self.observed.resources.write() = found.resources;
            self.look_at_all_in_doubt();
        }
    }

    fn start(&mut self, resource: &ApiResource) {
        let name: Arc<str> = resource.name().into();
        let backend = self.client.backend();
        let events = if changes_discovery(&name) {
            backend.watch(&resource.group, &resource.plural)
        } else {
            backend.watch_metadata(&resource.group, &resource.plural, GRAPH_MEMBERS)
        };
        let events = match events {
            Ok(events) => events.map(Some).chain(stream::iter([None])),
            Err(status) => {
                return tracing::debug!(resource = &*name, %status, "garbage collector failed to watch resource");
            }
        };
        let (events, stop) = stream::abortable(events);
        let monitor = Monitor {
            resource: resource.clone(),
            stop,
            uids: HashMap::new(),
            unconfirmed: HashSet::new(),
            syncing_until: Some(Instant::now() + SYNC_TIMEOUT),
        };
        self.running.insert(name.clone(), monitor);
        self.events.push(events.map(move |event| (name.clone(), event)).boxed());
    }

    /// Stops watching a resource and forgets its objects. Whether they still exist is checked when their dependents are reconciled.
    fn stop(&mut self, name: &str) {
        let Some(mut monitor) = self.running.remove(name) else {
            return;
        };
        monitor.stop.abort();
        for (key, uid) in std::mem::take(&mut monitor.uids) {
            let identity = monitor.identity(key, uid);
            let affected = self.observed.graph.lock().remove(&identity);
            self.look_at(affected);
        }
        self.publish_syncing();
    }

    fn publish_syncing(&self) {
        let until = self.running.values().filter_map(|m| m.syncing_until).max();
        let until = until.unwrap_or_else(Instant::now);
        self.observed.syncing_until.send_replace(Some(until));
    }

    fn handle(&mut self, name: &str, event: RawEvent) {
        let Some(monitor) = self.running.get_mut(name) else {
            return;
        };
        match event {
            RawEvent::Applied { json } => self.apply(name, &json),
            RawEvent::Deleted { json } => {
                let deleted = self.remove(name, &ObjectKey::of_json(&json));
                if let Some(identity) = deleted {
                    self.observed.graph.lock().mark_absent(identity);
                }
            }
            RawEvent::Restarted => monitor.unconfirmed = monitor.uids.keys().cloned().collect(),
            RawEvent::Synced => {
                monitor.syncing_until = None;
                for key in std::mem::take(&mut monitor.unconfirmed) {
                    self.remove(name, &key);
                }
                self.publish_syncing();
            }
        }
        if changes_discovery(name) {
            self.changed.notify_one();
        }
    }

    fn apply(&mut self, name: &str, json: &[u8]) {
        let from_metadata = scan::from(json, &["metadata"]).unwrap_or_default();
        let metadata = Metadata::deserialize(&mut serde_json::Deserializer::from_slice(from_metadata));
        let metadata = match metadata {
            Ok(metadata) if metadata.uid.is_empty() => return,
            Ok(metadata) => metadata,
            Err(error) => {
                return tracing::error!(resource = name, %error, "garbage collector failed to decode metadata");
            }
        };
        let key = ObjectKey::new(&metadata.namespace, &metadata.name);
        let known = self.running.get(name).and_then(|m| m.uids.get(&key));
        if known.is_some_and(|uid| *uid != metadata.uid) {
            // Deleted and created again while the watch was away.
            self.remove(name, &key);
        }
        if name == CRDS {
            let text = |path: &[&str]| scan::find(json, path).and_then(scan::text).unwrap_or_default().into_owned();
            let kind = (text(&["spec", "group"]), text(&["status", "acceptedNames", "kind"]));
            self.observed.deleted_crds.lock().remove(&kind);
            self.crds.insert(key.name.clone(), kind);
        }
        let Some(monitor) = self.running.get_mut(name) else {
            return;
        };
        monitor.unconfirmed.remove(&key);
        monitor.uids.insert(key.clone(), metadata.uid.clone());
        let identity = monitor.identity(key, metadata.uid.clone());
        let affected = self.observed.graph.lock().apply(identity, metadata);
        self.look_at(affected);
    }

    fn remove(&mut self, name: &str, key: &ObjectKey) -> Option<Identity> {
        let monitor = self.running.get_mut(name)?;
        let uid = monitor.uids.remove(key)?;
        shrink(&mut monitor.uids);
        let identity = monitor.identity(key.clone(), uid);
        let affected = self.observed.graph.lock().remove(&identity);
        self.look_at(affected);
        if name == CRDS
            && let Some(kind) = self.crds.remove(&key.name)
        {
            self.crd_deleted(kind, &key.name);
        }
        Some(identity)
    }

    fn crd_deleted(&self, kind: GroupKind, name: &str) {
        let mut deleted = self.observed.deleted_crds.lock();
        if deleted.len() >= DELETED_CRDS_LIMIT {
            deleted.clear();
        }
        deleted.insert(kind, name.to_owned());
        drop(deleted);
        self.look_at_all_in_doubt();
    }

    /// Queues for garbage collection every object with an owner that is missing from the ownership graph or is deleting its dependents.
    /// This way, an object that was waiting for its owner's kind to be added to or removed from the API does not have to wait for its
    /// backoff.
    fn look_at_all_in_doubt(&self) {
        let uids = self.observed.graph.lock().in_doubt();
        self.look_at(BTreeSet::from_iter(uids));
    }

    fn look_at(&self, uids: BTreeSet<String>) {
        uids.iter().for_each(|uid| self.queue.add(uid_key(uid)));
    }
}

/// Returns whether a change to an object of this resource may change which resources there are.
fn changes_discovery(name: &str) -> bool {
    name == CRDS || name == API_SERVICES
}

/// Returns whether the garbage collector watches this resource. Events are skipped: they own nothing and have no owners, but there are many
/// of them.
fn is_watched(resource: &ApiResource) -> bool {
    let ignored = resource.plural == "events" && matches!(resource.group.as_str(), "" | "events.k8s.io");
    !ignored && ["delete", "list", "watch"].iter().all(|verb| resource.can(verb))
}
