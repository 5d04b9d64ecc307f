//! Reads from the store what a watch cache does not hold: Events, and states that are older than the cache's history.
//!
//! The store counts every key of a range, regardless of the request's limit, which makes long ranges expensive. So a range is split into
//! short ones at keys that the cache knows. The result does not depend on where it is split.

use std::sync::Arc;

use super::{CachedObject, Caches, GrowthBudget, KindCache, Page, Selected, Watch};
use crate::storage::scope::Scope;
use crate::storage::store::{Revision, StoreError};

/// The maximum number of keys in one range read.
pub(super) const RANGE_KEYS: usize = if cfg!(test) { 3 } else { 1000 };
/// The maximum total size in bytes of the objects that one range read fetches from the store. The read stops once it has reached this size.
const RANGE_BYTES: usize = 4 << 20;
/// The maximum number of concurrent range reads from the store. It is limited because each read holds its own copy of the objects in
/// memory, until that copy is deduplicated with the objects that other readers already hold.
pub(super) const RANGE_READS: usize = 4;

impl Caches {
    /// Reads the latest state of one object from the store.
    pub async fn get_stored(&self, cache: &KindCache, key: &str) -> Result<Option<Arc<CachedObject>>, StoreError> {
        let (entry, _) = self.store.get([&cache.prefix, key].concat().as_bytes()).await?;
        Ok(entry.and_then(|entry| cache.object(&entry, &mut GrowthBudget::default())))
    }

    /// Reads one page of the objects in `scope` at `revision` from the store instead of the cache. The result's count of `remaining`
    /// objects is approximate, because the keys that were not read from the store are counted as they are now, and not as they were at
    /// `revision`.
    pub async fn select_stored(
        &self,
        cache: &KindCache,
        scope: &Scope,
        page: &Page,
        revision: Revision,
    ) -> Result<Selected, StoreError> {
        let mut objects = Vec::new();
        let mut unread = 0;
        let mut budget = GrowthBudget::default();
        let mut rest = Some(scope.keys().starting_at(&page.from));
        // One more than the limit shows that there are more.
        while let Some(keys) = rest.take_if(|_| objects.len() <= page.at_most() && unread == 0) {
            let mut range = keys.in_store(&cache.prefix);
            if let Some(end) = cache.key_after(&keys, RANGE_KEYS, RANGE_BYTES) {
                range.end = [&*cache.prefix, &end].concat().into();
                rest = Some(keys.starting_at(keys.relative(&end)));
            }
            let limit = if scope.is_unfiltered() { page.limit } else { 0 };
            let _permit = self.range_reads.acquire().await;
            let read = self.store.range(range, limit, revision).await?;
            unread = usize::try_from(read.count).unwrap_or(0).saturating_sub(read.entries.len());
            let found = read.entries.iter().filter_map(|entry| cache.object(entry, &mut budget));
            let selected = found.filter(|object| scope.selects(object));
            objects.extend(selected.map(|object| cache.in_use.share(object)));
        }
        let behind = unread + objects.len().saturating_sub(page.at_most());
        objects.truncate(page.at_most());
        let remaining = || behind + rest.map_or(0, |keys| cache.count(&keys));
        Ok(Selected { objects, revision, more: behind > 0, remaining: scope.is_unfiltered().then(remaining) })
    }

    /// Starts a watch of future changes, like [`KindCache::watch_from_now`]. With `initial`, the watch first sends the existing objects. If
    /// `cache` does not keep its objects in memory, they are read from the store.
    pub async fn watch_from_now(
        &self,
        cache: &KindCache,
        scope: Arc<Scope>,
        initial: bool,
    ) -> Result<Watch, StoreError> {
        let mut watch = cache.watch_from_now(scope.clone(), initial);
        if let Some(revision) = watch.complete.filter(|_| !cache.holds_objects()) {
            let existing = self.select_stored(cache, &scope, &Page::default(), revision).await?;
            watch.existing = existing.objects.into_iter();
        }
        Ok(watch)
    }
}

#[cfg(test)]
mod tests;
