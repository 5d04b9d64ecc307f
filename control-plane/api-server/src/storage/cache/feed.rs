//! Feeds all caches from one watch on the store, and reports their revision.
//!
//! At startup, it loads the state at a slightly older revision and replays the changes since then, so that clients can resume their watches
//! after a restart of the server.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_machinery::{KindTable, STORAGE_ROOT};
use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::KindCache;
use super::object::NODE_FIELD;
use super::objects::{Layout, Objects};
use super::packed::SECRETS_PREFIX;
use super::parsed::Parsed;
use super::stored::{RANGE_KEYS, RANGE_READS};
use crate::storage::event_ttl::EVENTS_PREFIX;
use crate::storage::scope::ReadRevision;
use crate::storage::store::{KeyRange, Revision, Store, StoreError, StoreEvent};

/// The number of most recent store revisions that the watch caches replay at startup.
const PREHISTORY_REVISIONS: Revision = 1000;
/// The number of Secrets that are fetched in one range read. Secrets are often large, and the whole response stays in memory until it has
/// been converted to the cache's compact form.
const SECRETS_PER_RANGE: usize = 100;
/// How long the task that fills the watch caches from the store waits before it retries, when the store is unavailable.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// All watch caches.
pub(crate) struct Caches {
    pub(super) store: Arc<dyn Store>,
    /// The permits that limit how many range reads of the store run at once for clients.
    pub(super) range_reads: Semaphore,
    pub parsed: Parsed,
    /// The caches by key prefix. A custom resource's cache is created when its first key or reader appears.
    kinds: RwLock<BTreeMap<String, Arc<KindCache>>>,
    /// The store key prefixes of the built-in kinds.
    built_in: BTreeSet<String>,
    /// The revision at which the history of a watch cache begins if that cache is created after startup. This is safe because no key that
    /// still lacks a cache has changed after this revision.
    loaded: AtomicU64,
    /// The store revision that the caches have reached. It is a copy of `applied`, for readers that do not need to wait for a revision.
    revision: Arc<AtomicU64>,
    /// The oldest revision whose state has not been compacted.
    oldest: AtomicU64,
    applied: watch::Sender<Revision>,
}

/// The reason why the caches did not reach a revision.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error("the watch cache is at revision {current}, behind {wanted}")]
    Behind { wanted: Revision, current: Revision },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// How long a read waits for the cache to reach its revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

impl Caches {
    /// Creates an empty cache for each built-in kind in `table` that is kept in the store.
    pub fn new(store: Arc<dyn Store>, table: &KindTable) -> Self {
        let revision = Arc::new(AtomicU64::new(0));
        let mut kinds = BTreeMap::new();
        for kind in table.iter() {
            let Some(prefix) = kind.storage_list_prefix(None) else {
                continue;
            };
            let indexed = kind.selectable_fields.iter().any(|f| f.label == NODE_FIELD);
            let layout = if indexed {
                Layout::ByNode
            } else if prefix == EVENTS_PREFIX {
                Layout::KeysOnly
            } else {
                Layout::Whole
            };
            let cache = KindCache::new(prefix.clone(), layout, revision.clone(), 0);
            kinds.insert(prefix, Arc::new(cache));
        }
        Self {
            store,
            range_reads: Semaphore::new(RANGE_READS),
            parsed: Parsed::default(),
            built_in: kinds.keys().cloned().collect(),
            kinds: RwLock::new(kinds),
            loaded: AtomicU64::new(0),
            revision,
            oldest: AtomicU64::new(0),
            applied: watch::Sender::new(0),
        }
    }

    /// Returns the cache of the kind whose store keys begin with `prefix`, which includes the trailing slash.
    pub fn by_prefix(&self, prefix: &str) -> Option<Arc<KindCache>> {
        self.kinds.read().get(prefix).cloned()
    }

    /// Returns whether the store key prefix `prefix` is reserved for built-in kinds. A custom resource may not use such a prefix, because
    /// its objects would be stored among those of a built-in kind. The prefixes of custom resources are recognized by their API group,
    /// which always contains a dot.
    pub fn is_reserved(&self, prefix: &str) -> bool {
        let is_custom = custom_resource(&format!("{prefix}a")).is_some();
        !is_custom || self.built_in.contains(prefix)
    }

