//! Writes one pod's status to the API. It sends only the changes of the latest status, retries until the write is accepted, and writes
//! again when somebody else changes the status: the node lifecycle controller marks pods not ready, and a restore brings old statuses back.
//!
//! Upstream: `pkg/kubelet/status/status_manager.go`.

mod evaluation;

use std::sync::Arc;
use std::time::Duration;

use health::Backoff;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};
use node_core::{metrics, spec};
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::conditions::{BY_KUBELET, DISRUPTION_TARGET, KUBELET_CONDITIONS};
use crate::interfaces::Api;

/// The initial backoff after a failed status write.
const FIRST_RETRY: Duration = Duration::from_millis(500);
/// The maximum backoff after a failed status write.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a status update by this writer may take to appear in the watch of the pod. A differing status counts as another writer's only
/// after this time.
const WATCH_DELAY: Duration = Duration::from_secs(1);
/// How long the first status with the phase Running is held back if a client is about to attach. kubectl attaches to a pod that runs, and
/// misses what it has already printed, but reads the log of one that has ended. A kubelet can need this long to notice a start.
const ATTACH_DELAY: Duration = Duration::from_secs(1);

/// Writes a pod's status without keeping its worker waiting.
pub struct StatusWriter {
    latest: watch::Sender<Option<Arc<PodStatus>>>,
    /// The pod's status in the API server at the time when this status writer started.
    first: PodStatus,
    task: AbortOnDropHandle<()>,
}

impl StatusWriter {
    /// Starts a status writer for `pod`. `object` watches the API object to which the status is written; while there is none, the write
    /// waits.
    pub fn start(api: Arc<dyn Api>, pod: &Pod, object: watch::Receiver<Option<Arc<Pod>>>) -> StatusWriter {
        let (latest, statuses) = watch::channel(None);
        let first = pod.status.clone().unwrap_or_default();
        let mut containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        let awaits_attach = !runs(&first) && containers.any(|container| container.stdin_once == Some(true));
        let task =
            Task { api, uid: None, written: PodStatus::default(), object, response_version: None, awaits_attach };
        StatusWriter { latest, first, task: AbortOnDropHandle::new(tokio::spawn(task.run(statuses).in_current_span())) }
    }

    /// Queues a status to be written, unless it equals the previous status.
    pub fn write(&self, status: Arc<PodStatus>) {
        self.latest.send_if_modified(|latest| {
            if latest.as_ref() == Some(&status) {
                return false;
            }
            for (kind, end) in terminations(latest.as_deref().unwrap_or(&self.first), &status) {
                let reason = end.reason.as_deref().unwrap_or_default();
                metrics::container_terminated(kind, end.exit_code, reason);
            }
            *latest = Some(status);
            true
        });
    }

    /// Waits until the last status has been written to the API server, or until the pod no longer exists.
    pub async fn finish(self) {
        drop(self.latest);
        let _ = self.task.await;
    }
}

/// Returns the terminated state of each container that is terminated in `now` but was not in `before`. Each comes with the container's type
/// as the kubelet's metrics name it, such as `init_container`.
fn terminations<'a>(before: &PodStatus, now: &'a PodStatus) -> Vec<(&'static str, &'a ContainerStateTerminated)> {
    fn all(status: &PodStatus) -> impl Iterator<Item = (&'static str, &ContainerStatus)> {
        let lists = [
            ("init_container", &status.init_container_statuses),
            ("container", &status.container_statuses),
            ("ephemeral_container", &status.ephemeral_container_statuses),
        ];
        let lists = lists.into_iter();
        lists.flat_map(|(kind, list)| list.iter().flatten().map(move |one| (kind, one)))
    }
    fn end(status: &ContainerStatus) -> Option<&ContainerStateTerminated> {
        status.state.as_ref()?.terminated.as_ref()
    }
    let had_ended = |name: &str| all(before).any(|(_, old)| old.name == name && end(old).is_some());
    let fresh = all(now).filter(|(_, one)| !had_ended(&one.name));
    fresh.filter_map(|(kind, one)| Some((kind, end(one)?))).collect()
}

fn runs(status: &PodStatus) -> bool {
    status.phase.as_deref() == Some("Running")
}

