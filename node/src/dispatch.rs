//! Dispatches pods to their workers: one worker for each uid, started when the pod is bound here, has a manifest or is found in the
//! runtime, ended when nothing of it is left.
//!
//! It runs before any master has answered. Until the API's pods have been listed, those that have a checkpoint can be ended, but
//! nothing of them is started, and nothing is cleaned up as an orphan.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`, `pkg/kubelet/pod/pod_manager.go`.

mod api_source;
mod orphans;
mod static_source;

use std::collections::{BTreeMap, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use health::ClockSteps;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::admission::Rejection;
use crate::pod::termination::Records;
use crate::pod::{Desired, Progress, Termination, Wakers, Worker, spec};
use crate::shared::Shared;

pub(crate) use static_source::StaticPod;

/// Wait before a pod gets another worker after one that panicked.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(10);

/// The API's mirror pods of this node, by [`spec::full_name`].
pub(crate) type Mirrors = BTreeMap<String, Arc<Pod>>;

/// A running worker.
struct Handle {
    desired: watch::Sender<Desired>,
    wakers: Wakers,
}

impl Handle {
    /// The pod. A static one has no status but its worker's.
    fn pod(&self) -> Arc<Pod> {
        let pod = self.desired.borrow().pod.clone();
        let status = self.wakers.progress.borrow().status.clone();
        match status {
            Some(status) => Arc::new(Pod {
                status: Some(*status),
                ..pod.as_ref().clone()
            }),
            None => pod,
        }
    }

    fn is_active(&self) -> bool {
        !self.wakers.progress.borrow().stopped
    }
}

/// All pods of this node.
pub(crate) struct Pods {
    shared: Arc<Shared>,
    handles: Arc<Mutex<HashMap<String, Handle>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Grows whenever something in the runtime changed.
    changes: watch::Sender<u64>,
    /// Whether the API's pods have been listed once.
    synced: watch::Sender<bool>,
    /// Held from a pod's admission until it counts among the others.
    admission: tokio::sync::Mutex<()>,
    terminations: Records,
    mirrors: watch::Sender<Mirrors>,
    /// Signals that the worker of a static pod has begun or ended.
    static_workers: watch::Sender<()>,
}

impl Pods {
    pub(crate) fn new(shared: Arc<Shared>, stop: CancellationToken) -> Arc<Pods> {
        Arc::new(Pods {
            terminations: Records::new(&shared.config.data_dir),
            shared,
            handles: Arc::default(),
            tasks: TaskTracker::new(),
            stop,
            changes: watch::Sender::new(0),
            synced: watch::Sender::new(false),
            admission: tokio::sync::Mutex::default(),
            mirrors: watch::Sender::new(Mirrors::new()),
            static_workers: watch::Sender::new(()),
        })
    }

    /// Wakes a pod's worker; false if there is none.
    pub(crate) fn wake(&self, uid: &str) -> bool {
        let handles = self.handles.lock();
        handles
            .get(uid)
            .map(|h| h.wakers.runtime.notify_one())
            .is_some()
    }

    /// Notifies those who wait for any change in the runtime.
    pub(crate) fn notify_runtime_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Changes whenever something in the runtime changed.
    pub(crate) fn runtime_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether the API's pods have been listed once. Before that, a pod that [`Self::list`] lacks may still exist.
    pub(crate) fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Resolves once [`Self::is_synced`].
    pub(crate) fn synced(&self) -> impl Future<Output = ()> + Send + use<> {
        reaches(Some(self.synced.subscribe()), |synced| *synced)
    }

    /// The pods as they are known now, those that have ended too.
    pub(crate) fn list(&self) -> Vec<Arc<Pod>> {
        self.handles.lock().values().map(Handle::pod).collect()
    }

    /// The pods that were admitted and have not stopped, with the resources allocated to them.
    pub(crate) fn active(&self) -> Vec<Arc<Pod>> {
        let handles = self.handles.lock();
        let active = handles.values().filter(|h| h.is_active()).map(Handle::pod);
        // Nothing is known of an orphan but its name.
        let pods: Vec<_> = active
            .filter(|pod| !spec::containers(pod).is_empty())
            .collect();
        drop(handles);
        let allocations = &self.shared.allocations;
        pods.iter().map(|pod| allocations.allocated(pod)).collect()
    }

    /// The pod of that name, the newest if there are several.
    pub(crate) fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        let mut found = self.list();
        found.retain(|p| spec::namespace(p) == namespace && spec::name(p) == name);
        found
            .into_iter()
            .max_by_key(|p| (p.metadata.creation_timestamp.clone(), p.status.is_some()))
    }

    /// Ends a pod and leaves it Failed, unless it has ended before. It takes effect at the call, and needs no master. The future
    /// resolves when the pod's containers and sandbox have stopped.
    pub(crate) fn kill(
        &self,
        uid: &str,
        termination: Termination,
    ) -> impl Future<Output = ()> + Send + use<> {
        if let Some(handle) = self.handles.lock().get(uid).filter(|h| h.is_active()) {
            handle.desired.send_modify(|desired| {
                let first = desired.termination.take();
                let both = first.map(|first| first.followed_by(&termination));
                desired.termination = Some(both.unwrap_or(termination));
            });
        }
        reaches(self.progress(uid), |progress| progress.stopped)
    }

    /// Stops a pod for a shutdown within `grace_period`, without ending it: it runs again after the reboot, or after [`Self::resume`].
    /// The future resolves when its containers have stopped and its volumes are unmounted.
    pub(crate) fn suspend(
        &self,
        uid: &str,
        grace_period: Duration,
    ) -> impl Future<Output = ()> + Send + use<> {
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

    /// Resolves when a pod that ends has released its volumes and its cgroup.
    pub(crate) fn reclaimed(&self, uid: &str) -> impl Future<Output = ()> + Send + use<> {
        reaches(self.progress(uid), |progress| progress.reclaimed)
    }

    /// Resolves when the API shows the pod's final phase; never without a master.
    pub(crate) fn reported(&self, uid: &str) -> impl Future<Output = ()> + Send + use<> {
        let handles = self.handles.lock();
        let object = handles.get(uid).map(|h| h.wakers.object.subscribe());
        reaches(object, |pod| pod.as_deref().is_some_and(spec::has_ended))
    }

    fn progress(&self, uid: &str) -> Option<watch::Receiver<Progress>> {
        let handles = self.handles.lock();
        handles.get(uid).map(|h| h.wakers.progress.subscribe())
    }

    /// Has every worker look at its tokens and timers again when the clock steps. Never returns.
    pub(crate) async fn watch_clock_steps(self: Arc<Self>) {
        let mut steps = ClockSteps::new();
        loop {
            steps.next().await;
            tracing::info!("the system clock jumped; resyncing all pods");
            let handles = self.handles.lock();
            handles.values().for_each(|h| h.wakers.objects.notify_one());
        }
    }

    /// Whether the node has yet to decide about the pod. What it has taken has a directory, also after a restart of the agent.
    fn is_new(&self, pod: &Pod) -> bool {
        let uid = spec::uid(pod);
        !spec::has_ended(pod)
            && pod.metadata.deletion_timestamp.is_none()
            && !self.handles.lock().contains_key(uid)
            && !self.shared.volumes.pod_dir(uid).exists()
            && self.terminations.read(uid).is_none()
    }

    /// Runs admission; a rejection is also recorded as an Event.
    async fn rejection(&self, pod: &Pod) -> Option<Rejection> {
        let admitted = self.shared.admitter.admit(pod, &self.shared, self).await;
        let rejection = admitted.err()?;
        let recorder = &self.shared.recorder;
        recorder.warning(
            pod,
            None,
            rejection.reason.clone(),
            rejection.message.clone(),
        );
        Some(rejection)
    }

    fn start(&self, mut desired: Desired, rejection: Option<Rejection>) -> Handle {
        let wakers = Wakers::default();
        let pod = desired.pod.clone();
        let uid = spec::uid(&pod).to_string();
        if spec::has_ended(&pod) || rejection.is_some() {
            wakers.progress.send_modify(|p| p.stopped = true);
        } else if !desired.gone {
            self.shared.allocations.add(&pod, &wakers.runtime);
            desired.termination = self.terminations.read(&uid);
        }
        let span = span(&pod);
        let (sender, receiver) = watch::channel(desired);
        // Unboxed, the task would have room for it twice: as captured, and as awaited.
        let work = work(self.shared.clone(), receiver, wakers.clone(), rejection).boxed();
        let (handles, stop) = (self.handles.clone(), self.stop.clone());
        let static_workers = spec::is_static(&pod).then(|| self.static_workers.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                () = work.instrument(span) => drop(handles.lock().remove(&uid)),
                () = stop.cancelled() => return,
            }
            if let Some(static_workers) = static_workers {
                static_workers.send_replace(());
            }
        });
        Handle {
            desired: sender,
            wakers,
        }
    }
}

/// Resolves when the value is as wanted, or nobody is left to change it.
async fn reaches<T>(value: Option<watch::Receiver<T>>, is_reached: fn(&T) -> bool) {
    if let Some(mut value) = value {
        let _ = value.wait_for(is_reached).await;
    }
}

/// Names the pod in every log line of its worker. The level is `error` so that no `--log-level` shows a line without it.
fn span(pod: &Pod) -> tracing::Span {
    let (namespace, name, uid) = (spec::namespace(pod), spec::name(pod), spec::uid(pod));
    tracing::error_span!(parent: None, "pod", %namespace, %name, %uid)
}

/// A pod's worker, and another one after it should it panic: a pod that nobody looks after would never end.
async fn work(
    shared: Arc<Shared>,
    desired: watch::Receiver<Desired>,
    wakers: Wakers,
    rejection: Option<Rejection>,
) {
    loop {
        let mut worker = Worker::new(shared.clone(), desired.clone(), wakers.clone());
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