    /// Returns the cache of a key prefix, creating it if it does not exist yet.
    pub fn at_prefix(&self, prefix: &str) -> Arc<KindCache> {
        if let Some(cache) = self.by_prefix(prefix) {
            return cache;
        }
        let make = || {
            // Whatever was written below the prefix since then would have made the cache.
            let since = self.loaded.load(Ordering::Acquire);
            KindCache::new(prefix.to_owned(), Layout::Whole, self.revision.clone(), since).into()
        };
        let mut kinds = self.kinds.write();
        kinds.entry(prefix.to_owned()).or_insert_with(make).clone()
    }

    pub fn all(&self) -> Vec<Arc<KindCache>> {
        self.kinds.read().values().cloned().collect()
    }

    /// Frees the caches that no CRD uses and that hold neither objects nor changes. Returns their prefixes.
    pub fn remove_unused(&self) -> BTreeSet<String> {
        let mut removed = BTreeSet::new();
        self.kinds.write().retain(|prefix, cache| {
            if self.built_in.contains(prefix) || Arc::strong_count(cache) > 1 {
                return true;
            }
            let Some(since) = cache.empty_since() else {
                return true;
            };
            self.loaded.fetch_max(since, Ordering::AcqRel);
            cache.end_watches();
            removed.insert(prefix.clone());
            false
        });
        removed
    }

    /// Returns the revision up to which the caches contain every change.
    pub fn revision(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    /// Waits until the caches hold everything that was written before this call. Returns the store revision that it waited for.
    pub async fn catch_up(&self) -> Result<Revision, FeedError> {
        let revision = self.store.read_index().await?;
        self.wait_for(revision).await?;
        Ok(revision)
    }

    /// Waits until the caches have reached a revision.
    pub async fn wait_for(&self, wanted: Revision) -> Result<(), FeedError> {
        if self.revision() >= wanted {
            return Ok(());
        }
        let mut applied = self.applied.subscribe();
        let reached = tokio::time::timeout(CATCH_UP_TIMEOUT, applied.wait_for(|r| *r >= wanted)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(FeedError::Behind { wanted, current: self.revision() }),
        }
    }

    /// Waits until the caches are as recent as `read_revision` requires.
    pub async fn wait_until_fresh(&self, read_revision: ReadRevision) -> Result<(), FeedError> {
        if self.store.is_stalled() {
            return Err(StoreError::Unavailable("this master's data is damaged; use another master".into()).into());
        }
        match read_revision {
            ReadRevision::Any => Ok(()),
            ReadRevision::Newest => self.catch_up().await.map(drop),
            ReadRevision::NotOlderThan(revision) | ReadRevision::At(revision) => {
                // A client may name a revision that will never come.
                flow_control::release_while(self.wait_for(revision)).await
            }
        }
    }

    /// Compacts the history before `revision`, in the caches and in the store.
    pub async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        let done = self.store.compact(revision).await;
        let oldest = match &done {
            Ok(()) => revision,
            // Another server was there before.
            Err(StoreError::Compacted { compacted, .. }) => *compacted,
            Err(_) => return done,
        };
        self.oldest.fetch_max(oldest, Ordering::AcqRel);
        done
    }

    /// Returns whether the caches can still serve the state at `revision`.
    pub fn remembers(&self, revision: Revision) -> bool {
        revision >= self.oldest.load(Ordering::Acquire)
    }

    /// Loads the objects of all kinds from the store into the caches, and keeps the caches current. It runs until `stop` is cancelled or
    /// the store is closed.
    pub async fn run(&self, stop: CancellationToken) {
        let mut position = None;
        let mut prehistory = PREHISTORY_REVISIONS;
        loop {
            let outcome = tokio::select! {
                () = stop.cancelled() => return,
                outcome = self.watch_source(&mut position, prehistory) => outcome,
            };
            // The history may be damaged. A replay must skip nothing, so the next load takes the newest revision.
            if matches!(outcome, Err(StoreError::Compacted { .. } | StoreError::Internal(_))) {
                prehistory = 0;
            }
            match outcome {
                Err(StoreError::Compacted { .. }) => position = None,
                Err(StoreError::Closed) => return,
                Err(error) => {
                    tracing::warn!(%error, "watch cache lost its watch on the store; restarting it")
                }
                Ok(()) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(RETRY_AFTER) => {}
            }
        }
    }

