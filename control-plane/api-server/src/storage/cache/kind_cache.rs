//! The cache of one kind: its objects in key order, its recent changes and its watchers.
//!
//! It has many readers and one writer, the task that watches the store (module `feed`). Every read also returns a store revision, and its
//! result is exactly the state at that revision.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api_client::{ChangedObject, ChangedObjects};
use parking_lot::{Mutex, RwLock};

use super::CachedObject;
use super::event::CacheEvent;
use super::history::History;
use super::in_use::InUse;
use super::objects::{Layout, Objects};
use super::packed::SECRETS_PREFIX;
use super::presentation::{GrowthBudget, Presentation};
use super::watch::Watch;
use super::watcher::{Interest, Watchers};
use crate::storage::scope::{Keys, Scope};
use crate::storage::store::{Entry, Revision, StoreEvent};

/// The watch cache of one kind: its current objects, their recent changes, and their watchers.
#[derive(Debug)]
pub(crate) struct KindCache {
    /// The key prefix of the kind, with its slash: `/registry/pods/`.
    pub prefix: String,
    pub(super) layout: Layout,
    pub(super) in_use: InUse,
    presentation: RwLock<Option<Arc<dyn Presentation>>>,
    state: RwLock<State>,
    watchers: Mutex<Watchers>,
    /// A lock-free copy of [`KindCache::changed`], for callers that check it on every request.
    changes: Arc<AtomicU64>,
    /// The revision up to which all caches contain every change. Shared by all kinds.
    revision: Arc<AtomicU64>,
}

#[derive(Debug)]
struct State {
    objects: Objects,
    history: History,
    /// The store revision of the newest change to any object in this cache.
    changed: Revision,
    /// The revision at which [`KindCache::renew`] last rewrote cached objects in memory, without a write to the store and without watch
    /// events. A client that listed before this revision must list again.
    renewed: Revision,
}

/// The objects that a list request selected, as one page.
#[derive(Debug, Default)]
pub(crate) struct Selected {
    pub objects: Vec<Arc<CachedObject>>,
    /// The store revision at which the listed objects had exactly this state.
    pub revision: Revision,
    /// Whether more matching objects follow this page.
    pub more: bool,
    /// The number of matching objects after this page, or `None` if they were not counted.
    pub remaining: Option<usize>,
}

/// The pagination of a list: the key at which the page starts, and the maximum number of objects. The default value selects all objects in
/// the list's `Scope`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The key at which the page begins, as [`Keys::starting_at`](crate::storage::scope::Keys::starting_at) expects it.
    pub from: String,
    /// The maximum number of objects, or 0 for no limit.
    pub limit: usize,
}

impl KindCache {
    /// Creates an empty watch cache for one kind. The cache must be given every change after the revision `since`.
    pub fn new(prefix: String, layout: Layout, revision: Arc<AtomicU64>, since: Revision) -> Self {
        let state = State { objects: Objects::new(layout), history: History::new(since), changed: since, renewed: 0 };
        Self {
            prefix,
            layout,
            in_use: InUse::default(),
            presentation: RwLock::default(),
            state: RwLock::new(state),
            watchers: Mutex::default(),
            changes: Arc::new(AtomicU64::new(since)),
            revision,
        }
    }

    /// Returns whether this cache holds whole objects and not only their keys. If it holds only keys, lookups in it find no object, and
    /// objects must be read through [`Caches`](super::Caches).
    pub fn holds_objects(&self) -> bool {
        self.layout != Layout::KeysOnly
    }

    /// Converts an entry that was read from the store to the object that clients get. Loads, replays and pages all use this.
    pub(super) fn object(&self, entry: &Entry, budget: &mut GrowthBudget) -> Option<Arc<CachedObject>> {
        let key = std::str::from_utf8(&entry.key).ok()?.strip_prefix(&self.prefix)?;
        let stored = self.object_at(key.into(), entry)?;
        let presentation = self.presentation.read().clone();
        Some(presentation.and_then(|presentation| presentation.of(&stored, budget)).unwrap_or(stored))
    }

    fn object_at(&self, key: Arc<str>, entry: &Entry) -> Option<Arc<CachedObject>> {
        let object = CachedObject::new(key, entry)?;
        Some(Arc::new(if self.prefix == SECRETS_PREFIX { object.pack() } else { object }))
    }

    /// Returns the key at which the second page starts, if the range `keys` is split into pages. A page ends once it holds `count` objects
    /// or at least `bytes` bytes. Returns `None` if one page holds the whole range.
    pub(super) fn key_after(&self, keys: &Keys, count: usize, bytes: usize) -> Option<String> {
        let mut before = 0;
        for (at, (key, size)) in self.state.read().objects.keys(keys).enumerate() {
            if at == count || before >= bytes {
                return Some(key.to_owned());
            }
            before += size;
        }
        None
    }

