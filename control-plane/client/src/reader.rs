//! Reads from the API server's watch caches, for code that runs in its process.
//!
//! Upstream: `staging/src/k8s.io/client-go/listers`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_machinery::Status;
use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;

/// The objects of one kind that changed after a revision.
#[derive(Debug, Default)]
pub struct ChangedObjects {
    /// The value of [`ObjectReader::changes`] that these changes lead to.
    pub revision: u64,
    /// The changes are no longer known, so `objects` has all objects that exist, changed or not.
    pub is_full_list: bool,
    /// Each object once, in its newest state.
    pub objects: Vec<ChangedObject>,
}

/// The newest state of one object.
#[derive(Debug)]
pub struct ChangedObject {
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
    /// The revision of its last change.
    pub revision: u64,
    /// None if it was deleted.
    pub json: Option<Bytes>,
}

/// What parts inside the API server may read without a request: the watch caches. They hold no Events.
#[async_trait]
pub trait ObjectReader: Send + Sync + 'static {
    /// From the cache, as it is now. `namespace` is empty for cluster-scoped kinds.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;

    /// From the cache, as it is now. `None` is all namespaces.
    fn list(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>>;

    /// The same, but objects that do not hold `name` as a string may be left out, which saves parsing them.
    fn list_naming(
        &self,
        group: &str,
        plural: &str,
        namespace: Option<&str>,
        _name: &str,
    ) -> Vec<Arc<Value>> {
        self.list(group, plural, namespace)
    }

    /// Whether a pod of a namespace that is bound to `node` passes `test`. `hint` is a text that such a pod is likely to hold.
    fn any_pod_on(
        &self,
        node: &str,
        namespace: &str,
        _hint: &str,
        test: &dyn Fn(&Value) -> bool,
    ) -> bool {
        let pods = self.list("", "pods", Some(namespace));
        pods.iter()
            .any(|pod| pod["spec"]["nodeName"] == node && test(pod))
    }

    /// Another number after each change of any object of a built-in kind: what was computed from them is good while it stays.
    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64>;

    /// What changed since [`Self::changes`] was `revision`. Without a revision, the result is a full list.
    fn changed_since(&self, group: &str, plural: &str, revision: Option<u64>) -> ChangedObjects;

    /// Waits until the cache holds every write acknowledged before this call, then reads.
    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status>;
}