    async fn watch_source(&self, position: &mut Option<Revision>, prehistory: Revision) -> Result<(), StoreError> {
        let mut at = match *position {
            Some(at) => at,
            None => self.load(prehistory).await?,
        };
        *position = Some(at);
        let mut changes = self.store.watch_for_cache(KeyRange::prefix(STORAGE_ROOT.as_bytes()), at + 1).await?;
        loop {
            let batch = changes.next().await?;
            self.apply(batch.events);
            at = at.max(batch.revision);
            *position = Some(at);
            self.publish(at);
        }
    }

    fn publish(&self, revision: Revision) {
        self.revision.store(revision, Ordering::Release);
        self.applied.send_replace(revision);
    }

    async fn load(&self, prehistory: Revision) -> Result<Revision, StoreError> {
        let newest = self.store.read_index().await?;
        let wanted = newest.saturating_sub(prehistory).max(1);
        let read_at = async |at| self.read_all(at).await.map(|loaded| (at, loaded));
        let mut read = read_at(wanted).await;
        if let Err(StoreError::Compacted { compacted, .. }) = read {
            read = read_at(compacted.clamp(wanted, newest)).await;
        }
        let (at, mut loaded) = match read {
            Err(StoreError::Compacted { .. }) => self.read_while_changing().await?,
            read => read?,
        };
        self.loaded.store(at, Ordering::Release);
        // A cache that was still empty may have been removed meanwhile.
        let _in_use: Vec<_> = loaded.keys().map(|prefix| self.at_prefix(prefix)).collect();
        for cache in self.all() {
            let objects = loaded.remove(&cache.prefix);
            cache.replace(objects.unwrap_or_else(|| Objects::new(cache.layout)), at);
        }
        if at >= newest {
            self.publish(at);
        }
        Ok(at)
    }

    /// Reads all objects although no revision lasts that long, as in a nearly full store. Each range is read at the newest revision, and
    /// then corrected by the last change of each key. Returns the revision whose state that gives.
    async fn read_while_changing(&self) -> Result<(Revision, BTreeMap<String, Objects>), StoreError> {
        let start = self.store.read_index().await?;
        let mut changes = self.store.watch_for_cache(KeyRange::prefix(STORAGE_ROOT.as_bytes()), start + 1).await?;
        let (reached, mut last_changes) = (watch::Sender::new(start), BTreeMap::new());
        let follow = async {
            loop {
                let batch = match changes.next().await {
                    Ok(batch) => batch,
                    Err(error) => return error,
                };
                last_changes.extend(batch.events.into_iter().map(|event| (event.key, event.current)));
                reached.send_modify(|at| *at = batch.revision.max(*at));
            }
        };
        let read = async {
            let loaded = self.read_all(0).await?;
            let end = self.store.read_index().await?;
            drop(reached.subscribe().wait_for(|at| *at >= end).await);
            Ok::<_, StoreError>(loaded)
        };
        let mut loaded = tokio::select! {
            loaded = read => loaded?,
            error = follow => return Err(error),
        };
        let mut budget = super::GrowthBudget::default();
        for (key, entry) in last_changes {
            let Some((cache, rest)) = self.owner(&key) else { continue };
            let objects = loaded.entry(cache.prefix.clone()).or_insert_with(|| Objects::new(cache.layout));
            match entry.and_then(|entry| cache.object(&entry, &mut budget)) {
                Some(object) => objects.insert(&object),
                None => objects.remove(rest),
            };
        }
        let at = *reached.borrow();
        Ok((at, loaded))
    }

    /// Reads all objects at `revision`, grouped by key prefix. It first lists only the keys, so that it can then fetch the values in many
    /// small range requests. With a `revision` of 0, each of those reads the newest state.
    async fn read_all(&self, revision: Revision) -> Result<BTreeMap<String, Objects>, StoreError> {
        let keys = self.store.keys(KeyRange::prefix(STORAGE_ROOT.as_bytes()), revision).await?;
        let mut loaded = BTreeMap::new();
        let mut rest = keys.as_slice();
        while let Some(first) = rest.first() {
            let Some((cache, _)) = self.owner(first) else {
                rest = &rest[1..];
                continue;
            };
            let own = rest.partition_point(|key| key.starts_with(cache.prefix.as_bytes()));
            loaded.insert(cache.prefix.clone(), self.read_kind(&cache, &rest[..own], revision).await?);
            rest = &rest[own..];
        }
        Ok(loaded)
    }

