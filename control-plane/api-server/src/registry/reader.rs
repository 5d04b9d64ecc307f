//! The caches as parts inside the API server read them: parsed objects by group and resource, without a request.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_client::ObjectReader;
use api_machinery::Status;
use async_trait::async_trait;
use serde_json::Value;

use crate::registry::snapshot::Registry;
use crate::storage::cache::CachedObject;
use crate::storage::cache::Caches;
use crate::storage::cache::KindCache;
use crate::storage::scope::Scope;

/// Reads parsed objects from the caches.
pub(crate) struct CacheReader {
    caches: Arc<Caches>,
    registry: Arc<Registry>,
}

impl CacheReader {
    pub fn new(caches: Arc<Caches>, registry: Arc<Registry>) -> Self {
        Self { caches, registry }
    }

    fn cache(&self, group: &str, plural: &str) -> Option<Arc<KindCache>> {
        self.registry.preferred(group, plural)?.source().cloned()
    }
}

fn key(namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        name.to_owned()
    } else {
        [namespace, "/", name].concat()
    }
}

#[async_trait]
impl ObjectReader for CacheReader {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.cache(group, plural)?
            .get(&key(namespace, name))
            .map(|o| o.value().clone())
    }

    fn list(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let Some(cache) = self.cache(group, plural) else {
            return Vec::new();
        };
        cache
            .all(&Scope::in_namespace(namespace.unwrap_or_default()))
            .iter()
            .map(|o| o.value().clone())
            .collect()
    }

    fn list_where(
        &self,
        group: &str,
        plural: &str,
        namespace: Option<&str>,
        path: &str,
        value: &str,
    ) -> Vec<Arc<Value>> {
        let Some(cache) = self.cache(group, plural) else {
            return Vec::new();
        };
        // Most objects do not hold the text anywhere: they are passed by without being read.
        let written_as_it_is = value
            .bytes()
            .all(|b| b.is_ascii_graphic() && b != b'"' && b != b'\\');
        let text = memchr::memmem::Finder::new(value);
        let matches = |o: &CachedObject| {
            (!written_as_it_is || text.find(&o.json).is_some())
                && o.field(path).as_deref() == Some(value)
        };
        let mut objects = cache.all(&Scope::in_namespace(namespace.unwrap_or_default()));
        objects.retain(|object| matches(object));
        objects.iter().map(|o| o.value().clone()).collect()
    }

    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64> {
        let cache = self.cache(group, plural);
        cache.map_or_else(Arc::default, |cache| cache.changes())
    }

    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status> {
        self.caches
            .catch_up()
            .await
            .map_err(crate::storage::errors::from_feed)?;
        Ok(self.get(group, plural, namespace, name))
    }
}
