//! Dispatches pods to their workers. Each pod UID has one worker. The worker starts when the pod is bound to this node, has a static
//! manifest or is found in the container runtime, and it ends when nothing of the pod is left.
//!
//! The dispatcher runs even before any master has responded. Until the API's pods have been listed, pods with a checkpoint can be
//! terminated, but none of their containers is started unless the node is offline (`stored_source`), and nothing is cleaned up as an
//! orphan.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`, `pkg/kubelet/pod/pod_manager.go`.

mod api_source;
mod orphans;
mod static_source;
mod stored_source;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use health::ClockSteps;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_core::pod_set::PodSet;
use node_core::spec;
use node_core::termination::Termination;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::admission::{Admitter, Rejection};
use crate::interfaces::Dependencies;
use crate::pod::{Desired, Progress, Wakers, Worker, checkpoint};

pub(crate) use static_source::StaticPod;

/// The delay before a pod gets a new worker after its worker panicked.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(10);

/// The API's mirror pods of this node, by [`spec::full_name`].
pub type Mirrors = BTreeMap<String, Arc<Pod>>;

/// The dispatcher's handle to a running pod worker.
struct Handle {
    desired: watch::Sender<Desired>,
    wakers: Wakers,
}

impl Handle {
    /// Returns the worker's pod. For a static pod, the status is the one that the worker computed, since a static pod has no status in the
    /// API.
    fn pod(&self) -> Arc<Pod> {
        let pod = self.desired.borrow().pod.clone();
        if spec::is_static(&pod) { self.with_local_status() } else { pod }
    }

    fn with_local_status(&self) -> Arc<Pod> {
        let pod = self.desired.borrow().pod.clone();
        let status = self.wakers.progress.borrow().status.clone();
        match status {
            Some(status) => {
                Arc::new(Pod { status: Some(checkpoint::with_claims(&pod, &status)), ..pod.as_ref().clone() })
            }
            None => pod,
        }
    }

    fn is_active(&self) -> bool {
        !self.wakers.progress.borrow().stopped
    }
}

/// All pods of this node.
pub struct Pods {
    pub(crate) deps: Arc<Dependencies>,
    admitter: Admitter,
    handles: Arc<Mutex<BTreeMap<String, Handle>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// A counter that increases whenever something changes in the runtime.
    changes: watch::Sender<u64>,
    /// Whether the API's pods have been listed once.
    synced: watch::Sender<bool>,
    /// Whether the node has started the pods that it stored for offline use.
    has_started_stored: AtomicBool,
    /// The lock that is held from a pod's admission until the pod is counted among the node's pods.
    admission: tokio::sync::Mutex<()>,
    /// The pods that were deleted and have reappeared because the cluster was restored from a backup, keyed by uid. Each starts again once
    /// its previous worker has ended.
    returned: Mutex<BTreeMap<String, Pod>>,
    /// The lock that is held while a full list of pods is applied. The list comes from the API server, or from the copies that the node has
    /// saved on disk.
    listing: tokio::sync::Mutex<()>,
    mirrors: watch::Sender<Mirrors>,
    /// Signals that the worker of a static pod has begun or ended.
    static_workers: watch::Sender<()>,
    updates: watch::Sender<()>,
}

impl Pods {
    pub fn new(deps: Arc<Dependencies>, admitter: Admitter, stop: CancellationToken) -> Arc<Pods> {
        Arc::new(Pods {
            admitter,
            deps,
            handles: Arc::default(),
            tasks: TaskTracker::new(),
            stop,
            changes: watch::Sender::new(0),
            synced: watch::Sender::new(false),
            has_started_stored: AtomicBool::new(false),
            admission: tokio::sync::Mutex::default(),
            returned: Mutex::default(),
            listing: tokio::sync::Mutex::default(),
            mirrors: watch::Sender::new(Mirrors::new()),
            static_workers: watch::Sender::new(()),
            updates: watch::Sender::new(()),
        })
    }

    /// The Node as it was last seen.
    pub(crate) fn node(&self) -> watch::Receiver<Arc<Node>> {
        self.admitter.node.subscribe()
    }

    /// Returns all pods, each with the latest status that its worker has computed. The API may not have that status yet.
    pub fn with_local_status(&self) -> Vec<Arc<Pod>> {
        self.handles.lock().values().map(Handle::with_local_status).collect()
    }

