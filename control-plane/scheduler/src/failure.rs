//! Handles pods that fit on no node: they return to the queue, and the reason is reported to their users.
//!
//! Upstream: `pkg/scheduler/schedule_one.go`.

use std::sync::Arc;

use api_client::{EventType, Patch};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;

use crate::cluster_events::ClusterEvents;
use crate::decision::Failure;
use crate::pod_info::PodInfo;
use crate::scheduler::Shared;

/// The maximum length of an event's message, in bytes.
const EVENT_LIMIT: usize = 1024;

impl Shared {
    pub async fn handle_failure(
        self: Arc<Self>,
        pod: Arc<PodInfo>,
        failure: Box<Failure>,
        permit: OwnedSemaphorePermit,
    ) {
        let Failure { error, nominated, task } = *failure;
        if !self.still_waits(&pod) && self.still_deferred(&pod).is_none() {
            return;
        }
        let message = error.to_string();
        tracing::debug!(pod = %pod.key, unschedulable_plugins = ?error.unschedulable_plugins, "pod is unschedulable: {message}");
        let reason = match error.aborted {
            Some(_) => "SchedulerError",
            None => "Unschedulable",
        };
        self.record_failure(&pod, reason, message, nominated.as_deref()).await;
        drop(permit);
        let Some(task) = task else {
            return;
        };
        let run = task(self.handle_for(&pod).clone());
        if let Some(Err(error)) = self.term.run_until_cancelled(run).await {
            tracing::warn!(pod = %pod.key, "PostFilter plugin failed: {error}");
            // No event will come: those that wait for one try again.
            self.update("Pod", pod.key.clone(), |_, state| {
                state.change(|_| ClusterEvents::POD_DELETED.or(ClusterEvents::DEVICES))
            });
        }
    }

    /// Reports a failed attempt with an event and the pod's condition. `nominated` sets the nominated node, and an empty name clears it.
    pub async fn record_failure(&self, pod: &PodInfo, reason: &str, message: String, nominated: Option<&str>) {
        self.handle_for(pod).recorder.record(&pod.pod, EventType::Warning, "FailedScheduling", shorten(&message));
        // A pod whose resize does not fit is scheduled all the same.
        let Some(status) = status_patch(&pod.pod, reason, &message, nominated).filter(|_| pod.resize.is_none()) else {
            return;
        };
        let patch = Patch::Strategic(json!({"status": status}));
        let (namespace, name) = (pod.key.namespace(), &pod.key.name);
        let client = &self.handle.client;
        let response = client.send_patch::<Pod>(namespace, name, "status", &patch).await;
        if let Err(status) = response
            && !status.is_not_found()
        {
            tracing::debug!(pod = %pod.key, %status, "failed to update the pod's PodScheduled condition");
        }
    }
}

fn shorten(message: &str) -> String {
    if message.len() <= EVENT_LIMIT {
        return message.to_owned();
    }
    let fits = (0..=EVENT_LIMIT - 4).rev();
    let end = fits.into_iter().find(|at| message.is_char_boundary(*at));
    format!("{} ...", &message[..end.unwrap_or(0)])
}

/// Builds the status patch that reports a failed attempt. Returns `None` if the pod's status already says the same.
fn status_patch(pod: &Pod, reason: &str, message: &str, nominated: Option<&str>) -> Option<serde_json::Value> {
    let status = pod.status.as_ref();
    let conditions = status.and_then(|s| s.conditions.as_deref());
    let before = conditions.unwrap_or_default().iter().find(|c| c.type_ == "PodScheduled");
    let known = before.is_some_and(|c| {
        c.status == "False" && c.reason.as_deref() == Some(reason) && c.message.as_deref() == Some(message)
    });
    let current = status.and_then(|s| s.nominated_node_name.as_deref());
    let nominated = nominated.filter(|node| *node != current.unwrap_or_default());
    let mut patch = json!({});
    if !known {
        let since = before.filter(|c| c.status == "False");
        let since = since.and_then(|c| c.last_transition_time.as_ref());
        let since = since.map_or_else(k8s_openapi::jiff::Timestamp::now, |time| time.0);
        patch["conditions"] = json!([{
            "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
            "observedGeneration": pod.metadata.generation,
            "lastTransitionTime": since.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        }]);
    }
    if let Some(node) = nominated {
        patch["nominatedNodeName"] = match node {
            "" => serde_json::Value::Null,
            name => json!(name),
        };
    }
    patch.as_object().is_some_and(|p| !p.is_empty()).then_some(patch)
}
