//! Shared informers: one indexed cache per resource, kept current by one watch and shared by all users.
//!
//! A reader sees a slightly stale state. Code that must not act on stale state writes with a resourceVersion or UID precondition, as with
//! client-go. Objects have no `managedFields` here, as in upstream's controllers, and an update without them keeps the stored ones.
//!
//! Objects of the numerous kinds are kept as the watch cache's bytes, and parsed while they are used (docs/adr/0088).
//!
//! A watch that ends is restarted, and an event handler that panics stops no other. Both show in [`Informers::health`], as does an object
//! that cannot be decoded.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/cache`.

mod factory;
mod reflector;
mod store;
mod summaries;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use api_machinery::scan;
use component_helpers::Lru;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::watch;

use crate::kind::Kind;
use crate::label_index::Label;
use crate::panics::Panics;
pub use factory::Informers;
pub use store::PartialMetadata;
use store::{AnyArc, Entry, Store};
pub use summaries::{Summaries, Summary};

/// The kinds whose objects informers parse only on demand, because their number grows with the workloads and no frequent operation lists
/// them. Objects of all other kinds stay parsed in memory.
const PARSED_ON_DEMAND: [&str; 8] =
    ["ControllerRevision", "Deployment", "Endpoints", "EndpointSlice", "Job", "Pod", "ReplicaSet", "Secret"];
/// The size of each kind's LRU cache of parsed objects, measured in bytes of their JSON. The cache may hold up to twice this size, plus the
/// objects of the largest recent read.
const PARSED_BYTES_LIMIT: usize = 1 << 20;

/// The key of an object: its namespace (empty for cluster-scoped kinds) and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    pub fn of<K: Kind>(object: &K) -> Self {
        Self::of_metadata(object.metadata())
    }

    fn of_metadata(meta: &ObjectMeta) -> Self {
        Self::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
    }

    /// Extracts the key from an object's JSON without parsing the whole object.
    pub fn of_json(json: &[u8]) -> Self {
        let text = |name| scan::metadata_text(json, name).unwrap_or_default();
        Self::new(text("namespace"), text("name"))
    }

    /// Returns the namespace in the form that typed client calls take, with `None` for a cluster-scoped object.
    pub fn namespace(&self) -> Option<&str> {
        Some(self.namespace.as_str()).filter(|n| !n.is_empty())
    }
}

impl std::fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.namespace() {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// A change of one object: an addition, an update or a deletion.
#[derive(Debug)]
pub enum Change<K> {
    Applied { old: Option<Arc<K>>, new: Arc<K> },
    Deleted(Arc<K>),
}

impl<K> Clone for Change<K> {
    fn clone(&self) -> Self {
        match self {
            Self::Applied { old, new } => Self::Applied { old: old.clone(), new: new.clone() },
            Self::Deleted(last) => Self::Deleted(last.clone()),
        }
    }
}

impl<K> Change<K> {
    /// Returns the object after the change or, for a deletion, its last known state.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Self::Applied { new, .. } => new,
            Self::Deleted(last) => last,
        }
    }
}

type Callback<K> = Arc<dyn Fn(&Change<K>) + Send + Sync>;
type IndexFunction<K> = fn(&K) -> Vec<String>;

/// The index functions and callbacks that an informer runs for each change. The informer applies no change while the lock around this
/// struct is held for writing.
struct Handlers<K> {
    indexes: Vec<(&'static str, IndexFunction<K>)>,
    summarize: Option<fn(&K, &Entry) -> AnyArc>,
    callbacks: Vec<Callback<K>>,
}

struct Shared<K> {
    store: RwLock<Store>,
    /// The LRU cache of parsed objects, keyed by the serial numbers of their entries.
    parsed: Mutex<Lru<u64, AnyArc>>,
    /// The function that parses an object's JSON. It is a function pointer so that the parser is compiled only in the crate that starts the
    /// informer (docs/adr/0002).
    parse: fn(&[u8]) -> serde_json::Result<Arc<K>>,
    handlers: RwLock<Handlers<K>>,
    synced: watch::Sender<bool>,
    panics: Arc<Panics>,
}

/// An informer: a local cache of one resource's objects, which a watch keeps current. It lists objects in the order of their keys. Cheap to
/// clone.
pub struct Informer<K>(Arc<Shared<K>>);

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// The name of the index that every informer has, which is keyed by the UID of each owner.
const BY_OWNER: &str = "owner";

impl<K: Kind> Informer<K> {
    fn new(panics: Arc<Panics>) -> Self {
        let owners: IndexFunction<K> = |object| {
            let owners = object.metadata().owner_references.iter().flatten();
            owners.map(|owner| owner.uid.clone()).collect()
        };
        Self(Arc::new(Shared {
            store: RwLock::default(),
            parsed: Mutex::new(Lru::new(PARSED_BYTES_LIMIT)),
            parse: |json| K::from_json(json).map(Arc::new),
            handlers: RwLock::new(Handlers {
                indexes: vec![(BY_OWNER, owners)],
                summarize: None,
                callbacks: Vec::new(),
            }),
            synced: watch::Sender::new(false),
            panics,
        }))
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        let entry = self.store().get(key)?;
        Some(self.object(&entry))
    }

