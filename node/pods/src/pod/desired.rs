//! The desired state that a pod's worker receives, and the progress that the worker reports back.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use node_core::spec;
use node_core::termination::Termination;
use tokio::sync::{Notify, watch};

/// The desired state of a pod.
#[derive(Debug, Clone)]
pub struct Desired {
    pub pod: Arc<Pod>,
    /// Whether the pod's API object or manifest is gone, so that everything that still runs must be stopped.
    pub gone: bool,
    /// Whether the pod is confirmed to still exist. A pod that is known only from its checkpoint on disk may have been deleted, so none of
    /// its containers is started.
    pub(crate) confirmed: bool,
    /// The node's own decision to terminate the pod and mark it Failed, as for an eviction. The pod's object is not deleted from the API.
    pub(crate) termination: Option<Termination>,
    /// Set when the pod must be stopped for a shutdown without being marked Succeeded or Failed. The value is the maximum grace period for
    /// that stop.
    pub(crate) suspension: Option<Duration>,
}

impl Desired {
    /// Returns the desired state of a pod that should run.
    pub fn new(pod: Arc<Pod>) -> Desired {
        Desired { pod, gone: false, confirmed: true, termination: None, suspension: None }
    }

    /// Returns whether the pod is to be terminated and removed from the node.
    pub(super) fn ending(&self) -> bool {
        self.gone || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Returns whether the pod was deleted by force, or has lost its object in another way, such as a restore. Its controller may have
    /// replaced it already, so it gets no grace period. A static pod whose manifest is gone keeps its grace period.
    pub(super) fn is_deleted_by_force(&self) -> bool {
        let is_forced = self.gone || self.pod.metadata.deletion_grace_period_seconds == Some(0);
        is_forced && !spec::is_static(&self.pod)
    }

    /// Returns the grace period in seconds for stopping the pod. The pod's own period counts as at least one second, as with the kubelet.
    /// If the node itself stops the pod, as in a shutdown, it may limit the period to less, even to zero.
    pub(super) fn grace_period_seconds(&self) -> i64 {
        let own = spec::grace_period_seconds(&self.pod).max(1);
        let limit = self.termination.as_ref().and_then(|t| t.grace_period);
        let limits = limit.into_iter().chain(self.suspension);
        let seconds = limits.filter_map(|limit| limit.as_secs().try_into().ok());
        seconds.fold(own, i64::min)
    }

    /// Returns whether the pod is being stopped, so that none of its containers may start.
    pub(super) fn stopping(&self) -> bool {
        self.ending() || self.termination.is_some() || self.suspension.is_some() || spec::has_ended(&self.pod)
    }
}

/// The progress that a pod's worker reports.
#[derive(Debug, Default)]
pub struct Progress {
    /// Whether the whole pod has stopped, and none of its containers will run again.
    pub stopped: bool,
    /// Whether the pod's volumes and its cgroup have been removed.
    pub(crate) reclaimed: bool,
    /// Whether the pod has stopped for a shutdown, and its volumes are unmounted.
    pub(crate) suspended: bool,
    /// The pod's latest status, which may not have been written to the API server yet.
    pub status: Option<Arc<PodStatus>>,
}

/// The notifiers and channels through which a pod's worker and the rest of the agent wake each other. The pod's desired state is passed
/// separately, as [`Desired`].
#[derive(Clone, Default)]
pub struct Wakers {
    /// Notified when the pod has changed in the runtime.
    pub runtime: Arc<Notify>,
    /// Notified when an API object that the pod refers to has changed.
    pub objects: Arc<Notify>,
    /// The API object to which the status is written, updated with every change: the pod itself, or the mirror of a static pod.
    pub(crate) object: watch::Sender<Option<Arc<Pod>>>,
    pub progress: watch::Sender<Progress>,
    /// Signals that a pod of the node has a new status, or is gone. All workers share it.
    pub(crate) updates: watch::Sender<()>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_without_a_grace_period_is_forced_while_the_object_still_exists() {
        for (seconds, is_forced) in [(None, false), (Some(1), false), (Some(0), true)] {
            let mut pod = Pod::default();
            pod.metadata.deletion_grace_period_seconds = seconds;
            assert_eq!(Desired::new(Arc::new(pod)).is_deleted_by_force(), is_forced, "{seconds:?}");
        }
    }
}
