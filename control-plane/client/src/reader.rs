//! Reads from the API server's watch caches, for code that runs in its process.
//!
//! Upstream: `staging/src/k8s.io/client-go/listers`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api_machinery::{LabelSelector, Status};
use bytes::Bytes;
use dyn_async::dyn_async;
use serde_json::Value;

use crate::AdminKind;

/// The objects of one kind that changed after a revision.
#[derive(Debug, Default)]
pub struct ChangedObjects {
    /// The revision up to which this list of changed objects is complete. It is a value of the counter [`ObjectReader::changes`].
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

/// An object as it was when it was selected. Calling this parses it.
pub type Unparsed = Box<dyn FnOnce() -> Arc<Value> + Send + Sync>;

/// Read access to the watch caches for components inside the API server, without a request. The caches hold no Events.
#[dyn_async]
pub trait ObjectReader: Send + Sync + 'static {
    /// Returns an object from the cache. `namespace` is empty for cluster-scoped kinds.
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;

    /// Lists objects from the cache. Here and below, a `namespace` of `None` means all namespaces.
    fn list(&self, kind: AdminKind, namespace: Option<&str>) -> Vec<Arc<Value>>;

    /// Lists objects like `list`, but may omit those whose JSON does not contain the string `name`, which saves parsing them.
    fn list_naming(&self, kind: AdminKind, _name: &str) -> Vec<Arc<Value>> {
        self.list(kind, None)
    }

    /// Counts objects without parsing any.
    fn count(&self, group: &str, plural: &str, namespace: Option<&str>) -> usize;

    /// Returns the names of the objects whose labels match `selector`, in order and without parsing any. `namespace` is empty for
    /// cluster-scoped kinds.
    fn names(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<String>;

    /// Selects objects like `names`, for a caller that parses them one at a time and waits in between.
    fn select(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<Unparsed>;

    /// Passes each object to `visitor`, in the order of namespaces and names. Only one is parsed at a time, and none is kept.
    fn visit(&self, group: &str, plural: &str, namespace: Option<&str>, visitor: &mut dyn FnMut(&Value));

    /// Returns whether any pod in `namespace` that is bound to `node` passes `test`. `hint` is a string that a matching pod probably
    /// contains, which an implementation may use to speed up the search.
    fn any_pod_on(&self, node: &str, namespace: &str, _hint: &str, test: &dyn Fn(&Value) -> bool) -> bool {
        let mut is_found = false;
        self.visit("", "pods", Some(namespace), &mut |pod| is_found |= pod["spec"]["nodeName"] == node && test(pod));
        is_found
    }

    /// Returns a counter that changes whenever any object of a built-in kind changes. Values computed from those objects stay valid while
    /// it is unchanged.
    fn changes(&self, group: &str, plural: &str) -> Arc<AtomicU64>;

    /// Returns the objects of a resource that have changed since the counter from [`Self::changes`] had the value `revision`. If `revision`
    /// is `None`, it returns all objects.
    fn changed_since(&self, group: &str, plural: &str, revision: Option<u64>) -> ChangedObjects;

    /// Returns the object, after waiting until the cache holds every write that was acknowledged before this call.
    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status>;
}
