//! Carries out a preemption: the victims get a condition and are then deleted, and lower-priority pods lose their nomination for the node.
//! A victim that still waits for its volumes or devices only goes back into the queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api_client::{DeleteOptions, EventType, ObjectKey, Patch};
use futures::FutureExt;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use super::victims::Candidate;
use crate::framework::{Cycle, Handle, Task, TaskError};
use crate::pod_info::{BY_PREEMPTION, PodInfo};

/// A pod chosen for preemption. It counts as terminating from then on, even before its deletion is observed. That is undone if it cannot be
/// deleted or the task is cancelled.
struct Victim {
    pod: Arc<PodInfo>,
    is_evicted: bool,
}

impl Victim {
    fn new(pod: Arc<PodInfo>) -> Self {
        pod.chosen_as_victim.store(true, Ordering::Relaxed);
        Self { pod, is_evicted: false }
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        if !self.is_evicted {
            self.pod.chosen_as_victim.store(false, Ordering::Relaxed);
        }
    }
}

/// Returns a task that evicts the preemption victims in `best`, to make room for the pod of this scheduling cycle.
pub fn task(cycle: Cycle<'_>, best: Candidate<'_>) -> Task {
    let pod = cycle.pod.clone();
    let node = best.node.name.clone();
    let behind = cycle.cluster.nominated.behind(&pod, &node);
    let victims = best.victims.into_iter();
    let victims = victims.filter(|p| !p.is_terminating());
    let victims: Vec<Victim> = victims.map(Victim::new).collect();
    Box::new(move |handle| {
        async move {
            let withdrawn = behind.iter().map(|key| withdraw(&handle, key));
            let evicted = victims.into_iter().map(|v| evict(v, &handle, &pod, &node));
            let (_, evicted) = tokio::join!(join_all(withdrawn), join_all(evicted));
            evicted.into_iter().collect()
        }
        .boxed()
    })
}

async fn evict(mut victim: Victim, handle: &Handle, preemptor: &PodInfo, node: &str) -> Result<(), TaskError> {
    let pod = victim.pod.clone();
    let record = |suffix: &str| {
        let message = format!("Preempted by pod {} on node {node}{suffix}", preemptor.uid);
        handle.recorder.record_about(pod.reference(), EventType::Normal, "Preempted", message);
    };
    if let Some(pre_bind) = handle.pre_binds.lock().remove(&pod.uid) {
        pre_bind.cancel();
        victim.is_evicted = true;
        record(" (in kube-scheduler memory).");
        return Ok(());
    }
    let failed = |status| TaskError::Eviction { pod: pod.key.clone(), status: Box::new(status) };
    let (namespace, name) = (pod.key.namespace(), &pod.key.name);
    let scheduler = preemptor.spec().and_then(|s| s.scheduler_name.as_deref());
    let scheduler = scheduler.unwrap_or_default();
    let why = format!("{scheduler}: preempting to accommodate a higher priority pod");
    let patch = Patch::Strategic(json!({
        "metadata": {"uid": pod.uid},
        "status": {"conditions": [{
            "type": "DisruptionTarget", "status": "True", "reason": BY_PREEMPTION, "message": why,
            "observedGeneration": pod.generation,
            "lastTransitionTime": Time(Timestamp::now()),
        }]},
    }));
    let client = &handle.client;
    // A victim that is gone, or was replaced by a pod of the same name, needs no eviction.
    match client.send_patch::<Pod>(namespace, name, "status", &patch).await {
        Err(status) if status.is_not_found() || status.is_conflict() => return Ok(()),
        response => response.map_err(failed)?,
    };
    let options = DeleteOptions { uid: Some(pod.uid.clone()), ..DeleteOptions::default() };
    match client.delete::<Pod>(namespace, name, &options).await {
        Err(status) if status.is_not_found() || status.is_conflict() => return Ok(()),
        response => response.map_err(failed)?,
    }
    victim.is_evicted = true;
    record("");
    Ok(())
}

/// Clears `status.nominatedNodeName` of the pod `key`, so that it finds another node sooner. It is called for lower-priority pods that were
/// nominated for the same node as the preempting pod.
async fn withdraw(handle: &Handle, key: &ObjectKey) {
    let patch = Patch::Merge(json!({"status": {"nominatedNodeName": null}}));
    let client = &handle.client;
    let response = client.send_patch::<Pod>(key.namespace(), &key.name, "status", &patch);
    if let Err(status) = response.await
        && !status.is_not_found()
    {
        tracing::debug!(pod = %key, %status, "failed to clear the pod's nominated node");
    }
}

#[cfg(test)]
mod tests {
    use api_client::fake::Calls;
    use api_client::{Client, EventRecorder, Informers, User};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn victim_that_is_not_bound_yet_has_its_binding_cancelled_and_is_not_deleted() {
        let calls = Arc::new(Calls::default());
        let client = Client::new(calls.clone(), User::component("scheduler"));
        let handle = Handle {
            args: Arc::default(),
            recorder: EventRecorder::start(client.clone(), "scheduler"),
            informers: Informers::new(calls.clone()),
            pre_binds: Arc::default(),
            client,
        };
        let pod = Arc::new(PodInfo::new(Arc::default()));
        let pre_bind = CancellationToken::new();
        handle.pre_binds.lock().insert(pod.uid.clone(), pre_bind.clone());
        evict(Victim::new(pod.clone()), &handle, &pod, "n").await.expect("evicted");
        assert!(pre_bind.is_cancelled());
        assert!(calls.take().is_empty());
    }
}
