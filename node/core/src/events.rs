//! Kubernetes Events about pods and the node: the object references, and the agent's sink for `event_recorder`.
//!
//! Events are sent in the background, so no worker waits for the API server to record one. This module must not know why an Event is
//! recorded.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record`, `pkg/kubelet/events`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use event_recorder::{EventType, Occurrence, Options, Sink, WriteError, Writer};
use features::{Features, KubernetesVersion};
use k8s_openapi::api::core::v1::{Container, Event, Node, ObjectReference, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::Value;
use tokio::sync::watch;

use crate::tasks::Tasks;
use crate::{api, spec};

/// The delay between two attempts to write an Event. It is the same as the kubelet's.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The number of Events that are written concurrently. Each write waits for a round trip and a master's disk, so serial writes fall far
/// behind the pod statuses when many pods change.
const CONCURRENT_WRITES: usize = 8;

/// Records Kubernetes Events about API objects.
#[derive(Clone)]
pub struct Recorder {
    events: Option<event_recorder::Recorder>,
    /// The Node, whose uid its Events carry since Kubernetes 1.37.
    node: Option<watch::Receiver<Arc<Node>>>,
}

impl Recorder {
    /// Creates a recorder with `host` as the source of its Events, and starts the task that sends them.
    pub fn start(
        client: kube::Client,
        host: &str,
        node: watch::Receiver<Arc<Node>>,
        tasks: &Tasks,
        features: Features,
    ) -> Recorder {
        let options = Options {
            component: "kubelet",
            host: Some(host.into()),
            concurrency: CONCURRENT_WRITES,
            retry_delay: RETRY_DELAY,
        };
        let (recorder, writer) = event_recorder::Recorder::new(Box::new(ApiSink(client)), options);
        tasks.keep_running("events", writer, Writer::run);
        Recorder { events: Some(recorder), node: features.since(KubernetesVersion::V1_37).then_some(node) }
    }

    /// A recorder that discards everything, for tests.
    pub fn silent() -> Recorder {
        Recorder { events: None, node: None }
    }

    fn push(&self, mut occurrence: Occurrence) {
        occurrence.message = health::without_debug_text(&occurrence.message).into_owned();
        if let Some(recorder) = &self.events {
            recorder.record(occurrence);
        }
    }

    /// Records a Normal Event about a pod, or one of its containers.
    pub fn normal(&self, pod: &Pod, container: Option<&str>, reason: &'static str, message: impl Into<String>) {
        let about = pod_reference(pod, container);
        self.push(occurrence(about, false, reason.into(), message.into()));
    }

    /// Records a Warning Event about a pod, or one of its containers.
    pub fn warning(&self, pod: &Pod, container: Option<&str>, reason: impl Into<String>, message: impl Into<String>) {
        let about = pod_reference(pod, container);
        self.push(occurrence(about, true, reason.into(), message.into()));
    }

    /// Records a Warning Event about a pod, with machine-readable details in annotations.
    pub fn annotated_warning(
        &self,
        pod: &Pod,
        reason: &'static str,
        message: String,
        annotations: BTreeMap<String, String>,
    ) {
        self.push(Occurrence {
            annotations: Some(annotations).filter(|all| !all.is_empty()),
            ..occurrence(pod_reference(pod, None), true, reason.into(), message)
        });
    }

    /// Records a Warning Event about any object.
    pub fn warning_about(&self, object: ObjectReference, reason: &'static str, message: String) {
        self.push(occurrence(object, true, reason.into(), message));
    }

    /// Records an Event about a PersistentVolumeClaim.
    pub fn claim(&self, claim: &PersistentVolumeClaim, warning: bool, reason: &'static str, message: String) {
        let metadata = &claim.metadata;
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            resource_version: metadata.resource_version.clone(),
            field_path: None,
        };
        self.push(occurrence(object, warning, reason.into(), message));
    }

    /// Records an Event about the node. The Event's object reference has the node's name in place of its uid if the Kubernetes version is
    /// older than 1.37, or if the Node object is not known yet.
    pub fn node(&self, name: &str, warning: bool, reason: &'static str, message: impl Into<String>) {
        let uid = self.node.as_ref().and_then(|node| node.borrow().metadata.uid.clone());
        let object = ObjectReference {
            kind: Some("Node".into()),
            name: Some(name.into()),
            uid: Some(uid.unwrap_or_else(|| name.into())),
            ..Default::default()
        };
        self.push(occurrence(object, warning, reason.into(), message.into()));
    }
}

fn pod_reference(pod: &Pod, container: Option<&str>) -> ObjectReference {
    let field_path = container.map(|name| {
        let in_list = |list: &[Container]| list.iter().any(|c| c.name == name);
        let list = if in_list(spec::init_containers(pod)) {
            "initContainers"
        } else if in_list(spec::containers(pod)) {
            "containers"
        } else {
            "ephemeralContainers"
        };
        format!("spec.{list}{{{name}}}")
    });
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Pod".into()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path,
    }
}

fn occurrence(regarding: ObjectReference, warning: bool, reason: String, message: String) -> Occurrence {
    Occurrence {
        regarding,
        event_type: if warning { EventType::Warning } else { EventType::Normal },
        reason,
        message,
        annotations: None,
        at: Timestamp::now(),
    }
}

struct ApiSink(kube::Client);

fn failed(error: kube::Error) -> WriteError {
    WriteError { code: api::code(&error), message: api::message(&error) }
}

#[dyn_async]
impl Sink for ApiSink {
    async fn create(&self, namespace: &str, event: &Event) -> Result<(), WriteError> {
        let events: Api<Event> = Api::namespaced(self.0.clone(), namespace);
        let created = events.create(&PostParams::default(), event).await;
        created.map(drop).map_err(failed)
    }

    async fn patch(&self, namespace: &str, name: &str, patch: Value) -> Result<(), WriteError> {
        let events: Api<Event> = Api::namespaced(self.0.clone(), namespace);
        let patched = events.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await;
        patched.map(drop).map_err(failed)
    }

    fn dropped(&self, reason: &'static str, occurrences: u64) {
        tracing::debug!(reason, occurrences, "dropped an Event");
    }
}