struct Task {
    api: Arc<dyn Api>,
    /// The uid of the object that is written to. A mirror pod that is created again has a different uid.
    uid: Option<String>,
    /// The pod's status in the API server, as far as the status writer knows.
    written: PodStatus,
    object: watch::Receiver<Option<Arc<Pod>>>,
    /// The resourceVersion of the last watched Pod whose status this writer has taken as the API server's current one.
    response_version: Option<String>,
    /// Whether [`ATTACH_DELAY`] is still to come.
    awaits_attach: bool,
}

impl Task {
    async fn run(mut self, mut statuses: watch::Receiver<Option<Arc<PodStatus>>>) {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY_DELAY);
        let mut closed = false;
        let (mut accepted, mut evaluation_expiry) = (None, None);
        loop {
            if self.follow_object() {
                accepted = None;
            }
            let status = statuses.borrow_and_update().clone();
            if self.awaits_attach && status.as_deref().is_some_and(runs) {
                self.awaits_attach = false;
                let has_ended = statuses.wait_for(|status| !status.as_deref().is_some_and(runs));
                let _ = tokio::time::timeout(ATTACH_DELAY, has_ended).await;
                continue;
            }
            let news = status
                .as_ref()
                .filter(|_| status != accepted && self.uid.is_some())
                .filter(|status| !self.reverts_phase(status))
                .and_then(|s| patch(&self.written, s));
            if let Some(patch) = news {
                if let Err(error) = Box::pin(self.send(patch)).await {
                    tracing::debug!(%error,  "failed to write the pod's status");
                    if self.object.has_changed().is_err() {
                        // Its worker has ended.
                        return;
                    }
                    tokio::select! {
                        biased;
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        changed = statuses.changed(), if !closed => closed = changed.is_err(),
                    }
                    continue;
                }
                backoff.reset();
                accepted = status;
            }
            // An end without an unseen status means that the last one is written.
            if closed {
                return;
            }
            let expiry = evaluation_expiry.unwrap_or_else(|| Instant::now() + evaluation::LIFETIME);
            evaluation_expiry = evaluation::is_completed(&self.written).then_some(expiry);
            tokio::select! {
                biased;
                () = sleep_until(expiry), if evaluation_expiry.is_some() => {
                    let removed = Box::pin(self.send(json!({"conditions": [evaluation::removal()]}))).await;
                    evaluation_expiry = removed.is_err().then(|| Instant::now() + MAX_RETRY_DELAY);
                }
                changed = statuses.changed() => if changed.is_err() { return },
                () = self.changed_by_others() => accepted = None,
            }
        }
    }

    /// Returns whether writing `status` would change a final phase that the API already has. This never holds for a mirror pod, whose
    /// static pod may run again.
    fn reverts_phase(&self, status: &PodStatus) -> bool {
        let object = self.object.borrow();
        let Some(pod) = object.as_ref().filter(|pod| !spec::is_mirror(pod)) else {
            return false;
        };
        let mut known = pod.status.iter().chain([&self.written]);
        known.any(|known| spec::is_pod_phase_terminal(known.phase.as_deref()) && known.phase != status.phase)
    }

    /// Makes the status writer target the Pod object that the API server has now, which may have been created again. Returns whether its
    /// uid differs from that of the previous object.
    fn follow_object(&mut self) -> bool {
        let object = self.object.borrow().clone();
        let uid = object.as_ref().and_then(|pod| pod.metadata.uid.clone());
        if uid == self.uid {
            return false;
        }
        self.uid = uid;
        if let Some(pod) = object {
            self.written = pod.status.clone().unwrap_or_default();
            self.response_version = pod.metadata.resource_version.clone();
        }
        true
    }

    /// Waits until someone else changes the pod in the API, so that it is a different object or its status differs from the one last
    /// written. If someone else has moved the pod to a terminal phase, the pod stays in that phase.
    async fn changed_by_others(&mut self) {
        while !self.follow_object() {
            if self.other_status().is_some() {
                tokio::time::sleep(WATCH_DELAY).await;
            }
            if let Some(theirs) = self.other_status() {
                (self.response_version, self.written) = theirs;
                return;
            }
            if self.object.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns the pod's resourceVersion and status from the API, if that status differs from the one that this task last wrote. A
    /// resourceVersion that has already been handled is not returned again, so that a stalled watch does not cause a write every second.
    fn other_status(&self) -> Option<(Option<String>, PodStatus)> {
        let pod = self.object.borrow().clone()?;
        let (version, status) = (&pod.metadata.resource_version, pod.status.as_ref()?);
        let is_other = *version != self.response_version && *status != self.written;
        (is_other && !spec::has_ended(&pod)).then(|| (version.clone(), status.clone()))
    }

    /// Sends a status patch to the API. It is not an error if the object is gone.
    async fn send(&mut self, status: Value) -> Result<(), kube::Error> {
        let object = self.object.borrow().clone();
        if let Some(pod) = object.filter(|pod| pod.metadata.uid == self.uid)
            && let Some(written) = self.api.patch_status(&pod, status).await?
        {
            self.written = written;
        }
        Ok(())
    }
}

/// Returns the strategic merge patch from one status to another, for the fields that the node owns, or `None` if nothing changed.
pub(super) fn patch(from: &PodStatus, to: &PodStatus) -> Option<Value> {
    let object = |status: &PodStatus| match serde_json::to_value(status) {
        Ok(Value::Object(map)) => map,
        _ => Map::new(),
    };
    let (old, new) = (object(from), object(to));
    let mut out = Map::new();
    for (key, value) in &new {
        let before = old.get(key);
        if before == Some(value) {
            continue;
        }
        match key.as_str() {
            "conditions" => {
                let changed = changed_conditions(before, value);
                if !changed.is_empty() {
                    out.insert(key.clone(), Value::Array(changed));
                }
            }
            "podIPs" | "hostIPs" => {
                out.insert(key.clone(), Value::Array(replaced_addresses(before, value)));
            }
            _ => {
                out.insert(key.clone(), value.clone());
            }
        }
    }
    if evaluation::is_outdated(from, to)
        && let Value::Array(conditions) = out.entry("conditions").or_insert_with(|| json!([]))
    {
        conditions.push(evaluation::removal());
    }
    for key in ["reason", "message", "initContainerStatuses"] {
        if old.contains_key(key) && !new.contains_key(key) {
            out.insert(key.into(), Value::Null);
        }
    }
    (!out.is_empty()).then_some(Value::Object(out))
}

fn list(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Returns the `type` field of a pod condition, or an empty string if it has none.
fn kind(condition: &Value) -> String {
    let kind = condition.get("type").and_then(Value::as_str);
    kind.unwrap_or_default().to_string()
}

fn changed_conditions(before: Option<&Value>, now: &Value) -> Vec<Value> {
    let is_own = |c: &&Value| {
        KUBELET_CONDITIONS.contains(&kind(c).as_str()) || (kind(c) == DISRUPTION_TARGET && c["reason"] == BY_KUBELET)
    };
    let mut changed = Vec::new();
    for condition in list(Some(now)).iter().filter(is_own) {
        let old = list(before).iter().find(|c| kind(c) == kind(condition));
        // The scheduler owns the details of its condition.
        let same = match old {
            Some(old) if kind(condition) == "PodScheduled" => {
                ["status", "observedGeneration"].iter().all(|f| old.get(f) == condition.get(f))
            }
            Some(old) => {
                ["status", "reason", "message", "observedGeneration"].iter().all(|f| old.get(f) == condition.get(f))
            }
            None => false,
        };
        if same {
            continue;
        }
        let mut condition = condition.clone();
        for field in ["reason", "message"] {
            if old.is_some_and(|o| o.get(field).is_some()) && condition.get(field).is_none() {
                condition[field] = Value::Null;
            }
        }
        changed.push(condition);
    }
    let gone = list(before).iter().map(kind).filter(|kind| {
        KUBELET_CONDITIONS.contains(&kind.as_str()) && !list(Some(now)).iter().any(|c| self::kind(c) == **kind)
    });
    changed.extend(gone.map(|kind| json!({"$patch": "delete", "type": kind})));
    changed
}

/// Returns the strategic merge patch that changes a list of IP addresses in a pod's status from `before` to `now`. It consists of the
/// entries of `now`, and a `$patch: delete` directive for each address that is only in `before`.
fn replaced_addresses(before: Option<&Value>, now: &Value) -> Vec<Value> {
    let mut entries = list(Some(now)).to_vec();
    let gone = list(before).iter().filter(|old| !list(Some(now)).contains(old));
    entries.extend(gone.map(|old| json!({"$patch": "delete", "ip": old["ip"]})));
    entries
}

#[cfg(test)]
mod tests {
    use dyn_async::dyn_async;
    use futures::stream::BoxStream;
    use k8s_openapi::api::core::v1::{Node, PersistentVolume};
    use kube::runtime::watcher;
    use tokio::time::sleep;

    use super::*;

    /// An API that records when each phase is written.
    #[derive(Default)]
    struct Phases(parking_lot::Mutex<Vec<(Instant, PodStatus)>>);

    #[dyn_async]
    impl Api for Phases {
        fn watch_pods(&self) -> BoxStream<'static, watcher::Event<Pod>> {
            unreachable!("the writer only patches")
        }

        async fn get_node(&self) -> kube::Result<Node> {
            std::future::pending().await
        }

        async fn get_persistent_volume(&self, _: &str) -> kube::Result<PersistentVolume> {
            std::future::pending().await
        }

        async fn patch_status(&self, _pod: &Pod, patch: Value) -> kube::Result<Option<PodStatus>> {
            self.0.lock().push((Instant::now(), status(patch)));
            Ok(None)
        }

        async fn delete_pod(&self, _pod: &Pod) -> kube::Result<()> {
            std::future::pending().await
        }
    }

    /// Returns the phases that are written for a pod that runs for `millis`, each with its time in milliseconds.
    async fn written(stdin_once: bool, millis: u64) -> String {
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"containers": [{"name": "a", "stdinOnce": stdin_once}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let (api, object) = (Arc::new(Phases::default()), watch::Sender::new(Some(Arc::new(pod.clone()))));
        let (writer, begun) = (StatusWriter::start(api.clone(), &pod, object.subscribe()), Instant::now());
        for (phase, lasts) in [("Pending", 100), ("Running", millis), ("Succeeded", 0)] {
            writer.write(Arc::new(status(json!({"phase": phase}))));
            sleep(Duration::from_millis(lasts)).await;
        }
        writer.finish().await;
        let show = |(at, status): (Instant, PodStatus)| {
            format!("{} {}", status.phase.unwrap_or_default(), (at - begun).as_millis())
        };
        Vec::from_iter(api.0.lock().drain(..).map(show)).join(", ")
    }

    #[tokio::test(start_paused = true)]
    async fn running_is_held_back_only_for_a_pod_that_a_client_attaches_to() {
        assert_eq!(written(false, 200).await, "Pending 0, Running 100, Succeeded 300");
        assert_eq!(written(true, 200).await, "Pending 0, Succeeded 300");
        assert_eq!(written(true, 5000).await, "Pending 0, Running 1100, Succeeded 5100");
    }

    #[tokio::test(start_paused = true)]
    async fn evaluation_of_a_resize_that_stays_deferred_is_removed_after_three_minutes() {
        let conditions = json!([{"type": "PodResizePending", "status": "True", "reason": "Deferred"},
            {"type": "SchedulerEvaluationCompleted", "status": "True", "reason": "DeferredPodResize"}]);
        let pod = json!({"metadata": {"uid": "u"}, "status": {"conditions": conditions}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let (api, object) = (Arc::new(Phases::default()), watch::Sender::new(Some(Arc::new(pod.clone()))));
        let (writer, begun) = (StatusWriter::start(api.clone(), &pod, object.subscribe()), Instant::now());
        writer.write(Arc::new(pod.status.expect("a status")));
        sleep(Duration::from_secs(200)).await;
        let patches = api.0.lock().clone();
        assert_eq!(patches, [(begun + evaluation::LIFETIME, status(json!({"conditions": [evaluation::removal()]})))]);
    }

    fn status(value: Value) -> PodStatus {
        serde_json::from_value(value).expect("a status")
    }

    #[test]
    fn pod_status_patch_contains_only_the_changes() {
        let old = status(json!({"phase": "Pending", "reason": "x", "podIPs": [{"ip": "1.1.1.1"}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "r"}, {"type": "PodResizePending", "status": "True"}, {"type": "Mine", "status": "True"}]}));
        let new = status(json!({"phase": "Running", "podIPs": [{"ip": "2.2.2.2"}],
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "Mine", "status": "False"}]}));
        let expect = json!({"conditions": [{"type": "Ready", "status": "True", "reason": null},
            {"$patch": "delete", "type": "PodResizePending"}], "phase": "Running",
            "podIPs": [{"ip": "2.2.2.2"}, {"$patch": "delete", "ip": "1.1.1.1"}], "reason": null});
        let got = patch(&old, &new).expect("a patch");
        assert_eq!(serde_json::to_value(got).expect("json"), expect);
        assert_eq!(patch(&new, &new), None);
    }
}