    /// Returns the same pods as [`Self::with_local_status`], each with a flag that is true if the pod's worker has already computed a local
    /// status.
    pub fn with_status_origin(&self) -> Vec<(Arc<Pod>, bool)> {
        let one = |handle: &Handle| {
            let is_local = handle.wakers.progress.borrow().status.is_some();
            (handle.with_local_status(), is_local)
        };
        self.handles.lock().values().map(one).collect()
    }

    /// Returns a receiver that is notified whenever a worker has computed its pod's status, or has ended.
    pub fn updates(&self) -> watch::Receiver<()> {
        self.updates.subscribe()
    }

    /// Wakes the tasks that wait for any change in the container runtime.
    pub(crate) fn notify_runtime_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that is notified whenever something changes in the runtime.
    pub fn runtime_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Stops a pod for a shutdown within `grace_period`, without giving it a final phase: it runs again after the reboot, or after
    /// [`Self::resume`]. The future resolves when its containers have stopped and its volumes are unmounted.
    pub(crate) fn suspend(&self, uid: &str, grace_period: Duration) -> impl Future<Output = ()> + Send + use<> {
        if let Some(handle) = self.handles.lock().get(uid) {
            let suspend = |desired: &mut Desired| desired.suspension = Some(grace_period);
            handle.desired.send_modify(suspend);
        }
        reaches(self.progress(uid), |p| p.suspended || p.reclaimed)
    }

    /// Lets all suspended pods run again: the shutdown was cancelled.
    pub(crate) fn resume(&self) {
        for handle in self.handles.lock().values() {
            let resume = |desired: &mut Desired| desired.suspension.take().is_some();
            handle.desired.send_if_modified(resume);
            handle.wakers.progress.send_modify(|p| p.suspended = false);
        }
    }

    /// Returns a future that resolves once the API shows the pod `uid` in a terminal phase. It does not resolve while no master is
    /// reachable.
    pub fn reported(&self, uid: &str) -> impl Future<Output = ()> + Send + use<> {
        let handles = self.handles.lock();
        let object = handles.get(uid).map(|h| h.wakers.object.subscribe());
        reaches(object, |pod| pod.as_deref().is_some_and(spec::has_ended))
    }

    fn progress(&self, uid: &str) -> Option<watch::Receiver<Progress>> {
        let handles = self.handles.lock();
        handles.get(uid).map(|h| h.wakers.progress.subscribe())
    }

    /// Makes every worker re-check its tokens and timers when the wall clock jumps. Never returns.
    pub async fn watch_clock_steps(self: Arc<Self>) {
        let mut steps = ClockSteps::new();
        loop {
            steps.next().await;
            tracing::info!("the system clock jumped; resyncing all pods");
            let handles = self.handles.lock();
            handles.values().for_each(|h| h.wakers.objects.notify_one());
        }
    }

    /// Returns whether the pod still needs admission on this node. An admitted pod has a directory, which survives a restart of the agent.
    fn is_new(&self, pod: &Pod) -> bool {
        let uid = spec::uid(pod);
        !spec::has_ended(pod)
            && pod.metadata.deletion_timestamp.is_none()
            && !self.handles.lock().contains_key(uid)
            && !self.deps.volumes.pod_dir(uid).exists()
            && self.deps.terminations.read(uid).is_none()
    }

    /// Runs the node's admission checks on the pod. Returns the rejection, which is also recorded as an Event, or `None` if the pod is
    /// admitted.
    async fn rejection(&self, pod: &Pod) -> Option<Rejection> {
        let admitted = self.admitter.admit(pod, &self.deps, self).await;
        let rejection = admitted.err()?;
        let recorder = &self.deps.recorder;
        recorder.warning(pod, None, rejection.reason.clone(), rejection.message.clone());
        Some(rejection)
    }

