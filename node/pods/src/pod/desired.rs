//! What a pod's worker is told, and what it tells others.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use node_core::spec;
use node_core::termination::Termination;
use tokio::sync::{Notify, watch};

/// What is wanted of the pod.
#[derive(Debug, Clone)]
pub struct Desired {
    pub pod: Arc<Pod>,
    /// The object or the manifest is gone: whatever still runs must end.
    pub gone: bool,
    /// False while it is known only from its checkpoint: it may have been deleted, so nothing of it is started.
    pub(crate) confirmed: bool,
    /// The node ends it, and its object stays.
    pub(crate) termination: Option<Termination>,
    /// It is stopped for a shutdown, with at most this grace period, and not ended.
    pub(crate) suspension: Option<Duration>,
    /// It gets no sandbox while a container of these runs.
    pub(crate) predecessors: Vec<Predecessor>,
}

/// A deleted pod with the name or a claim of a newer one.
#[derive(Debug, Clone)]
pub(crate) struct Predecessor {
    pub(crate) name: String,
    pub(crate) progress: watch::Receiver<Progress>,
}

impl Desired {
    /// A pod that shall run.
    pub fn new(pod: Arc<Pod>) -> Desired {
        Desired {
            pod,
            gone: false,
            confirmed: true,
            termination: None,
            suspension: None,
            predecessors: Vec::new(),
        }
    }

    /// Whether the pod shall end and disappear.
    pub(super) fn ending(&self) -> bool {
        self.gone || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// At least one second, as with the kubelet, unless the node itself allows none.
    pub(super) fn grace_period_seconds(&self) -> i64 {
        let own = spec::grace_period_seconds(&self.pod).max(1);
        let limit = self.termination.as_ref().and_then(|t| t.grace_period);
        let limits = limit.into_iter().chain(self.suspension);
        let seconds = limits.filter_map(|limit| limit.as_secs().try_into().ok());
        seconds.fold(own, i64::min)
    }

    /// Whether nothing of the pod may start.
    pub(super) fn stopping(&self) -> bool {
        self.ending()
            || self.termination.is_some()
            || self.suspension.is_some()
            || spec::has_ended(&self.pod)
    }
}

/// How far a worker has come.
#[derive(Debug, Default)]
pub struct Progress {
    /// Nothing of the pod runs or will run.
    pub stopped: bool,
    /// It is deleted and its containers have ended, though the runtime may fail to stop its sandbox.
    pub(crate) containers_ended: bool,
    /// Its volumes and its cgroup are gone.
    pub(crate) reclaimed: bool,
    /// It has stopped for a shutdown, and its volumes are unmounted.
    pub(crate) suspended: bool,
    /// The latest status, which the API may not have yet.
    pub status: Option<Arc<PodStatus>>,
}

/// What connects a worker with the rest of the agent, besides [`Desired`].
#[derive(Clone, Default)]
pub struct Wakers {
    /// The runtime has news.
    pub runtime: Arc<Notify>,
    /// An object that the pod refers to has changed.
    pub objects: Arc<Notify>,
    /// The object in the API that takes the status, with every change: the pod itself, or the mirror of a static pod.
    pub(crate) object: watch::Sender<Option<Arc<Pod>>>,
    pub progress: watch::Sender<Progress>,
}