    /// Returns an object's cached metadata, without parsing the object.
    pub fn metadata(&self, key: &ObjectKey) -> Option<Arc<PartialMetadata>> {
        Some(self.store().get(key)?.metadata.clone())
    }

    /// The number of objects.
    pub fn count(&self) -> usize {
        self.store().len()
    }

    /// Whether any object is in the namespace.
    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.store().has_namespace(namespace)
    }

    /// Returns all objects.
    ///
    /// # Panics
    ///
    /// Panics for a kind that is parsed on demand. Use [`Self::iter`] for those.
    pub fn list(&self) -> Vec<Arc<K>> {
        assert!(!PARSED_ON_DEMAND.contains(&K::KIND), "this would parse every {} at once", K::KIND);
        let entries = self.store().all();
        self.objects(&entries)
    }

    pub fn list_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        self.select(namespace, &[], |_| true)
    }

    /// Iterates over all objects, parsing them one at a time.
    pub fn iter(&self) -> impl Iterator<Item = Arc<K>> {
        let entries = self.store().all();
        entries.into_iter().map(|entry| self.object(&entry))
    }

    /// Iterates over the objects of a namespace, parsing them one at a time.
    pub fn iter_namespace(&self, namespace: &str) -> impl Iterator<Item = Arc<K>> {
        let entries = self.store().select(namespace, &[], &|_| true);
        entries.into_iter().map(|entry| self.object(&entry))
    }

    /// Returns the objects of a namespace for which `matches` is true. `required` lists labels that every matching object has. It only
    /// narrows the search: the candidates are the objects with the rarest of these labels, so `matches` must still check all of them.
    pub fn select(
        &self,
        namespace: &str,
        required: &[Label<'_>],
        matches: impl Fn(&PartialMetadata) -> bool,
    ) -> Vec<Arc<K>> {
        let entries = self.store().select(namespace, required, &matches);
        self.objects(&entries)
    }

    /// Objects with an owner reference to `uid`.
    pub fn by_owner(&self, uid: &str) -> Vec<Arc<K>> {
        self.by_index(BY_OWNER, uid)
    }

    /// Returns the objects that the named index lists under `value`. The result is empty if there is no such index.
    pub fn by_index(&self, index: &str, value: &str) -> Vec<Arc<K>> {
        let entries = self.store().by_index(index, value);
        self.objects(&entries)
    }

    pub fn count_by_index(&self, index: &str, value: &str) -> usize {
        self.store().count_by_index(index, value)
    }

    /// Adds an index and indexes the existing objects at once. Adding the same name again has no effect.
    pub fn add_index(&self, name: &'static str, values: IndexFunction<K>) {
        let mut handlers = self.0.handlers.write();
        if handlers.indexes.iter().any(|(known, _)| *known == name) {
            return;
        }
        let entries = self.store().all();
        for entry in entries {
            let values = [Vec::new(), values(&self.object(&entry))];
            self.0.store.write().reindex(&entry, name, values);
        }
        handlers.indexes.push((name, values));
    }

    /// Calls `callback` for every existing object and then for every change, in order. The callback runs in the watch's task, so it should
    /// only queue a key and return.
    pub fn on_change(&self, callback: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.add_callback(Arc::new(callback));
    }

    fn add_callback(&self, callback: Callback<K>) {
        let mut handlers = self.0.handlers.write();
        let entries = self.store().all();
        for entry in entries {
            let change = Change::Applied { old: None, new: self.object(&entry) };
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| callback(&change))) {
                self.0.panics.record::<()>(K::KIND, &entry.metadata.key, Err(panic));
            }
        }
        handlers.callbacks.push(callback);
    }

    /// Waits until the informer has received its initial list.
    pub async fn wait_synced(&self) {
        // The sender lives in self, so this cannot fail.
        let _ = self.0.synced.subscribe().wait_for(|synced| *synced).await;
    }

    fn store(&self) -> RwLockReadGuard<'_, Store> {
        self.0.store.read()
    }

    fn object(&self, entry: &Entry) -> Arc<K> {
        let cached = || self.0.parsed.lock().get(entry.serial).cloned();
        if let Some(object) = entry.parsed.clone().or_else(cached) {
            return object.downcast().expect("an informer has one kind");
        }
        let object = (self.0.parse)(&entry.json).expect("it was parsed when it came");
        self.cache(entry, &object);
        object
    }

    fn objects(&self, entries: &[Arc<Entry>]) -> Vec<Arc<K>> {
        // A DaemonSet's thousands of pods would otherwise evict each other, and be parsed for every read.
        let bytes: usize = entries.iter().map(|entry| entry.json.len()).sum();
        let mut parsed = self.0.parsed.lock();
        parsed.limit = parsed.limit.max(PARSED_BYTES_LIMIT + bytes);
        drop(parsed);
        entries.iter().map(|entry| self.object(entry)).collect()
    }

    fn cache(&self, entry: &Entry, object: &Arc<K>) {
        let mut parsed = self.0.parsed.lock();
        parsed.insert(entry.serial, object.clone(), entry.json.len());
    }

    /// Drops the parsed form of each cached object that was not used since the last call. The object's bytes stay in the cache, and are
    /// parsed again when it is next used.
    fn expire(&self) {
        let mut parsed = self.0.parsed.lock();
        parsed.age();
        parsed.limit = PARSED_BYTES_LIMIT;
    }
}

#[cfg(test)]
mod tests;
