//! Read access to the caches for components inside the API server: parsed objects by group and resource, without a request.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_client::{AdminKind, ChangedObjects, ObjectReader, Unparsed};
use api_machinery::{LabelSelector, Status};
use dyn_async::dyn_async;
use serde_json::Value;

use crate::registry::snapshot::Registry;
use crate::storage::cache::CachedObject;
use crate::storage::cache::Caches;
use crate::storage::cache::KindCache;
use crate::storage::scope::{Keys, Scope};

/// Reads parsed objects from the caches.
pub(crate) struct CacheReader {
    caches: Arc<Caches>,
    registry: Arc<Registry>,
}

impl CacheReader {
    pub fn new(caches: Arc<Caches>, registry: Arc<Registry>) -> Self {
        Self { caches, registry }
    }

    fn parsed(&self, group: &str, plural: &str, object: &Arc<CachedObject>) -> Arc<Value> {
        self.caches.parsed.get(object, parser(group, plural))
    }

    fn objects(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<CachedObject>> {
        let scope = Scope::in_namespace(namespace.unwrap_or_default());
        self.cache(group, plural).map(|cache| cache.all(&scope)).unwrap_or_default()
    }

    fn cache(&self, group: &str, plural: &str) -> Option<Arc<KindCache>> {
        self.registry.preferred(group, plural)?.source().cloned()
    }
}

fn parser(group: &str, plural: &str) -> fn(&CachedObject) -> Value {
    // Other kinds are few, and some are written back as they were read.
    match (group, plural) {
        ("", "pods" | "nodes") => CachedObject::parse_without_managed_fields,
        _ => CachedObject::parse,
    }
}

fn key(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { [namespace, "/", name].concat() }
}

#[dyn_async]
impl ObjectReader for CacheReader {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.cache(group, plural)?.get(&key(namespace, name)).map(|object| self.parsed(group, plural, &object))
    }

    fn list(&self, kind: AdminKind, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let objects = self.objects(kind.group(), kind.plural(), namespace);
        objects.iter().map(|object| self.parsed(kind.group(), kind.plural(), object)).collect()
    }

    fn list_naming(&self, kind: AdminKind, name: &str) -> Vec<Arc<Value>> {
        let quoted = Value::from(name).to_string();
        let finder = memchr::memmem::Finder::new(&quoted);
        let objects = self.objects(kind.group(), kind.plural(), None);
        let naming = objects.iter().filter(|object| finder.find(&object.json()).is_some());
        naming.map(|object| self.parsed(kind.group(), kind.plural(), object)).collect()
    }

    fn count(&self, group: &str, plural: &str, namespace: Option<&str>) -> usize {
        let keys = Keys::in_namespace(namespace.unwrap_or_default());
        self.cache(group, plural).map_or(0, |cache| cache.count(&keys))
    }

    fn names(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<String> {
        let objects = self.objects(group, plural, Some(namespace));
        let selected = objects.iter().filter(|object| selector.matches(object.labels()));
        selected.map(|object| object.name().to_owned()).collect()
    }

    fn select(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<Unparsed> {
        let parse = parser(group, plural);
        let unparsed = |object: Arc<CachedObject>| -> Unparsed {
            let caches = self.caches.clone();
            Box::new(move || caches.parsed.get(&object, parse))
        };
        let objects = self.objects(group, plural, Some(namespace)).into_iter();
        objects.filter(|object| selector.matches(object.labels())).map(unparsed).collect()
    }

    fn visit(&self, group: &str, plural: &str, namespace: Option<&str>, visitor: &mut dyn FnMut(&Value)) {
        let parse = parser(group, plural);
        for object in self.objects(group, plural, namespace) {
            visitor(&parse(&object));
        }
    }

    fn any_pod_on(&self, node: &str, namespace: &str, hint: &str, test: &dyn Fn(&Value) -> bool) -> bool {
        let Some(cache) = self.cache("", "pods") else {
            return false;
        };
        let mut pods = cache.on_node(&Keys::in_namespace(namespace), node);
        let hint = memchr::memmem::Finder::new(hint);
        pods.sort_by_cached_key(|pod| hint.find(&pod.json()).is_none());
        // Not kept: when all nodes start, that would be every pod.
        pods.iter().any(|pod| test(&pod.parse_without_managed_fields()))
    }

    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64> {
        let cache = self.cache(group, plural);
        cache.map_or_else(Arc::default, |cache| cache.changes())
    }

    fn changed_since(&self, group: &str, plural: &str, revision: Option<u64>) -> ChangedObjects {
        let cache = self.cache(group, plural);
        cache.map_or_else(ChangedObjects::default, |cache| cache.changed_since(revision))
    }

    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status> {
        self.caches.catch_up().await.map_err(crate::storage::errors::from_feed)?;
        Ok(self.get(group, plural, namespace, name))
    }
}
