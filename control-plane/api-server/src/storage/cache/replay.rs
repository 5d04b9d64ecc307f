//! Resumes a watch from a revision that the cache's history no longer has, but the store does.
//!
//! The watcher is registered with the cache first. The changes up to that moment are then read from the store, one batch at a
//! time and only as fast as the client takes them. No watch on the store stays open for a client that does not read.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};

use super::{CacheEvent, Caches, GrowthBudget, Interest, KindCache, Watch};
use crate::storage::scope::Scope;
use crate::storage::store::{Entry, Revision, StoreError, StoreEvent};

/// The maximum number of revisions that are replayed to resume a watch of a single object or of one node's pods. Thousands of such watches
/// resume at once when a master fails, and listing again costs each of them far less than a scan of the store's history.
const NARROW_REPLAY_LIMIT: Revision = 1000;

/// Why a watch cannot start at a revision.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResumeError {
    #[error("the oldest revision that a watch can start from is {0}")]
    TooOld(Revision),
    #[error(transparent)]
    Store(StoreError),
}

/// A stream of batches of changes, oldest first. It ends after an error.
pub(super) type Batches = BoxStream<'static, Result<VecDeque<Arc<CacheEvent>>, ResumeError>>;

struct Replay {
    caches: Arc<Caches>,
    cache: Arc<KindCache>,
    scope: Arc<Scope>,
    /// The revision up to which changes have been read from the store.
    position: Revision,
    /// The last revision that is replayed from the store. Later changes come from the cache.
    end: Revision,
}

impl Caches {
    /// Starts a watch of the changes after `revision`, like [`KindCache::watch_after`]. If the cache no longer has those changes, it reads
    /// them from the store's history. It is not valid for a cache whose objects a webhook converts.
    pub async fn watch_after(
        self: &Arc<Self>,
        cache: &Arc<KindCache>,
        revision: Revision,
        scope: Arc<Scope>,
    ) -> Result<Watch, ResumeError> {
        if let Ok(watch) = cache.watch_after(revision, scope.clone()) {
            return Ok(watch);
        }
        let mut watch = cache.watch_from_now(scope.clone(), false);
        let oldest = match scope.interest() {
            Interest::Object(_) | Interest::Node(_) => watch.start().saturating_sub(NARROW_REPLAY_LIMIT),
            Interest::All | Interest::Namespace(_) => 0,
        };
        let oldest = oldest.max(cache.renewed());
        if revision < oldest {
            return Err(ResumeError::TooOld(oldest));
        }
        let mut replay =
            Replay { caches: self.clone(), cache: cache.clone(), scope, position: revision, end: watch.start() };
        let first = replay.next_batch().await?;
        let rest = stream::try_unfold(replay, |mut replay| async move {
            if replay.position < replay.end { Ok(Some((replay.next_batch().await?, replay))) } else { Ok(None) }
        });
        watch.replay_first(first, rest.boxed());
        Ok(watch)
    }
}

impl Replay {
    async fn next_batch(&mut self) -> Result<VecDeque<Arc<CacheEvent>>, ResumeError> {
        let _permit = self.caches.range_reads.acquire().await;
        let keys = self.scope.keys().in_store(&self.cache.prefix);
        let read = async { self.caches.store.watch(keys, self.position + 1).await?.next().await };
        let batch = read.await.map_err(|error| match error {
            StoreError::Compacted { compacted, .. } => ResumeError::TooOld(compacted),
            other => ResumeError::Store(other),
        })?;
        let mut events = VecDeque::new();
        let mut budget = GrowthBudget::default();
        for change in batch.events.iter().filter(|change| change.revision <= self.end) {
            events.extend(self.event(change, &mut budget)?.inspect(|event| event.mark_evicted()));
        }
        self.position = batch.revision;
        Ok(events)
    }

    /// Converts a change in the store to a cache event. Returns `None` if the value is not an object.
    fn event(&self, change: &StoreEvent, budget: &mut GrowthBudget) -> Result<Option<Arc<CacheEvent>>, ResumeError> {
        let is_creation = change.current.as_ref().is_some_and(|entry| entry.create_revision == entry.mod_revision);
        if !is_creation && change.previous.is_none() {
            // A compaction has taken the state before this change, without which selectors cannot be applied.
            return Err(ResumeError::TooOld(change.revision));
        }
        let mut object =
            |entry: &Option<Entry>| Some(self.cache.in_use.share(self.cache.object(entry.as_ref()?, budget)?));
        let current = object(&change.current);
        let previous = object(&change.previous);
        let is_object = current.is_some() || previous.is_some();
        Ok(is_object.then(|| Arc::new(CacheEvent::new(change.revision, current, previous))))
    }
}
