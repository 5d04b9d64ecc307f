//! Reads from the API server's watch caches, for code that runs in its process.
//!
//! Upstream: `staging/src/k8s.io/client-go/listers`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_machinery::Status;
use async_trait::async_trait;
use serde_json::Value;

/// What parts inside the API server may read without a request: the watch caches.
#[async_trait]
pub trait ObjectReader: Send + Sync + 'static {
    /// From the cache, as it is now. `namespace` is empty for cluster-scoped kinds.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;

    /// From the cache, as it is now. `None` is all namespaces.
    fn list(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>>;

    /// Those of a list whose text at `path` (dots between names) is `value`.
    fn list_where(
        &self,
        group: &str,
        plural: &str,
        namespace: Option<&str>,
        path: &str,
        value: &str,
    ) -> Vec<Arc<Value>> {
        let at = |object: &Value| {
            let found = path
                .split('.')
                .try_fold(object, |object, name| object.get(name));
            found.is_some_and(|found| found == value)
        };
        let mut objects = self.list(group, plural, namespace);
        objects.retain(|object| at(object));
        objects
    }

    /// Another number after each change of any object of a built-in kind: what was computed from them is good while it stays.
    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64>;

    /// Waits until the cache holds every write acknowledged before this call, then reads.
    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status>;
}
