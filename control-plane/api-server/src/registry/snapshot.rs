//! A snapshot of the registry: the table of kinds and every resource by group, version and plural.
//!
//! A snapshot never changes; another one replaces it while requests run, which go on with the one that they began
//! with. Everybody who asks what there is (the verbs, discovery, OpenAPI, readers of the caches) asks here.

mod documents;

use std::sync::Arc;
use std::time::Duration;

use api_machinery::{KindTable, Status};
use arc_swap::ArcSwap;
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

/// Everything that is served at one moment.
pub(crate) struct RegistrySnapshot {
    pub table: KindTable,
    by_group: HashMap<String, HashMap<String, ByPlural>>,
    /// What custom resources come from.
    pub crds: Crds,
    /// Documents about this snapshot.
    documents: Documents,
}

impl RegistrySnapshot {
    /// The snapshot of these resources, each in all its versions. A kind whose name or plural its group has already is left
    /// out: the first one counts.
    pub fn new(resources: impl IntoIterator<Item = Arc<Resource>>, crds: Crds) -> Self {
        let mut table = KindTable::default();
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
        Self {
            table,
            by_group,
            crds,
            documents: Documents::default(),
        }
    }

    pub fn get(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.by_group.get(group)?.get(version)?.get(plural)
    }

    /// The resource in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        let version = self.table.group_resource(group, plural)?.versions.first()?;
        self.get(group, version, plural)
    }

    /// A document about what is served, made at its first use.
    ///
    /// # Errors
    /// Those of `make`.
    pub fn document<E>(
        &self,
        name: &str,
        make: impl FnOnce(&Self) -> Result<Vec<u8>, E>,
    ) -> Result<Document, E> {
        self.document_at(0, name, make)
    }

    /// A document in which others have a part: it is rebuilt when their state is another one.
    ///
    /// # Errors
    /// Those of `make`.
    pub fn document_at<E>(
        &self,
        state: u64,
        name: &str,
        make: impl FnOnce(&Self) -> Result<Vec<u8>, E>,
    ) -> Result<Document, E> {
        self.documents.get(state, name, || make(self))
    }
}

/// Holds the current snapshot.
pub(crate) struct Registry {
    snapshot: ArcSwap<RegistrySnapshot>,
    /// The revision up to which it shows every CRD of custom resources.
    revision: watch::Sender<Revision>,
}

/// How long a request waits for the snapshot to show the newest CRDs.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Registry {
    pub fn new(first: RegistrySnapshot) -> Self {
        Self {
            snapshot: ArcSwap::from_pointee(first),
            revision: watch::Sender::new(0),
        }
    }

    /// The current snapshot.
    pub fn snapshot(&self) -> Arc<RegistrySnapshot> {
        self.snapshot.load_full()
    }

    /// One resource of the current snapshot.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Resource>> {
        self.snapshot.load().get(group, version, plural).cloned()
    }

    /// One resource of the current snapshot, in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<Arc<Resource>> {
        self.snapshot.load().preferred(group, plural).cloned()
    }

    /// Publishes a new snapshot. What watches a kind that is gone or changed must be ended after that.
    pub fn replace(&self, next: RegistrySnapshot) {
        self.snapshot.store(Arc::new(next));
    }

    /// Records that every CRD up to a revision is in the snapshot.
    pub fn reached(&self, revision: Revision) {
        self.revision.send_replace(revision);
    }

    /// Notifies whenever CRDs were synced.
    pub fn changes(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Waits until the snapshot shows every CRD that was written before this call.
    ///
    /// # Errors
    /// Those of the store, and 504 where this takes too long.
    pub async fn catch_up(&self, caches: &Caches) -> Result<(), Status> {
        caches.catch_up().await.map_err(from_feed)?;
        self.settle(caches).await
    }

    /// Waits until the snapshot shows every CRD that is in its cache.
    ///
    /// # Errors
    /// 504 where this takes too long.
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
        versions.map(|version| Arc::new(Resource::built_in(kind, version, caches)))
    });
    all.collect()
}