    pub fn count(&self, keys: &Keys) -> usize {
        self.state.read().objects.keys(keys).count()
    }

    /// Returns the objects in the key range `keys` that are bound to the node `node`.
    pub fn on_node(&self, keys: &Keys, node: &str) -> Vec<Arc<CachedObject>> {
        let state = self.state.read();
        let candidates = state.objects.candidates(keys, Some(node));
        candidates.filter(|object| object.node().as_deref() == Some(node)).cloned().collect()
    }

    pub fn get(&self, key: &str) -> Option<Arc<CachedObject>> {
        self.state.read().objects.get(key).cloned()
    }

    /// Returns the revision of the newest change to any object of this kind.
    pub fn changed(&self) -> Revision {
        self.state.read().changed
    }

    /// Returns a shared counter that always holds the revision of the latest change.
    pub fn changes(&self) -> Arc<AtomicU64> {
        self.changes.clone()
    }

    /// Returns the objects that have changed since `revision`, which is an earlier result of [`Self::changed`]. Returns all objects if
    /// `revision` is `None` or the cache's history does not reach back to it.
    pub fn changed_since(&self, revision: Option<Revision>) -> ChangedObjects {
        let state = self.state.read();
        let everything = Scope::everything();
        let known = state.history.since()..=state.changed;
        let since = revision.filter(|revision| known.contains(revision));
        let newest: BTreeMap<&str, (Revision, Option<&Arc<CachedObject>>)> = match since {
            Some(since) => (state.history.after(since))
                .map(|event| (event.key(), (event.revision, event.current.as_ref())))
                .collect(),
            None => (state.objects.within(everything.keys()))
                .map(|object| (&*object.key, (object.revision, Some(object))))
                .collect(),
        };
        let objects = newest.into_iter().map(|(key, (revision, object))| {
            let (namespace, name) = key.split_once('/').unwrap_or(("", key));
            ChangedObject {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                revision,
                json: object.map(|object| object.json().into_owned()),
            }
        });
        ChangedObjects { revision: state.changed, is_full_list: since.is_none(), objects: objects.collect() }
    }

    pub fn len(&self) -> usize {
        self.state.read().objects.len()
    }

    /// Returns the revision at which the cache's change history begins, if the cache holds no objects and its history holds no changes.
    /// Otherwise returns `None`.
    pub(super) fn empty_since(&self) -> Option<Revision> {
        let state = self.state.read();
        let is_empty = state.objects.len() == 0 && state.history.after(0).next().is_none();
        is_empty.then(|| state.history.since())
    }

    /// Returns all objects that `scope` selects, in their current state.
    pub fn all(&self, scope: &Scope) -> Vec<Arc<CachedObject>> {
        self.select(scope, &Page::default()).objects
    }

    /// Returns one page of the cached objects that `scope` selects, at the latest revision.
    pub fn select(&self, scope: &Scope, page: &Page) -> Selected {
        let keys = scope.keys().starting_at(&page.from);
        let state = self.state.read();
        let revision = self.exact(&state);
        if scope.is_unfiltered() {
            return page.take(state.objects.within(&keys), revision);
        }
        let candidates: Vec<_> = state.objects.candidates(&keys, scope.node()).cloned().collect();
        drop(state);
        page.filter(candidates, scope, revision)
    }

    /// Returns a page of the scope's objects at an older revision, or `None` if the cache no longer (or not yet) holds that revision.
    pub fn select_at(&self, revision: Revision, scope: &Scope, page: &Page) -> Option<Selected> {
        let keys = scope.keys().starting_at(&page.from);
        let state = self.state.read();
        if !self.holds_objects() || revision > self.exact(&state) || revision < state.history.since() {
            return None;
        }
        let then = with_past(state.objects.candidates(&keys, scope.node()), state.history.undo(revision, &keys));
        if scope.is_unfiltered() {
            return Some(page.take(then, revision));
        }
        let candidates: Vec<_> = then.cloned().collect();
        drop(state);
        Some(page.filter(candidates, scope, revision))
    }