    async fn read_kind(&self, cache: &KindCache, keys: &[Bytes], revision: Revision) -> Result<Objects, StoreError> {
        let mut objects = Objects::new(cache.layout);
        if !cache.holds_objects() {
            let keys = keys.iter().flat_map(|key| std::str::from_utf8(&key[cache.prefix.len()..]));
            keys.for_each(|key| objects.insert_key(key));
            return Ok(objects);
        }
        let at_once = if cache.prefix == SECRETS_PREFIX { SECRETS_PER_RANGE } else { RANGE_KEYS };
        let mut budget = super::GrowthBudget::default();
        for keys in keys.chunks(at_once) {
            let range = KeyRange { start: keys[0].clone(), end: [&keys[keys.len() - 1][..], b"\0"].concat().into() };
            let entries = self.store.range(range, 0, revision).await?.entries;
            for object in entries.iter().filter_map(|entry| cache.object(entry, &mut budget)) {
                objects.insert(&object);
            }
        }
        Ok(objects)
    }

    /// Returns the cache that a store key belongs to, and the rest of the key after that cache's prefix.
    fn owner<'k>(&self, key: &'k [u8]) -> Option<(Arc<KindCache>, &'k str)> {
        let key = std::str::from_utf8(key).ok()?;
        let below = (Bound::Unbounded, Bound::Included(key));
        if let Some((prefix, cache)) = self.kinds.read().range::<str, _>(below).next_back()
            && let Some(rest) = key.strip_prefix(prefix.as_str())
        {
            return Some((cache.clone(), rest));
        }
        let (prefix, rest) = custom_resource(key)?;
        Some((self.at_prefix(prefix), rest))
    }

    fn apply(&self, events: Vec<StoreEvent>) {
        if let [event] = events.as_slice() {
            if let Some((cache, _)) = self.owner(&event.key) {
                cache.apply(&events);
            }
            return;
        }
        let mut by_kind: Vec<(Arc<KindCache>, Vec<StoreEvent>)> = Vec::new();
        for event in events {
            let Some((cache, _)) = self.owner(&event.key) else {
                continue;
            };
            match by_kind.iter_mut().find(|(c, _)| Arc::ptr_eq(c, &cache)) {
                Some((_, events)) => events.push(event),
                None => by_kind.push((cache, vec![event])),
            }
        }
        for (cache, events) in by_kind {
            cache.apply(&events);
        }
    }
}

/// The key prefix of a custom resource.
pub(crate) fn custom_prefix(group: &str, plural: &str) -> String {
    format!("{STORAGE_ROOT}/{group}/{plural}/")
}

/// Splits the key of a custom resource, `/registry/GROUP/PLURAL/…`, after the plural. Returns `None` for other keys. They can be told apart
/// because only the keys of custom resources have a group with a dot.
fn custom_resource(key: &str) -> Option<(&str, &str)> {
    let below = key.strip_prefix(STORAGE_ROOT)?.strip_prefix('/')?;
    let (group, rest) = below.split_once('/')?;
    let (_, rest) = rest.split_once('/')?;
    let is_custom = group.contains('.') && !rest.is_empty();
    is_custom.then(|| key.split_at(key.len() - rest.len()))
}

#[cfg(test)]
mod tests {

    use features::Features;

    use super::*;
    use crate::storage::memory::MemoryStore;
    use crate::storage::scope::Scope;
    use crate::storage::store::{Entry, Op, Txn};

    #[test]
    fn keys_of_custom_resources_are_recognized_by_their_group() {
        for (key, expect) in [
            ("/registry/example.com/widgets/ns/a", Some(("/registry/example.com/widgets/", "ns/a"))),
            ("/registry/example.com/widgets/a", Some(("/registry/example.com/widgets/", "a"))),
            ("/registry/example.com/widgets/", None),
            ("/registry/example.com/widgets", None),
            ("/registry/ranges/serviceips/a", None),
            ("/other/example.com/widgets/a", None),
        ] {
            assert_eq!(custom_resource(key), expect, "{key}");
        }
    }

