//! A snapshot of the registry: the table of kinds and every resource by group, version and plural.
//!
//! A snapshot is immutable. When a new one replaces it, running requests keep the one that they began with. The request handlers,
//! discovery, OpenAPI and the readers of the caches all look up resources here.

mod documents;

use std::sync::Arc;
use std::time::Duration;

use api_machinery::{KindTable, Status};
use arc_swap::ArcSwap;
use features::Features;
use foldhash::{HashMap, HashMapExt};
use tokio::sync::watch;

use crate::registry::crd::Crds;
use crate::registry::{Resource, crd};
use crate::storage::cache::Caches;
use crate::storage::errors::from_feed;
use crate::storage::store::Revision;
use documents::Documents;

pub(crate) use documents::Document;

type ByPlural = HashMap<String, Arc<Resource>>;

/// A snapshot of all kinds and resources that the API server serves at one moment.
pub(crate) struct RegistrySnapshot {
    pub table: KindTable,
    by_group: HashMap<String, HashMap<String, ByPlural>>,
    /// The CRDs that define the custom resources.
    pub crds: Crds,
    /// The cached discovery and OpenAPI documents that describe this snapshot.
    documents: Documents,
}

impl RegistrySnapshot {
    /// Builds a snapshot of the resources, each in all its versions. If two kinds of a group have the same name or plural, only the first
    /// is included.
    pub fn new(resources: impl IntoIterator<Item = Arc<Resource>>, crds: Crds, features: Features) -> Self {
        let mut table = KindTable::empty(features);
        let mut by_group: HashMap<String, HashMap<String, ByPlural>> = HashMap::new();
        for resource in resources {
            let kind = &resource.kind;
            let known = table.resource(&kind.group, &resource.version, &kind.plural);
            let is_known = known.is_some_and(|known| Arc::ptr_eq(known, kind));
            if is_known || table.insert(kind.clone()).is_ok() {
                let versions = by_group.entry(kind.group.to_string()).or_default();
                let by_plural = versions.entry(resource.version.clone()).or_default();
                by_plural.insert(kind.plural.to_string(), resource);
            }
        }
        Self { table, by_group, crds, documents: Documents::default() }
    }

    pub fn get(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.by_group.get(group)?.get(version)?.get(plural)
    }

    pub fn has_built_in(&self, group: &str, version: &str) -> bool {
        let resources = self.by_group.get(group).and_then(|versions| versions.get(version));
        resources.is_some_and(|resources| resources.values().any(|resource| !resource.kind.is_custom()))
    }

    /// Returns the resource with this group and plural name in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        let version = self.table.group_resource(group, plural)?.versions.first()?;
        self.get(group, version, plural)
    }

    /// Returns the cached document `name`, such as a discovery or OpenAPI document, building it with `make` on first use. `state` identifies
    /// its inputs other than this snapshot, and the document is rebuilt whenever `state` changes.
    ///
    /// # Errors
    ///
    /// Returns the error of `make`.
    pub fn document<E>(
        &self,
        state: u64,
        name: &str,
        make: impl FnOnce(&Self) -> Result<Vec<u8>, E>,
    ) -> Result<Document, E> {
        self.documents.get(state, name, || make(self))
    }
}

/// The registry of the kinds and resources that the API server serves. It holds their current [`RegistrySnapshot`].
pub(crate) struct Registry {
    snapshot: ArcSwap<RegistrySnapshot>,
    /// The channel that publishes the store revision up to which the registry's current snapshot reflects all changes of CRDs.
    revision: watch::Sender<Revision>,
}

/// How long a request waits for the registry's snapshot of served resources to include the newest CRDs.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Registry {
    pub fn new(first: RegistrySnapshot) -> Self {
        Self { snapshot: ArcSwap::from_pointee(first), revision: watch::Sender::new(0) }
    }

    /// The current snapshot.
    pub fn snapshot(&self) -> Arc<RegistrySnapshot> {
        self.snapshot.load_full()
    }

    /// Looks up a served API resource by group, version and plural name in the registry's current snapshot.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Resource>> {
        self.snapshot.load().get(group, version, plural).cloned()
    }

    /// Looks up a resource in the current registry snapshot, and returns it in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<Arc<Resource>> {
        self.snapshot.load().preferred(group, plural).cloned()
    }

    /// Replaces the registry's snapshot of the served API resources with `next`. The caller must then end the watches of kinds that were
    /// removed or changed.
    pub fn replace(&self, next: RegistrySnapshot) {
        self.snapshot.store(Arc::new(next));
    }

    /// Records that the registry's snapshot reflects all changes of CRDs up to `revision`.
    pub fn reached(&self, revision: Revision) {
        self.revision.send_replace(revision);
    }

    /// Returns a receiver that is notified whenever CRDs have been synced into the registry.
    pub fn changes(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Waits until the snapshot reflects every CRD that was written before this call.
    ///
    /// # Errors
    ///
    /// Returns the store's errors, and 504 on timeout.
    pub async fn catch_up(&self, caches: &Caches) -> Result<(), Status> {
        caches.catch_up().await.map_err(from_feed)?;
        self.settle(caches).await
    }

    /// Waits until the registry's current snapshot of the served resources reflects every CRD in the watch cache.
    ///
    /// # Errors
    ///
    /// Returns 504 on timeout.
    pub async fn settle(&self, caches: &Caches) -> Result<(), Status> {
        let wanted = caches.at_prefix(crd::PREFIX).changed();
        let mut revision = self.revision.subscribe();
        let reached = revision.wait_for(|revision| *revision >= wanted);
        match tokio::time::timeout(CATCH_UP_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::timeout("new CRDs are still being synced", 1)),
        }
    }
}

/// The resources of built-in kinds, in the table's order.
pub(crate) fn built_in(kinds: &KindTable, caches: &Caches) -> Vec<Arc<Resource>> {
    let all = kinds.iter().flat_map(|kind| {
        let versions = kind.versions.iter();
        versions.map(|version| Arc::new(Resource::built_in(kind, version, caches, kinds.features())))
    });
    all.collect()
}
