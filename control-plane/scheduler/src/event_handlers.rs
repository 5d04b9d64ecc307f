//! Feeds the changes of objects other than nodes and pods into the scheduler's cache.
//!
//! Upstream: `pkg/scheduler/eventhandlers.go`.

use std::sync::Arc;

use api_client::{Change, Kind};
use features::Features;
use futures::future::BoxFuture;

use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::scheduler::Shared;
use crate::{devices, namespaces, preemption, storage, workloads};

/// The functions that register the scheduler's watches. Nothing is scheduled until all watches have synced.
static WATCHED: &[fn(&mut EventHandlers)] =
    &[namespaces::watch, workloads::watch, storage::watch, devices::watch, preemption::watch];

/// The informer handlers that apply changes to the scheduler's cache of the cluster.
pub struct EventHandlers {
    shared: Arc<Shared>,
    synced: Vec<BoxFuture<'static, ()>>,
    pub features: Features,
}

impl EventHandlers {
    /// Starts all of the scheduler's watches. The returned future completes when they have synced.
    pub fn start(shared: Arc<Shared>, features: Features) -> impl Future<Output = ()> {
        let mut handlers = Self { shared, synced: Vec::new(), features };
        WATCHED.iter().for_each(|watch| watch(&mut handlers));
        async { drop(futures::future::join_all(handlers.synced).await) }
    }

    /// Watches the kind `K`. `apply` is called between decisions for each existing object and each change, and returns the events that wake
    /// waiting pods.
    pub fn watch<K: Kind>(
        &mut self,
        apply: impl Fn(&mut Cluster, &Change<K>) -> ClusterEvents + Send + Sync + 'static,
    ) {
        self.watch_filtered(|_| true, apply);
    }

    /// Watches the kind `K`, and calls `apply` to update the scheduler's cluster state for each change for which `matters` returns `true`.
    /// `apply` returns the events that wake waiting pods.
    pub fn watch_filtered<K: Kind>(
        &mut self,
        matters: fn(&Change<K>) -> bool,
        apply: impl Fn(&mut Cluster, &Change<K>) -> ClusterEvents + Send + Sync + 'static,
    ) {
        let informer = self.shared.handle.informers.get::<K>();
        self.shared.follow(&informer, matters, move |_, state, change| {
            state.change(|state| apply(&mut state.cluster, change))
        });
        self.synced.push(Box::pin(async move { informer.wait_synced().await }));
    }
}