    #[test]
    fn watch_cache_of_a_custom_resource_is_removed_once_it_has_no_objects_history_or_users() {
        let caches = Caches::new(Arc::new(MemoryStore::default()), &KindTable::of(Features::NEWEST));
        let prefix = custom_prefix("example.com", "widgets");
        let key = Bytes::from(format!("{prefix}a"));
        let apply = |revision, current| {
            caches.apply(vec![StoreEvent { key: key.clone(), revision, current, previous: None }]);
        };
        let entry = Entry {
            key: key.clone(),
            value: r#"{"metadata":{"name":"a"}}"#.into(),
            create_revision: 1,
            mod_revision: 1,
            lease: 0,
        };
        apply(1, Some(entry));
        assert!(caches.remove_unused().is_empty());
        apply(2, None);
        assert!(caches.remove_unused().is_empty());
        let in_use = caches.at_prefix(&prefix);
        in_use.compact(2);
        assert!(caches.remove_unused().is_empty());
        drop(in_use);
        assert_eq!(caches.remove_unused(), BTreeSet::from([prefix.clone()]));
        // A new cache must not hide the deletion from a watch that resumes before it.
        let watch = caches.at_prefix(&prefix).watch_after(1, Arc::new(Scope::everything()));
        assert_eq!(watch.err(), Some(2));
    }

    async fn put(store: &MemoryStore, key: &str) -> Revision {
        let value = r#"{"metadata":{"name":"a"}}"#.into();
        let put = Op::Put { key: key.to_owned().into(), value, lease: 0 };
        let txn = Txn { compares: Vec::new(), then: vec![put], otherwise: Vec::new(), fence: None };
        store.txn(txn).await.expect("written").revision
    }

    #[tokio::test]
    async fn watch_cache_is_loaded_although_each_revision_is_compacted_before_it_has_been_read() {
        let store = MemoryStore::default();
        store.reads_slowly.store(true, Ordering::Relaxed);
        let key = |kind: u64, name: &str| format!("/registry/example.com/kind{kind}/{name}");
        for kind in 0..20 {
            put(&store, &key(kind, "stays")).await;
        }
        let caches = Caches::new(Arc::new(store.clone()), &KindTable::of(Features::NEWEST));
        let write = async {
            for round in 0..10_000_u64 {
                let revision = put(&store, &key(round % 21, &round.to_string())).await;
                let earlier = round.saturating_sub(7);
                let delete = Op::Delete { key: key(earlier % 21, &earlier.to_string()).into() };
                store.txn(Txn { then: vec![delete], ..Txn::default() }).await.expect("deleted");
                let _ = store.compact(revision - 8).await;
                tokio::task::yield_now().await;
            }
        };
        let at = tokio::select! {
            biased;
            loaded = caches.load(0) => loaded.expect("loaded"),
            () = write => panic!("the load has not ended"),
        };
        let stored = store.keys(KeyRange::prefix(STORAGE_ROOT.as_bytes()), at).await.expect("a recent revision");
        let cached = caches.all().into_iter().flat_map(|cache| {
            let objects = cache.all(&Scope::everything());
            Vec::from_iter(objects.iter().map(|object| Bytes::from(format!("{}{}", cache.prefix, object.key))))
        });
        assert_eq!(Vec::from_iter(cached), stored);
    }

    #[tokio::test]
    async fn watch_cache_of_a_new_key_prefix_has_the_objects_stored_before_its_first_read() {
        let store = MemoryStore::default();
        put(&store, "/registry/example.com/widgets/before").await;
        let caches = Arc::new(Caches::new(Arc::new(store.clone()), &KindTable::of(Features::NEWEST)));
        let (feed, stop) = (caches.clone(), CancellationToken::new());
        let stopped = stop.clone();
        let running = tokio::spawn(async move { feed.run(stopped).await });
        caches.catch_up().await.expect("filled");
        let first = put(&store, "/registry/example.com/gadgets/ns/a").await;
        put(&store, "/registry/example.com/gadgets/ns/b").await;
        caches.catch_up().await.expect("current");
        let names = |prefix: &str| {
            let objects = caches.at_prefix(prefix).all(&Scope::everything());
            objects.iter().map(|o| o.key.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(names("/registry/example.com/widgets/"), ["before"]);
        assert_eq!(names("/registry/example.com/gadgets/"), ["ns/a", "ns/b"]);
        assert!(names("/registry/example.com/others/").is_empty());
        // The history of a kind begins before its first object.
        let gadgets = caches.at_prefix("/registry/example.com/gadgets/");
        let scope = Arc::new(Scope::everything());
        assert!(gadgets.watch_after(first - 1, scope).is_ok());
        stop.cancel();
        running.await.expect("ends");
    }
}
