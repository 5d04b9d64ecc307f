//! An interface through which garbage collection, statistics, device management and eviction access the node's pods. They need an interface
//! because the pod workers in turn depend on these components.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;

use crate::termination::Termination;

pub trait PodSet: Send + Sync {
    /// Returns all pods that are currently known, including terminated pods.
    fn list(&self) -> Vec<Arc<Pod>>;
    /// The pods that were admitted and have not stopped, with the resources allocated to them.
    fn active(&self) -> Vec<Arc<Pod>>;
    /// Returns the pod with this namespace and name. If there are several, it returns the newest.
    fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>>;
    /// Whether the API's pods have been listed once. Before that, a pod that [`Self::list`] lacks may still exist.
    fn is_synced(&self) -> bool;
    /// Resolves once [`Self::is_synced`] is true.
    fn synced(&self) -> BoxFuture<'static, ()>;
    /// Wakes the worker of the pod with this uid. Returns false if the pod has no worker.
    fn wake(&self, uid: &str) -> bool;
    /// Terminates a pod and marks it Failed, unless it has already terminated. This takes effect at the call and needs no master. The
    /// future resolves when the pod's containers and sandbox have stopped.
    fn kill(&self, uid: &str, termination: Termination) -> BoxFuture<'static, ()>;
    /// Resolves when a terminating pod has released its volumes and its cgroup.
    fn reclaimed(&self, uid: &str) -> BoxFuture<'static, ()>;
}
