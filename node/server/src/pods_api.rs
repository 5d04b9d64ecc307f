//! The pods API at `pods-api/pods-api.sock`: programs on the node read its pods with their latest statuses, without a master (KEP-4188).
//!
//! A watch compares snapshots. A slow client therefore skips states, and nothing queues up for it.
//!
//! Upstream: `pkg/kubelet/apis/pods`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use features::{Features, Gate};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_core::config::EncodePod;
use node_core::spec;
use node_pods::dispatch::Pods;
use node_runtime::plugin_manager::rate_limit::RateLimit;
use node_runtime::plugin_manager::socket;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use xebec_proto::pods as pb;
use xebec_proto::pods::EventType;
use xebec_proto::pods::pods_server::PodsServer;

const SOCKET: &str = "pods-api.sock";
/// How long a watch of the pods API collects pod updates before it reads the node's pods again and sends the changes as events.
const BATCH: Duration = Duration::from_millis(50);

/// The node's pods, by uid.
type Snapshot = BTreeMap<String, Arc<Pod>>;
type Event = (EventType, Option<Arc<Pod>>);

struct Service {
    pods: Arc<Pods>,
    encode: EncodePod,
    rate_limit: RateLimit,
    features: Features,
}

/// Serves the pods API on a socket in `directory`, if the feature gate `PodsAPI` is on. Returns only if the socket fails or is removed.
pub async fn serve(directory: PathBuf, pods: Arc<Pods>, encode: EncodePod, features: Features) {
    if !features.enabled(Gate::PodsAPI) {
        // The agent starts again when the features change.
        return std::future::pending().await;
    }
    let path = directory.join(SOCKET);
    let routes = Routes::new(PodsServer::new(Service { pods, encode, rate_limit: RateLimit::default(), features }));
    if let Err(error) = socket::serve(&path, routes).await {
        tracing::warn!(%error, path = %path.display(), "failed to serve the socket of the pods API");
    }
}

impl Service {
    /// Counts a request against the rate limit, and returns the node's pods. Fails until the agent knows its pods, since a client
    /// would treat missing pods as deleted.
    fn admit(&self) -> Result<Snapshot, Status> {
        self.rate_limit.admit()?;
        if !self.pods.are_known() {
            return Err(Status::failed_precondition("Kubelet is initializing"));
        }
        Ok(snapshot(&self.pods))
    }
}

#[tonic::async_trait]
impl pb::pods_server::Pods for Service {
    type WatchPodsStream = BoxStream<'static, Result<pb::WatchPodsEvent, Status>>;

    async fn list_pods(&self, _: Request<pb::ListPodsRequest>) -> Result<Response<pb::ListPodsResponse>, Status> {
        let all = self.admit()?;
        let pods = all.values().map(|pod| encoded(self.encode, pod, self.features));
        let pods = pods.collect::<Result<_, _>>()?;
        Ok(Response::new(pb::ListPodsResponse { pods }))
    }

    async fn get_pod(&self, request: Request<pb::GetPodRequest>) -> Result<Response<pb::GetPodResponse>, Status> {
        let uid = request.into_inner().pod_uid;
        let missing = || Status::not_found(format!("pod with UID {uid} not found"));
        let pod = self.admit()?.remove(&uid).ok_or_else(missing)?;
        let pod = encoded(self.encode, &pod, self.features)?;
        Ok(Response::new(pb::GetPodResponse { pod }))
    }