    fn start(&self, mut desired: Desired, rejection: Option<Rejection>) -> Handle {
        let updates = self.updates.clone();
        let wakers = Wakers { updates: updates.clone(), ..Wakers::default() };
        let pod = desired.pod.clone();
        let uid = spec::uid(&pod).to_string();
        if spec::has_ended(&pod) || rejection.is_some() {
            wakers.progress.send_modify(|p| p.stopped = true);
        } else if !desired.gone {
            self.deps.allocations.add(&pod, &wakers.runtime);
            desired.termination = self.deps.terminations.read(&uid);
        }
        if let Some(fence) = self.deps.self_fence.as_ref().filter(|_| !wakers.progress.borrow().stopped) {
            fence.track(&pod);
        }
        let span = span(&pod);
        let (sender, receiver) = watch::channel(desired);
        // Unboxed, the task would have room for it twice: as captured, and as awaited.
        let work = work(self.deps.clone(), receiver, wakers.clone(), rejection).boxed();
        let (handles, stop) = (self.handles.clone(), self.stop.clone());
        let static_workers = spec::is_static(&pod).then(|| self.static_workers.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = work.instrument(span) => drop(handles.lock().remove(&uid)),
            }
            updates.send_replace(());
            if let Some(static_workers) = static_workers {
                static_workers.send_replace(());
            }
        });
        Handle { desired: sender, wakers }
    }
}

impl PodSet for Pods {
    fn list(&self) -> Vec<Arc<Pod>> {
        self.handles.lock().values().map(Handle::pod).collect()
    }

    fn active(&self) -> Vec<Arc<Pod>> {
        let handles = self.handles.lock();
        let active = handles.values().filter(|h| h.is_active()).map(Handle::pod);
        // Nothing is known of an orphan but its name.
        let pods: Vec<_> = active.filter(|pod| !spec::containers(pod).is_empty()).collect();
        drop(handles);
        let allocations = &self.deps.allocations;
        pods.iter().map(|pod| allocations.allocated(pod)).collect()
    }

    fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        let is_named = |handle: &&Handle| {
            let pod = &handle.desired.borrow().pod;
            spec::namespace(pod) == namespace && spec::name(pod) == name
        };
        let handles = self.handles.lock();
        let found = handles.values().filter(is_named).map(Handle::with_local_status);
        found.max_by_key(|p| (p.metadata.creation_timestamp.clone(), p.status.is_some()))
    }

    fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    fn synced(&self) -> BoxFuture<'static, ()> {
        reaches(Some(self.synced.subscribe()), |synced| *synced).boxed()
    }

    fn wake(&self, uid: &str) -> bool {
        let handles = self.handles.lock();
        handles.get(uid).map(|h| h.wakers.runtime.notify_one()).is_some()
    }

    fn kill(&self, uid: &str, termination: Termination) -> BoxFuture<'static, ()> {
        if let Some(handle) = self.handles.lock().get(uid).filter(|h| h.is_active()) {
            handle.desired.send_modify(|desired| {
                let first = desired.termination.take();
                let both = first.map(|first| first.followed_by(&termination));
                desired.termination = Some(both.unwrap_or(termination));
            });
        }
        reaches(self.progress(uid), |progress| progress.stopped).boxed()
    }

    fn reclaimed(&self, uid: &str) -> BoxFuture<'static, ()> {
        reaches(self.progress(uid), |progress| progress.reclaimed).boxed()
    }
}

/// Resolves when the watched value satisfies `is_reached`, or its sender is gone.
async fn reaches<T>(value: Option<watch::Receiver<T>>, is_reached: fn(&T) -> bool) {
    if let Some(mut value) = value {
        let _ = value.wait_for(is_reached).await;
    }
}

/// Returns the tracing span that adds the pod's namespace, name and UID to every log line of its worker. The span has the level `error`, so
/// that it is enabled at every `--log-level`.
fn span(pod: &Pod) -> tracing::Span {
    let (namespace, name, uid) = (spec::namespace(pod), spec::name(pod), spec::uid(pod));
    tracing::error_span!(parent: None, "pod", %namespace, %name, %uid)
}

/// Runs a pod's worker, and starts another if it panics, since a pod without a worker would never terminate.
async fn work(
    deps: Arc<Dependencies>,
    desired: watch::Receiver<Desired>,
    wakers: Wakers,
    rejection: Option<Rejection>,
) {
    loop {
        let mut worker = Worker::new(deps.clone(), desired.clone(), wakers.clone());
        if let Some(rejection) = &rejection {
            worker.reject(rejection);
        }
        if AssertUnwindSafe(worker.run()).catch_unwind().await.is_ok() {
            return;
        }
        drop(worker);
        tracing::error!("pod worker panicked; restarting it");
        tokio::time::sleep(PANIC_RESTART_DELAY).await;
    }
}
