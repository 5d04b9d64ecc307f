//! Dispatches pods to their workers: one worker for each uid, started when the pod is bound here or found in the runtime, ended when
//! nothing of it is left.
//!
//! Upstream: `pkg/kubelet/pod_workers.go`, `pkg/kubelet/config/apiserver.go`.

use std::collections::{HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use health::ClockSteps;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use node_io::WatchBackoff;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::admission::Rejection;
use crate::kuberuntime::labels;
use crate::pod::{Desired, Wakers, Worker, spec};
use crate::shared::Shared;

/// Wait before a pod gets another worker after one that panicked.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(10);

/// A running worker.
struct Handle {
    desired: watch::Sender<Desired>,
    wakers: Wakers,
}

/// All pods of this node.
pub(crate) struct Pods {
    shared: Arc<Shared>,
    handles: Arc<Mutex<HashMap<String, Handle>>>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Grows whenever something in the runtime changed.
    changes: watch::Sender<u64>,
}

impl Pods {
    pub(crate) fn new(shared: Arc<Shared>, stop: CancellationToken) -> Arc<Pods> {
        Arc::new(Pods {
            shared,
            handles: Arc::default(),
            tasks: TaskTracker::new(),
            stop,
            changes: watch::Sender::new(0),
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

    /// Ends and removes what the runtime has of a pod without a worker, once the API's pods are known.
    pub(crate) fn clean_up_orphan(
        &self,
        labels: &HashMap<String, String>,
        annotations: &HashMap<String, String>,
    ) {
        let is_known = self.shared.allocations.is_complete();
        let Some((uid, pod)) = orphan(labels, annotations).filter(|_| is_known) else {
            return;
        };
        let (pod, gone) = (Arc::new(pod), true);
        let start = || self.start(uid.clone(), Desired { pod, gone }, None);
        self.handles.lock().entry(uid.clone()).or_insert_with(start);
    }

    /// The pods as they are known now.
    pub(crate) fn list(&self) -> Vec<Arc<Pod>> {
        self.handles
            .lock()
            .values()
            .map(|h| h.desired.borrow().pod.clone())
            .collect()
    }

    /// The pod of that name, the newest if there are several.
    pub(crate) fn find(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        let mut found = self.list();
        found.retain(|p| spec::namespace(p) == namespace && spec::name(p) == name);
        found
            .into_iter()
            .max_by_key(|p| p.metadata.creation_timestamp.clone())
    }

    /// Watches the pods that are bound to this node, until cancelled.
    pub(crate) async fn run(self: Arc<Self>) {
        let api: Api<Pod> = Api::all(self.shared.client.clone());
        let selector = format!("spec.nodeName={}", self.shared.config.node_name);
        let stream = watcher(api, watcher::Config::default().fields(&selector))
            .backoff(WatchBackoff::default());
        let mut stream = std::pin::pin!(stream);
        let mut listed: Vec<Pod> = Vec::new();
        loop {
            let event = tokio::select! {
                event = stream.next() => event,
                () = self.stop.cancelled() => None,
            };
            match event {
                Some(Ok(Event::Init)) => listed.clear(),
                Some(Ok(Event::InitApply(pod))) => listed.push(pod),
                Some(Ok(Event::InitDone)) => {
                    self.replace_all(std::mem::take(&mut listed)).await;
                    self.shared.allocations.complete();
                }
                Some(Ok(Event::Apply(pod))) => self.take(pod).await,
                Some(Ok(Event::Delete(pod))) => self.gone(pod),
                Some(Err(error)) => tracing::info!(%error, "failed to watch pods"),
                None => break,
            }
        }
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

    /// A full list. What the node has taken before comes first: only beside that it is known what else fits.
    async fn replace_all(&self, mut pods: Vec<Pod>) {
        let listed = pods.iter().map(|p| spec::uid(p).to_string()).collect();
        self.remove_unlisted(&listed).await;
        let order = |p: &Pod| (self.is_new(p), p.metadata.creation_timestamp.clone());
        pods.sort_by_cached_key(order);
        for pod in pods {
            self.take(pod).await;
        }
    }

    async fn take(&self, pod: Pod) {
        let rejection = if self.is_new(&pod) {
            self.rejection(&pod).await
        } else {
            None
        };
        self.apply(pod, rejection);
    }

    /// Whether the node has yet to decide about the pod. What it has taken has a directory, also after a restart of the agent.
    fn is_new(&self, pod: &Pod) -> bool {
        let uid = spec::uid(pod);
        let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
        !spec::is_terminal_phase(phase)
            && pod.metadata.deletion_timestamp.is_none()
            && !self.handles.lock().contains_key(uid)
            && !self.shared.volumes.pod_dir(uid).exists()
    }

    /// Runs admission; a rejection is also recorded as an Event.
    async fn rejection(&self, pod: &Pod) -> Option<Rejection> {
        let Shared {
            admitter,
            allocations,
            ..
        } = &*self.shared;
        let rejection = admitter.admit(pod, allocations).await.err()?;
        let recorder = &self.shared.recorder;
        recorder.warning(
            pod,
            None,
            rejection.reason.clone(),
            rejection.message.clone(),
        );
        Some(rejection)
    }

    fn apply(&self, pod: Pod, rejection: Option<Rejection>) {
        let uid = spec::uid(&pod).to_string();
        let desired = Desired {
            pod: Arc::new(pod),
            gone: false,
        };
        let mut handles = self.handles.lock();
        match handles.get(&uid) {
            Some(handle) => {
                handle.desired.send_if_modified(|old| {
                    let changes = needs_sync(&old.pod, &desired.pod);
                    *old = desired;
                    changes
                });
                handle.wakers.status.notify_one();
            }
            None => {
                let handle = self.start(uid.clone(), desired, rejection);
                handles.insert(uid, handle);
            }
        }
    }

    fn gone(&self, pod: Pod) {
        // Its resources are free for the scheduler now.
        self.shared.allocations.remove(spec::uid(&pod));
        if let Some(handle) = self.handles.lock().get(spec::uid(&pod)) {
            handle.desired.send_replace(Desired {
                pod: Arc::new(pod),
                gone: true,
            });
        }
    }

    /// After a full list: pods that are not in it are gone, whether a worker or only the runtime knows them.
    async fn remove_unlisted(&self, listed: &HashSet<String>) {
        for (uid, handle) in self
            .handles
            .lock()
            .iter()
            .filter(|(uid, _)| !listed.contains(*uid))
        {
            tracing::info!(uid, "pod was deleted from the API");
            self.shared.allocations.remove(uid);
            handle.desired.send_modify(|d| d.gone = true);
        }
        let mut found: HashMap<String, Pod> = HashMap::new();
        match self.shared.cri.list_sandboxes(&[]).await {
            Ok(sandboxes) => found.extend(
                sandboxes
                    .iter()
                    .filter_map(|s| orphan(&s.labels, &s.annotations)),
            ),
            Err(error) => tracing::warn!(%error, "failed to list sandboxes"),
        }
        for uid in self.shared.volumes.known_pods() {
            let metadata = ObjectMeta {
                uid: Some(uid.clone()),
                ..Default::default()
            };
            found.entry(uid).or_insert_with(|| Pod {
                metadata,
                ..Default::default()
            });
        }
        let mut handles = self.handles.lock();
        for (uid, pod) in found {
            if !listed.contains(&uid) && !handles.contains_key(&uid) {
                tracing::info!(
                    uid,
                    pod = spec::format_pod(&pod),
                    "cleaning up an orphaned pod"
                );
                let handle = self.start(
                    uid.clone(),
                    Desired {
                        pod: Arc::new(pod),
                        gone: true,
                    },
                    None,
                );
                handles.insert(uid, handle);
            }
        }
    }

    fn start(&self, uid: String, desired: Desired, rejection: Option<Rejection>) -> Handle {
        let wakers = Wakers::default();
        let phase = desired.pod.status.as_ref().and_then(|s| s.phase.as_deref());
        if !desired.gone && !spec::is_terminal_phase(phase) && rejection.is_none() {
            let worker = &wakers.runtime;
            self.shared.allocations.add(&desired.pod, worker);
        }
        let span = span(&desired.pod);
        let (sender, receiver) = watch::channel(desired);
        let work = work(self.shared.clone(), receiver, wakers.clone(), rejection);
        let (handles, stop) = (self.handles.clone(), self.stop.clone());
        self.tasks.spawn(async move {
            tokio::select! {
                () = work.instrument(span) => {
                    handles.lock().remove(&uid);
                }
                () = stop.cancelled() => {}
            }
        });
        Handle {
            desired: sender,
            wakers,
        }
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
        tracing::error!("pod worker panicked; restarting it");
        tokio::time::sleep(PANIC_RESTART_DELAY).await;
    }
}

/// Whether a worker must hear of the change: what the node itself wrote into the status is no news.
fn needs_sync(old: &Pod, new: &Pod) -> bool {
    let foreign = |pod: &Pod| -> Vec<(String, String)> {
        let conditions = pod
            .status
            .iter()
            .flat_map(|s| s.conditions.iter().flatten());
        let gates = conditions.filter(|c| !crate::pod::status::is_own_condition(&c.type_));
        gates.map(|c| (c.type_.clone(), c.status.clone())).collect()
    };
    let (a, b) = (&old.metadata, &new.metadata);
    old.spec != new.spec
        || a.labels != b.labels
        || a.annotations != b.annotations
        || a.generation != b.generation
        || a.deletion_timestamp != b.deletion_timestamp
        || a.deletion_grace_period_seconds != b.deletion_grace_period_seconds
        || foreign(old) != foreign(new)
}

/// What the runtime remembers of a pod.
fn orphan(
    own: &HashMap<String, String>,
    annotations: &HashMap<String, String>,
) -> Option<(String, Pod)> {
    // Without one it would have the directory of all pods.
    let uid = own.get(labels::POD_UID).filter(|uid| !uid.is_empty())?;
    let uid = uid.clone();
    let grace = annotations
        .get(labels::POD_TERMINATION_GRACE)
        .and_then(|s| s.parse().ok());
    let pod = Pod {
        metadata: ObjectMeta {
            name: own.get(labels::POD_NAME).cloned(),
            namespace: own.get(labels::POD_NAMESPACE).cloned(),
            uid: Some(uid.clone()),
            ..Default::default()
        },
        spec: Some(PodSpec {
            termination_grace_period_seconds: grace,
            ..Default::default()
        }),
        status: None,
    };
    Some((uid, pod))
}
