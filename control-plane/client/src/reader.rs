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
    /// Whether the individual changes are no longer known, so that `objects` holds all existing objects, changed or not.
    pub is_full_list: bool,
    /// The changed objects, each listed once in its latest state.
    pub objects: Vec<ChangedObject>,
}

/// The newest state of one object.
#[derive(Debug)]
pub struct ChangedObject {
    /// The object's namespace, which is empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
    /// The revision of the object's last change.
    pub revision: u64,
    /// The object's JSON, or `None` if it was deleted.
    pub json: Option<Bytes>,
}

/// Read access to the watch caches for components inside the API server, without a request. The caches hold no Events.
#[async_trait]
pub trait ObjectReader: Send + Sync + 'static {
    /// Returns an object from the cache. `namespace` is empty for cluster-scoped kinds.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;

    /// Lists objects from the cache. A `namespace` of `None` means all namespaces.
    fn list(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>>;

    /// Like `list`, but may omit objects that do not contain `name` as a string, which saves parsing them.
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

    /// Returns a counter that changes whenever any object of a built-in kind changes. Values computed from those objects stay valid while
    /// it is unchanged.
    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64>;

    /// Returns the objects that changed since [`Self::changes`] was `revision`. Without a revision, the result is a full list.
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
