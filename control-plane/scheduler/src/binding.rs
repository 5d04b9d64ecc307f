//! Binds a pod to its chosen node: runs the reservations' pre-bind tasks, writes the binding, and rolls back if either fails.
//!
//! Upstream: `pkg/scheduler/schedule_one.go`.

use std::sync::Arc;

use api_client::EventType;
use api_machinery::Status;
use k8s_openapi::api::core::v1::{Binding, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::changes::node_of;
use crate::cluster_events::ClusterEvents;
use crate::framework::{Handle, Task};
use crate::metrics::{self, Stopwatch};
use crate::pod_info::PodInfo;
use crate::profile::DEFAULT_NAME;
use crate::queue::Waiting;
use crate::scheduler::Shared;
use crate::state::State;

impl Shared {
    /// Binds the pod once all pre-bind `tasks` are done. The semaphore permit is released while they run.
    pub async fn bind(
        self: Arc<Self>,
        waiting: Waiting,
        node: String,
        tasks: Vec<(&'static str, Task)>,
        mut permit: OwnedSemaphorePermit,
    ) {
        if !tasks.is_empty() {
            drop(permit);
            match self.prepare(&waiting.pod, tasks).await {
                Ok(()) => {}
                Err(Some(message)) => return self.failed(waiting, &node, message).await,
                Err(None) => {
                    let key = waiting.pod.key.clone();
                    return self.update("Pod", key, move |shared, state| shared.forget_pod(state, &waiting.pod, &node));
                }
            }
            let again = self.bindings.clone().acquire_owned().await;
            permit = again.expect("never closed");
        }
        self.write_binding(waiting, &node).await;
        drop(permit);
    }

    /// Runs the pre-bind tasks in order. `Err(None)` means that the pod is gone or this scheduler has lost leadership.
    async fn prepare(&self, pod: &PodInfo, tasks: Vec<(&'static str, Task)>) -> Result<(), Option<String>> {
        let end = self.term.child_token();
        self.handle.pre_binds.lock().insert(pod.uid.clone(), end.clone());
        let handle = self.handle_for(pod);
        let run = async {
            for (name, task) in tasks {
                let done = task(handle.clone()).await;
                done.map_err(|why| format!("running PreBind plugin \"{name}\": {why}"))?;
            }
            Ok::<(), String>(())
        };
        let mut stopwatch = Stopwatch::start(pod);
        // The pod may have gone before its end could be noted.
        let done = if self.still_waits(pod) { end.run_until_cancelled(run).await } else { None };
        stopwatch.lap("PreBind", done == Some(Ok(())));
        if self.handle.pre_binds.lock().remove(&pod.uid).is_none() {
            return Err(Some("preempted by DefaultPreemption".into()));
        }
        done.map_or(Err(None), |done| done.map_err(Some))
    }

    /// Returns the API clients and plugin arguments of the pod's scheduler profile.
    pub fn handle_for(&self, pod: &PodInfo) -> &Handle {
        let name = pod.spec().and_then(|s| s.scheduler_name.as_deref());
        let own = self.by_profile.get(name.unwrap_or(DEFAULT_NAME));
        own.unwrap_or(&self.handle)
    }

    async fn write_binding(self: &Arc<Self>, waiting: Waiting, node: &str) {
        let pod = &waiting.pod;
        let binding = Binding {
            metadata: ObjectMeta {
                name: Some(pod.key.name.clone()),
                namespace: Some(pod.key.namespace.clone()),
                uid: Some(pod.uid.clone()),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".into()),
                name: Some(node.to_owned()),
                ..ObjectReference::default()
            },
        };
        let mut stopwatch = Stopwatch::start(pod);
        let response = match crate::extenders::bind(&self.handle_for(pod).args, pod, node).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let (client, key) = (&self.handle.client, &pod.key);
                let posted = client.post::<Pod>(key.namespace(), &key.name, "binding", &binding);
                posted.await.map(drop)
            }
            Err(error) => Err(Status::service_unavailable(error.to_string())),
        };
        stopwatch.lap("Bind", response.is_ok());
        match response {
            Ok(()) => {
                self.failed_bindings.clear();
                metrics::scheduled(&waiting);
                let message = format!("Successfully assigned {} to {node}", pod.key);
                self.handle_for(pod).recorder.record(&pod.pod, EventType::Normal, "Scheduled", message);
            }
            // Deleted or bound by someone else, which the informer reports. If neither is so, it is tried again.
            Err(status) if status.is_not_found() || status.is_conflict() => {
                self.try_again(waiting, node);
            }
            Err(status) => {
                self.failed_bindings.fail(format!("all bindings fail, last that of {}: {}", pod.key, status.message));
                let message = format!("binding rejected: {}", status.message);
                self.failed(waiting, node, message).await;
            }
        }
    }

    /// Undoes the assumption that the pod is on the node that was chosen for it.
    fn forget_pod(&self, state: &mut State, pod: &PodInfo, node: &str) {
        state.change(|state| {
            state.forget(pod, node);
            // Somebody else may have bound it meanwhile.
            let now = self.pods.get(&pod.key).filter(|now| !corev1_helpers::is_pod_terminal(now));
            if let Some(now) = now
                && let Some(node) = node_of(&now)
            {
                let info = Arc::new(PodInfo::assigned(&now, None));
                state.cluster.add_pod(info, node);
            }
            ClusterEvents::POD_DELETED.or(ClusterEvents::STORAGE).or(ClusterEvents::DEVICES)
        });
    }

    /// Handles a failure after a node was chosen: reports it, and retries the pod.
    async fn failed(self: &Arc<Self>, waiting: Waiting, node: &str, message: String) {
        tracing::debug!(pod = %waiting.pod.key, node, "failed to bind the pod: {message}");
        let pod = self.still_waiting(&waiting.pod).map(PodInfo::new);
        self.try_again(waiting, node);
        if let Some(pod) = pod {
            self.record_failure(&pod, "SchedulerError", message, Some("")).await;
        }
    }

    /// Requeues the latest version of the pod with backoff, if it is still unscheduled.
    fn try_again(self: &Arc<Self>, mut waiting: Waiting, node: &str) {
        let node = node.to_owned();
        self.update("Pod", waiting.pod.key.clone(), move |shared, state| {
            shared.forget_pod(state, &waiting.pod, &node);
            if let Some(now) = shared.still_waiting(&waiting.pod) {
                waiting.pod = Arc::new(PodInfo::new(now));
                state.queue.back_off(waiting, Instant::now());
            }
        });
    }

    /// Whether the pod still waits for a node.
    pub fn still_waits(&self, pod: &PodInfo) -> bool {
        self.still_waiting(pod).is_some()
    }

    /// Returns the informer's latest version of the pod, if the pod is still unscheduled. Call it while holding the lock on the scheduler's
    /// state. If the pod is deleted just after this call, the deletion is then applied only once the lock is released, and removes the pod
    /// from the queue.
    fn still_waiting(&self, pod: &PodInfo) -> Option<Arc<Pod>> {
        let now = self.pods.get(&pod.key)?;
        let waits = now.metadata.uid.as_deref() == Some(&pod.uid)
            && now.metadata.deletion_timestamp.is_none()
            && node_of(&now).is_none();
        waits.then_some(now)
    }
}
