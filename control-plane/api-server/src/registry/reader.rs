//! Read access to the caches for components inside the API server: parsed objects by group and resource, without a request.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_client::{ChangedObjects, ObjectReader};
use api_machinery::Status;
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
        // Other kinds are few, and some are written back as they were read.
        let parse = match (group, plural) {
            ("", "pods" | "nodes") => CachedObject::parse_without_managed_fields,
            _ => CachedObject::parse,
        };
        self.caches.parsed.get(object, parse)
    }

    fn list_containing(&self, group: &str, plural: &str, namespace: Option<&str>, json: &str) -> Vec<Arc<Value>> {
        let Some(cache) = self.cache(group, plural) else {
            return Vec::new();
        };
        let json = memchr::memmem::Finder::new(json);
        cache
            .all(&Scope::in_namespace(namespace.unwrap_or_default()))
            .iter()
            .filter(|object| json.find(&object.json()).is_some())
            .map(|object| self.parsed(group, plural, object))
            .collect()
    }

    fn cache(&self, group: &str, plural: &str) -> Option<Arc<KindCache>> {
        self.registry.preferred(group, plural)?.source().cloned()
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

    fn list(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>> {
        self.list_containing(group, plural, namespace, "")
    }

    fn list_naming(&self, group: &str, plural: &str, namespace: Option<&str>, name: &str) -> Vec<Arc<Value>> {
        self.list_containing(group, plural, namespace, &Value::from(name).to_string())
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
