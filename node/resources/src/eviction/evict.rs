//! Ends a pod as evicted: its Event, its metric, and the order to its worker.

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
/// What a pod gets at a hard threshold or a limit of its own, as from the kubelet.
pub(super) const HARD_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Why and how a pod is evicted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Eviction {
    /// The label of the metric.
    pub(super) signal: &'static str,
    pub(super) message: String,
    pub(super) annotations: BTreeMap<String, String>,
    /// None: the pod's own.
    pub(super) grace_period: Option<Duration>,
    /// The node is the cause, not the pod: a Job need not count it as a failure.
    pub(super) is_disruption: bool,
}

#[derive(Clone)]
pub(super) struct Evictor {
    pub(super) deps: Arc<Dependencies>,
    pub(super) pods: Arc<dyn PodSet>,
    /// Pods that were evicted and may still run. One that does not end is chosen again, and is not announced again.
    announced: Arc<Mutex<HashSet<String>>>,
}

impl Evictor {
    pub(super) fn new(deps: Arc<Dependencies>, pods: Arc<dyn PodSet>) -> Evictor {
        Evictor {
            deps,
            pods,
            announced: Arc::default(),
        }
    }

    /// The pods that can be evicted.
    pub(super) fn candidates(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.active();
        pods.retain(|pod| !spec::is_critical(pod));
        pods
    }

    /// Returns at once; the pod's worker does the rest.
    pub(super) fn evict(&self, pod: &Pod, eviction: Eviction) {
        let Eviction {
            signal, message, ..
        } = &eviction;
        let disruption = eviction.is_disruption.then(|| Disruption {
            reason: "TerminationByKubelet".into(),
            message: message.clone(),
        });
        let termination = Termination {
            grace_period: eviction.grace_period,
            disruption,
            ..Termination::new(REASON, message)
        };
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

    /// Shortens the grace period of an evicted pod. Without any, its processes are killed here and now: the runtime may be slow on
    /// a node that is nearly exhausted.
    pub(super) fn hurry(&self, pod: &Pod, grace_period: Duration) {
        let termination = Termination {
            grace_period: Some(grace_period),
            ..Termination::new(REASON, "")
        };
        drop(self.pods.kill(spec::uid(pod), termination));
        if grace_period.is_zero() {
            measure::group_of(&self.deps, pod).kill();
        }
    }
}