    /// Starts a watch of future changes. With `initial`, it first sends the existing objects.
    pub fn watch_from_now(&self, scope: Arc<Scope>, initial: bool) -> Watch {
        let state = self.state.read();
        let revision = self.exact(&state);
        let mut existing: Vec<_> =
            if initial { state.objects.candidates(scope.keys(), scope.node()).cloned().collect() } else { Vec::new() };
        let watcher = self.watchers.lock().add(self.interest(&scope), scope.clone(), revision, VecDeque::new());
        drop(state);
        if !initial {
            return Watch::of_changes(watcher);
        }
        if !scope.is_unfiltered() {
            existing.retain(|object| scope.selects(object));
        }
        Watch::with_state(watcher, existing, revision)
    }

    /// Starts a watch of the changes after `revision`.
    ///
    /// # Errors
    ///
    /// If the history no longer holds all those changes, returns the oldest revision from which a watch can resume.
    pub fn watch_after(&self, revision: Revision, scope: Arc<Scope>) -> Result<Watch, Revision> {
        let state = self.state.read();
        if revision < state.history.since() {
            return Err(state.history.since());
        }
        let node = scope.node().filter(|_| self.layout == Layout::ByNode);
        let missed = state.history.after(revision);
        let backlog = missed
            .filter(|event| scope.keys().contain(event.key()))
            .filter(|event| node.is_none_or(|node| event.nodes().any(|own| own == node)))
            .cloned()
            .collect();
        let start = self.exact(&state).max(revision);
        let interest = self.interest(&scope);
        let watcher = self.watchers.lock().add(interest, scope, start, backlog);
        Ok(Watch::of_changes(watcher))
    }

    /// Replaces all objects in the cache, on the first load or on a reload after history was lost.
    pub fn reset(&self, objects: BTreeMap<Arc<str>, Arc<CachedObject>>, revision: Revision) {
        let mut all = Objects::new(self.layout);
        for object in objects.values() {
            all.insert(object);
        }
        self.replace(all, revision);
    }

    pub(super) fn replace(&self, objects: Objects, revision: Revision) {
        let mut state = self.state.write();
        *state = State { objects, history: History::new(revision), changed: revision, renewed: state.renewed };
        self.changes.store(revision, Ordering::Release);
        self.watchers.lock().close();
    }

    /// Sets how the kind's stored objects are presented from now on, and applies that to the cached ones.
    pub fn present(&self, presentation: Option<Arc<dyn Presentation>>) {
        self.presentation.write().clone_from(&presentation);
        self.in_use.forget();
        if let Some(presentation) = presentation {
            self.renew(&*presentation);
        }
    }

    /// Replaces each cached object that `presentation` changes. No watcher is notified, because this does not count as a change.
    /// If it changes one, or an earlier version in the history, the cache no longer serves reads and watches from earlier revisions.
    fn renew(&self, presentation: &dyn Presentation) {
        let mut budget = GrowthBudget::default();
        let mut has_renewed = false;
        // One at a time, so that the kind is never in memory twice.
        for old in self.all(&Scope::everything()) {
            let Some(new) = presentation.of(&old, &mut budget) else { continue };
            has_renewed = true;
            let mut state = self.state.write();
            if state.objects.get(&old.key).is_some_and(|held| Arc::ptr_eq(held, &old)) {
                state.objects.insert(&new);
            }
        }
        let past: Vec<_> = self.state.read().history.after(0).filter_map(|event| event.previous.clone()).collect();
        if !has_renewed && past.iter().all(|old| presentation.of(old, &mut budget).is_none()) {
            return;
        }
        let mut state = self.state.write();
        let since = self.exact(&state);
        state.history = History::new(since);
        state.renewed = since;
    }

    /// Returns the revision at which [`Self::renew`] last rewrote the cached objects. A client that listed at an earlier revision must list
    /// again.
    pub(super) fn renewed(&self) -> Revision {
        self.state.read().renewed
    }

    /// Forgets changes up to `revision`.
    pub fn compact(&self, revision: Revision) {
        let objects = self.len();
        self.state.write().history.compact(revision, objects);
        self.in_use.shrink();
    }

    /// Ends all watches on this cache, so that their clients must start again. It is used when the watches cannot continue, for example
    /// because the kind's CRD has changed.
    pub fn end_watches(&self) {
        self.watchers.lock().close();
    }

    /// Applies the store's changes to the cache, and notifies the watchers. Changes with the same revision become visible together.
    pub fn apply(&self, changes: &[StoreEvent]) {
        let mut state = self.state.write();
        let events: Vec<Arc<CacheEvent>> =
            changes.iter().filter_map(|change| self.apply_one(&mut state, change)).collect();
        self.changes.store(state.changed, Ordering::Release);
        drop(state);
        let mut watchers = self.watchers.lock();
        if watchers.is_empty() {
            return;
        }
        for event in &events {
            self.dispatch(&mut watchers, event);
        }
    }

