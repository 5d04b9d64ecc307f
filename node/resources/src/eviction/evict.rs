//! Evicts a pod: records its Event and its metric, and tells its worker to terminate it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use node_core::pod_set::PodSet;
use node_core::spec;
use node_core::termination::{Disruption, Termination};
use parking_lot::Mutex;

use super::{measure, metrics};
use crate::eviction::Dependencies;

const REASON: &str = "Evicted";
/// The grace period of a pod that is evicted for a hard threshold or for exceeding its own limit, as with the kubelet.
pub(super) const HARD_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Why and how a pod is evicted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Eviction {
    /// The eviction signal that caused this eviction, as it appears in the label of the eviction metric.
    pub(super) signal: &'static str,
    pub(super) message: String,
    pub(super) annotations: BTreeMap<String, String>,
    /// The grace period of the eviction, or `None` to use the pod's own termination grace period.
    pub(super) grace_period: Option<Duration>,
    /// Whether the eviction is caused by a shortage on the node, and not by the pod exceeding its own limit. A Job then need not count the
    /// eviction as a failure.
    pub(super) is_disruption: bool,
}

#[derive(Clone)]
pub(super) struct Evictor {
    pub(super) deps: Arc<Dependencies>,
    pub(super) pods: Arc<dyn PodSet>,
    /// The pods that were evicted and may still run. A pod that does not end is chosen again, but its eviction is not reported again.
    announced: Arc<Mutex<HashSet<String>>>,
}

impl Evictor {
    pub(super) fn new(deps: Arc<Dependencies>, pods: Arc<dyn PodSet>) -> Evictor {
        Evictor { deps, pods, announced: Arc::default() }
    }

    /// The pods that can be evicted.
    pub(super) fn candidates(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.active();
        pods.retain(|pod| !spec::is_critical(pod));
        pods
    }

    /// Evicts a pod. Returns at once; the pod's worker terminates it.
    pub(super) fn evict(&self, pod: &Pod, eviction: Eviction) {
        let Eviction { signal, message, .. } = &eviction;
        let disruption = eviction
            .is_disruption
            .then(|| Disruption { reason: "TerminationByKubelet".into(), message: message.clone() });
        let termination =
            Termination { grace_period: eviction.grace_period, disruption, ..Termination::new(REASON, message) };
        drop(self.pods.kill(spec::uid(pod), termination));
        let active = self.pods.active();
        let mut announced = self.announced.lock();
        announced.retain(|uid| active.iter().any(|pod| spec::uid(pod) == uid));
        if announced.insert(spec::uid(pod).to_owned()) {
            let name = spec::format_pod(pod);
            tracing::warn!(pod = name, signal, why = message.trim(), "evicting a pod");
            metrics::evicted(signal);
            let recorder = &self.deps.recorder;
            recorder.annotated_warning(pod, REASON, eviction.message, eviction.annotations);
        }
    }

    /// Shortens the grace period of an evicted pod. With a zero grace period, its processes are killed directly, since the runtime may be
    /// slow on a node that is nearly exhausted.
    pub(super) fn hurry(&self, pod: &Pod, grace_period: Duration) {
        let termination = Termination { grace_period: Some(grace_period), ..Termination::new(REASON, "") };
        drop(self.pods.kill(spec::uid(pod), termination));
        if grace_period.is_zero() {
            measure::group_of(&self.deps, pod).kill();
        }
    }
}
