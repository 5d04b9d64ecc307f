//! Makes room for a running pod whose node has deferred its resize for lack of resources.
//!
//! Such a pod goes through the queue again, and is checked against its own node only. If it does not fit, it may preempt pods there. If it
//! does, the condition `SchedulerEvaluationCompleted` takes it out of the queue, until its agent removes the condition or its spec changes.
//! The agent alone grants the resize.
//!
//! Upstream: `pkg/scheduler/framework/plugins/deferredpodscheduling`.

use std::sync::Arc;

use api_client::Patch;
use features::Gate;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::cluster_events::ClusterEvents;
use crate::decision::{Failure, rejection_of, run_post_filters};
use crate::filters::{Diagnosis, Filters};
use crate::fit_error::FitError;
use crate::framework::Cycle;
use crate::plugins::DEFERRED_POD_SCHEDULING;
use crate::pod_info::{DeferredResize, EVALUATED, PodInfo};
use crate::profile::Profile;
use crate::queue::Waiting;
use crate::scheduler::Shared;
use crate::state::State;

/// Checks whether the resized pod fits on its node. If it does not, the failure may have a task that preempts other pods.
pub fn evaluate(cycle: Cycle<'_>, profile: &Profile) -> Result<(), Box<Failure>> {
    let mut diagnosis = Diagnosis { events: ClusterEvents::NODE_ADDED, ..Diagnosis::default() };
    let (Some(node), Ok(filters)) = (cycle.cluster.node_of(&cycle.pod.key), Filters::prepare(cycle, profile)) else {
        return Err(Box::new(Failure { error: FitError::of(&diagnosis, None), ..Failure::default() }));
    };
    let Some(rejected) = rejection_of(cycle, &filters, node) else {
        return Ok(());
    };
    diagnosis.total = 1;
    diagnosis.add(cycle.pod, node, rejected);
    let mut failure = run_post_filters(cycle, profile, &filters, &diagnosis, None);
    // The node already counts the pod at its new size.
    failure.nominated = None;
    Err(failure)
}

fn is_due(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && DeferredResize::is_evaluated(pod) == Some(false)
}

impl State {
    /// Queues a bound pod if its resize waits for an evaluation, and its profile makes those.
    pub fn queue_resize(&mut self, pod: &Arc<Pod>) {
        if !self.cluster.features.enabled(Gate::InPlacePodVerticalScalingSchedulerPreemption) || !is_due(pod) {
            return;
        }
        let info = Arc::new(PodInfo::new(pod.clone()));
        let mut filters = self.profile(&info).into_iter().flat_map(|profile| &profile.filters);
        if filters.any(|row| row.name == DEFERRED_POD_SCHEDULING) {
            self.queue.add(info, Instant::now());
        }
    }
}

impl Shared {
    /// Returns the latest version of the pod, if the resize of this generation still waits for an evaluation.
    pub fn still_deferred(&self, pod: &PodInfo) -> Option<Arc<Pod>> {
        let now = self.pods.get(&pod.key)?;
        let is_same = now.metadata.uid.as_deref() == Some(&pod.uid) && now.metadata.generation == pod.generation;
        (is_same && is_due(&now)).then_some(now)
    }

    /// Sets the condition that says that the pod's resize fits on its node.
    pub async fn report_resize(self: Arc<Self>, waiting: Waiting, _permit: OwnedSemaphorePermit) {
        let pod = waiting.pod.clone();
        let Some(latest) = self.still_deferred(&pod) else {
            return;
        };
        let (kind, reason) = EVALUATED;
        let patch = Patch::Strategic(json!({
            // The agent may have granted the resize meanwhile.
            "metadata": {"resourceVersion": latest.metadata.resource_version},
            "status": {"conditions": [{
                "type": kind, "status": "True", "reason": reason, "observedGeneration": pod.generation,
                "lastTransitionTime": Time(Timestamp::now()),
            }]},
        }));
        let patched = self.handle.client.send_patch::<Pod>(pod.key.namespace(), &pod.key.name, "status", &patch).await;
        if let Err(status) = patched {
            tracing::debug!(pod = %pod.key, %status, "failed to set the pod's {kind} condition");
            self.update("Pod", pod.key.clone(), move |shared, state| {
                if shared.still_deferred(&pod).is_some() {
                    state.queue.back_off(waiting, Instant::now());
                }
            });
        }
    }
}

#[cfg(test)]
mod tests;
