//! Mounts a pod's volumes and keeps their content current, in a task that runs alongside the pod's worker. A volume that was mounted stays
//! usable: a refresh that fails or hangs only causes an Event, and does not delay killing or restarting a container.
//!
//! Upstream: `pkg/kubelet/volumemanager`.

use std::sync::Arc;
use std::time::Duration;

use health::Backoff;
use k8s_openapi::api::core::v1::Pod;
use node_volumes::Mounted;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::interfaces::Dependencies;
use crate::planted::Fault;

/// The retry delay after the first failure to set up a pod's volumes. It is also the minimum interval between two periodic refreshes of the
/// volumes.
const MIN_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a container's start waits for the content of the pod's volumes to be refreshed.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct State {
    /// The sequence number of the last request to mount or refresh the volumes that was attempted.
    attempted: u64,
    mounted: Option<Arc<Mounted>>,
}

/// The task that mounts a pod's volumes and keeps them current. Dropping this ends the task, but unmounts nothing.
pub(super) struct VolumeTask {
    /// The channel of requests to mount or refresh the volumes, each with the pod and a sequence number.
    requests: watch::Sender<(Arc<Pod>, u64)>,
    state: watch::Receiver<State>,
    task: AbortOnDropHandle<()>,
}

impl VolumeTask {
    /// Starts the task that mounts a pod's volumes. `worker` is notified once all volumes are mounted.
    pub(super) fn start(deps: Arc<Dependencies>, pod: Arc<Pod>, worker: Arc<Notify>) -> VolumeTask {
        let (requests, requested) = watch::channel((pod, 1));
        let (sender, state) = watch::channel(State::default());
        let task = tokio::spawn(run(deps, requested, sender, worker).in_current_span());
        VolumeTask { requests, state, task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn mounted(&self) -> Option<Arc<Mounted>> {
        self.state.borrow().mounted.clone()
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.task.is_finished()
    }

    pub(super) fn refresh(&self, pod: &Arc<Pod>) {
        self.requests.send_modify(|request| *request = (pod.clone(), request.1 + 1));
    }

    /// Returns a future that waits, for a short time at most, until the last [`Self::refresh`] of the volumes is done.
    pub(super) fn refreshed(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut state, wanted) = (self.state.clone(), self.requests.borrow().1);
        async move {
            let _ = timeout(REFRESH_TIMEOUT, state.wait_for(|state| state.attempted >= wanted)).await;
        }
    }

    /// Stops the task that mounts and refreshes the pod's volumes, and returns when it has ended.
    pub(super) async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

async fn run(
    deps: Arc<Dependencies>,
    mut requests: watch::Receiver<(Arc<Pod>, u64)>,
    state: watch::Sender<State>,
    worker: Arc<Notify>,
) {
    let mut backoff = Backoff::new(MIN_DELAY, MAX_RETRY_DELAY);
    loop {
        let (pod, number) = requests.borrow_and_update().clone();
        let delay = match deps.volumes.set_up(&pod).await {
            Ok(mounted) => {
                backoff.reset();
                let left = mounted.refresh_at.map(|at| deps.clock.until(at));
                let is_first = state.borrow().mounted.is_none();
                state.send_modify(|state| state.mounted = Some(Arc::new(mounted)));
                if is_first {
                    worker.notify_one();
                }
                left.map_or(Duration::MAX, |left| MIN_DELAY.max(left))
            }
            Err(error) => {
                deps.recorder.warning(&pod, None, error.reason, error.message);
                if Fault::RefreshBlocksStarts.is_planted() {
                    state.send_modify(|state| state.mounted = None);
                }
                backoff.next_delay()
            }
        };
        state.send_modify(|state| state.attempted = number);
        if let Ok(Err(_)) = timeout(delay, requests.changed()).await {
            return;
        }
    }
}
