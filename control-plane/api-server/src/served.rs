//! What is served, as one picture: the table of kinds and every resource by its place in URLs.
//!
//! The picture never changes; another one takes its place while requests run, which go on with the one that they began
//! with. Everybody who asks what there is (the verbs, discovery, OpenAPI, readers of the caches) asks here.

mod documents;

use std::sync::Arc;
use std::time::Duration;

use api_machinery::{KindTable, Status};
use arc_swap::ArcSwap;
use foldhash::{HashMap, HashMapExt};
use tokio::sync::watch;

use crate::cache::Caches;
use crate::definitions::{self, Known};
use crate::errors::from_feed;
use crate::resource::Resource;
use crate::store::Revision;
use documents::Documents;

pub(crate) use documents::Document;

type ByPlural = HashMap<String, Arc<Resource>>;

/// One picture.
pub(crate) struct Served {
    pub table: KindTable,
    by_group: HashMap<String, HashMap<String, ByPlural>>,
    /// What custom resources come from.
    pub definitions: Known,
    /// Documents about this picture.
    documents: Documents,
}

impl Served {
    /// The picture of these resources, each in all its versions. A kind whose name or plural its group has already is left
    /// out: the first one counts.
    pub fn new(resources: impl IntoIterator<Item = Arc<Resource>>, definitions: Known) -> Self {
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
            definitions,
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

    /// A document in which others have a part: it is made anew when their state is another one.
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

/// Where the present picture hangs.
pub(crate) struct Serving {
    picture: ArcSwap<Served>,
    /// The revision up to which it shows every definition of custom resources.
    revision: watch::Sender<Revision>,
}

/// How long a request waits for the picture to show the newest definitions.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(3);

impl Serving {
    pub fn new(first: Served) -> Self {
        Self {
            picture: ArcSwap::from_pointee(first),
            revision: watch::Sender::new(0),
        }
    }

    /// The present picture.
    pub fn picture(&self) -> Arc<Served> {
        self.picture.load_full()
    }

    /// One resource of the present picture.
    pub fn resource(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Resource>> {
        self.picture.load().get(group, version, plural).cloned()
    }

    /// One resource of the present picture, in its preferred version.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<Arc<Resource>> {
        self.picture.load().preferred(group, plural).cloned()
    }

    /// Hangs another one in its place. What watches a kind that is gone or changed must be ended after that.
    pub fn replace(&self, next: Served) {
        self.picture.store(Arc::new(next));
    }

    /// Tells that every definition up to a revision is in the picture.
    pub fn reached(&self, revision: Revision) {
        self.revision.send_replace(revision);
    }

    /// Tells whenever definitions were taken up.
    pub fn changes(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Waits until the picture shows every definition that was written before this call.
    ///
    /// # Errors
    /// Those of the store, and 504 where this takes too long.
    pub async fn catch_up(&self, caches: &Caches) -> Result<(), Status> {
        caches.catch_up().await.map_err(from_feed)?;
        self.settle(caches).await
    }

    /// Waits until the picture shows every definition that is in its cache.
    ///
    /// # Errors
    /// 504 where this takes too long.
    pub async fn settle(&self, caches: &Caches) -> Result<(), Status> {
        let wanted = caches.at_prefix(definitions::PREFIX).changed();
        let mut revision = self.revision.subscribe();
        let reached = revision.wait_for(|revision| *revision >= wanted);
        match tokio::time::timeout(CATCH_UP_LIMIT, reached).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::timeout("new definitions are still being read", 1)),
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