    async fn watch_pods(&self, _: Request<pb::WatchPodsRequest>) -> Result<Response<Self::WatchPodsStream>, Status> {
        let updates = self.pods.updates();
        let known = self.admit()?;
        let mut first = events(&Snapshot::new(), &known);
        first.push((EventType::InitialSyncComplete, None));
        let state = (self.pods.clone(), updates, known);
        let later = stream::unfold(state, |(pods, mut updates, known)| async move {
            updates.changed().await.ok()?;
            tokio::time::sleep(BATCH).await;
            updates.mark_unchanged();
            let now = snapshot(&pods);
            Some((stream::iter(events(&known, &now)), (pods, updates, now)))
        });
        let encode = self.encode;
        let features = self.features;
        let message = move |(kind, pod): Event| -> Result<pb::WatchPodsEvent, Status> {
            let pod = pod.map(|pod| encoded(encode, &pod, features)).transpose()?;
            Ok(pb::WatchPodsEvent { r#type: kind.into(), pod: pod.unwrap_or_default() })
        };
        let all = stream::iter(first).chain(later.flatten());
        Ok(Response::new(all.map(message).boxed()))
    }
}

fn encoded(encode: EncodePod, pod: &Pod, features: Features) -> Result<Vec<u8>, Status> {
    encode(pod, features).map_err(|error| Status::internal(format!("failed to marshal pod: {error}")))
}

fn snapshot(pods: &Pods) -> Snapshot {
    let mut all = Snapshot::new();
    for (mut pod, has_local_status) in pods.with_status_origin() {
        // Nothing is known of an orphan but its name.
        if spec::containers(&pod).is_empty() {
            continue;
        }
        if !has_local_status {
            mark_unverified(Arc::make_mut(&mut pod));
        }
        all.insert(spec::uid(&pod).to_owned(), pod);
    }
    all
}

/// Sets the pod's `Ready` condition to False. It is used for a pod whose status the agent has not verified since the agent started.
fn mark_unverified(pod: &mut Pod) {
    let status = pod.status.get_or_insert_default();
    status.phase.get_or_insert_with(|| "Pending".into());
    let mut conditions = status.conditions.iter_mut().flatten();
    if let Some(ready) = conditions.find(|c| c.type_ == "Ready" && c.status == "True") {
        ready.status = "False".into();
        ready.reason = Some("ContainersNotReady".into());
        ready.message = Some("Kubelet is initializing pod containers".into());
    }
}

/// Returns the events that lead from one snapshot to the next. A deleted pod has only its name, namespace and uid.
fn events(before: &Snapshot, now: &Snapshot) -> Vec<Event> {
    let gone = before.iter().filter(|(uid, _)| !now.contains_key(*uid));
    let deleted = gone.map(|(uid, pod)| {
        let metadata = ObjectMeta {
            name: pod.metadata.name.clone(),
            namespace: pod.metadata.namespace.clone(),
            uid: Some(uid.clone()),
            ..Default::default()
        };
        let pod = Pod { metadata, ..Default::default() };
        (EventType::Deleted, Some(Arc::new(pod)))
    });
    let changed = now.iter().filter_map(|(uid, pod)| {
        let kind = match before.get(uid) {
            None => EventType::Added,
            Some(old) if old != pod => EventType::Modified,
            Some(_) => return None,
        };
        Some((kind, Some(pod.clone())))
    });
    deleted.chain(changed).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a snapshot from a text that has `UID=PHASE` for each pod.
    fn pods(text: &str) -> Snapshot {
        let pairs = text.split(' ').filter_map(|pod| pod.split_once('='));
        let one = |(uid, phase): (&str, &str)| {
            let pod = json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            (uid.to_owned(), Arc::new(pod))
        };
        pairs.map(one).collect()
    }

    #[test]
    fn pod_watch_reports_pods_that_were_added_modified_or_deleted_between_two_snapshots() {
        for (before, now, expected) in [
            ("", "b=Pending a=Running", "Added a, Added b"),
            ("a=Running", "a=Running", ""),
            ("a=Pending b=Running", "a=Running b=Running", "Modified a"),
            ("b=Running", "a=Pending", "Deleted b, Added a"),
        ] {
            let found = events(&pods(before), &pods(now)).into_iter();
            let found = found.filter_map(|(kind, pod)| Some(format!("{kind:?} {}", spec::uid(&*pod?))));
            assert_eq!(Vec::from_iter(found).join(", "), expected);
        }
    }

    #[test]
    fn pod_whose_status_was_not_checked_since_the_agent_started_is_reported_as_not_ready() {
        let pod = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let mut pod: Pod = serde_json::from_value(pod).expect("a pod");
        mark_unverified(&mut pod);
        let status = json!(pod.status);
        assert_eq!(status["phase"], "Pending");
        assert_eq!(status["conditions"][0]["status"], "False");
    }
}
