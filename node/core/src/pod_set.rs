//! The pods of the node, for the parts below the pod workers: garbage collection, statistics, devices and eviction.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;

use crate::termination::Termination;

pub trait PodSet: Send + Sync {
    /// The pods as they are known now, those that have ended too.
    fn list(&self) -> Vec<Arc<Pod>>;
    /// The pods that were admitted and have not stopped, with the resources allocated to them.
    fn active(&self) -> Vec<Arc<Pod>>;
    /// The pod of that name, the newest if there are several.
    fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>>;
    /// Whether the API's pods have been listed once. Before that, a pod that [`Self::list`] lacks may still exist.
    fn is_synced(&self) -> bool;
    /// Resolves once [`Self::is_synced`].
    fn synced(&self) -> BoxFuture<'static, ()>;
    /// Wakes a pod's worker; false if there is none.
    fn wake(&self, uid: &str) -> bool;
    /// Ends a pod and leaves it Failed, unless it has ended before. It takes effect at the call, and needs no master. The future
    /// resolves when the pod's containers and sandbox have stopped.
    fn kill(&self, uid: &str, termination: Termination) -> BoxFuture<'static, ()>;
    /// Resolves when a pod that ends has released its volumes and its cgroup.
    fn reclaimed(&self, uid: &str) -> BoxFuture<'static, ()>;
}