    fn dispatch(&self, watchers: &mut Watchers, event: &Arc<CacheEvent>) {
        watchers.dispatch(event, Interest::All);
        let key = event.key();
        watchers.dispatch(event, Interest::Object(key.into()));
        if let Some((namespace, _)) = key.split_once('/') {
            watchers.dispatch(event, Interest::Namespace(namespace.into()));
        }
        if self.layout == Layout::ByNode {
            for node in event.nodes() {
                watchers.dispatch(event, Interest::Node(node.into()));
            }
        }
    }

    /// Returns which changes a watcher of `scope` must be notified of. Only pods are indexed by node, so a watcher that selects objects of
    /// another kind by `spec.nodeName` is notified of all changes.
    fn interest(&self, scope: &Scope) -> Interest {
        match scope.interest() {
            Interest::Node(_) if self.layout != Layout::ByNode => Interest::All,
            interest => interest,
        }
    }

    /// Returns the store revision up to which `state` includes all changes. `state` is this cache's content, which the caller has locked.
    fn exact(&self, state: &State) -> Revision {
        self.revision.load(Ordering::Acquire).max(state.changed)
    }

    fn apply_one(&self, state: &mut State, change: &StoreEvent) -> Option<Arc<CacheEvent>> {
        let key = std::str::from_utf8(&change.key).ok()?.strip_prefix(&self.prefix)?;
        let key: Arc<str> = state.objects.get(key).map_or_else(|| key.into(), |held| held.key.clone());
        let current = change.current.as_ref().and_then(|entry| {
            let object = self.object_at(key.clone(), entry);
            if object.is_none() {
                tracing::warn!(key = %String::from_utf8_lossy(&change.key), "watch cache skipped a stored value that is not a valid object");
            }
            object
        });
        let before = state.objects.len();
        let mut previous = match &current {
            Some(object) => state.objects.insert(object),
            None => state.objects.remove(&key),
        };
        state.changed = change.revision;
        let existed = state.objects.len() < before + usize::from(current.is_some());
        if existed && !self.holds_objects() {
            previous = change.previous.as_ref().and_then(|entry| self.object_at(key.clone(), entry));
            if previous.is_none() {
                // A compaction took it. Watchers cannot be told what changed, so they start again.
                state.history = History::new(change.revision);
                self.end_watches();
                return None;
            }
        }
        if current.is_none() && previous.is_none() {
            return None;
        }
        let event = Arc::new(CacheEvent::new(change.revision, current, previous));
        state.history.push(event.clone(), state.objects.held());
        Some(event)
    }
}

impl Page {
    /// Returns the first page of `objects`, together with the number of objects that remain after it. It does not filter, so all of
    /// `objects` must already match the list request.
    pub fn take<'a>(&self, mut objects: impl Iterator<Item = &'a Arc<CachedObject>>, revision: Revision) -> Selected {
        let taken = objects.by_ref().take(self.at_most()).cloned().collect();
        let remaining = objects.count();
        Selected { objects: taken, revision, more: remaining > 0, remaining: Some(remaining) }
    }

    /// Takes one page of the objects that `scope` selects. This may be slow, so it must not be called while the cache is locked.
    pub fn filter(
        &self,
        objects: impl IntoIterator<Item = Arc<CachedObject>>,
        scope: &Scope,
        revision: Revision,
    ) -> Selected {
        let mut selected = objects.into_iter().filter(|object| scope.selects(object));
        Selected {
            objects: selected.by_ref().take(self.at_most()).collect(),
            revision,
            more: selected.next().is_some(),
            remaining: None,
        }
    }

    pub(super) fn at_most(&self) -> usize {
        match self.limit {
            0 => usize::MAX,
            limit => limit,
        }
    }
}

/// Returns the objects as they were at an earlier revision. `past` holds those that differ from `now`, with `None` for objects that did not
/// exist then.
fn with_past<'a>(
    now: impl Iterator<Item = &'a Arc<CachedObject>>,
    past: BTreeMap<&'a str, Option<&'a Arc<CachedObject>>>,
) -> impl Iterator<Item = &'a Arc<CachedObject>> {
    let (mut now, mut past) = (now.peekable(), past.into_iter().peekable());
    std::iter::from_fn(move || {
        loop {
            let Some((key, _)) = past.peek() else {
                return now.next();
            };
            if let Some(object) = now.next_if(|object| object.key.as_ref() < *key) {
                return Some(object);
            }
            now.next_if(|object| object.key.as_ref() == *key);
            if let (_, Some(object)) = past.next()? {
                return Some(object);
            }
        }
    })
}

#[cfg(test)]
mod tests;
