//! Kubernetes Events about pods and the node: recorded asynchronously, deduplicated and rate-limited.
//!
//! It is here so that no worker waits for the API to say something. It must not know why something is said.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/record`, `pkg/kubelet/events`.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    Container, Event, EventSource, ObjectReference, PersistentVolumeClaim, Pod,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff;
use kube::api::{Api, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::{Mutex, mpsc};

use crate::agent::tasks::Tasks;
use crate::pod::spec;

/// Events waiting to be sent; more are dropped, as the kubelet does.
const QUEUE_LIMIT: usize = 1000;
/// Distinct events whose count is remembered.
const MAX_CACHED_EVENTS: usize = 4096;
/// Events about one object that may come in a burst.
const BURST: f64 = 25.0;
/// Seconds until one more event about the same object is let through.
const REFILL_SECONDS: f64 = 300.0;

/// An Event that waits to be sent.
#[derive(Debug, Clone)]
struct PendingEvent {
    object: ObjectReference,
    warning: bool,
    reason: Cow<'static, str>,
    message: String,
    annotations: Option<BTreeMap<String, String>>,
    at: Timestamp,
}

/// Says things about objects of the API.
#[derive(Clone)]
pub(crate) struct Recorder {
    queue: mpsc::Sender<PendingEvent>,
}

impl Recorder {
    /// A recorder, and the task that sends what it records, as `host`.
    pub(crate) fn start(client: kube::Client, host: &str, tasks: &Tasks) -> Recorder {
        let (queue, queued) = mpsc::channel(QUEUE_LIMIT);
        let state = (client, host.to_owned(), Arc::new(Mutex::new(queued)));
        tasks.keep_running("events", state, |(client, host, queued)| async move {
            let sender = Sender {
                client,
                host,
                seen: HashMap::new(),
                budget: HashMap::new(),
            };
            sender.run(&mut *queued.lock().await).await;
        });
        Recorder { queue }
    }

    /// One that nobody hears.
    #[cfg(test)]
    pub(crate) fn silent() -> Recorder {
        let (queue, _) = mpsc::channel(1);
        Recorder { queue }
    }

    fn pending(
        &self,
        object: ObjectReference,
        warning: bool,
        reason: Cow<'static, str>,
        message: String,
    ) {
        self.push(PendingEvent {
            object,
            warning,
            reason,
            message,
            annotations: None,
            at: Timestamp::now(),
        });
    }

    fn push(&self, pending: PendingEvent) {
        if let Err(error) = self.queue.try_send(pending) {
            tracing::debug!(%error, "dropped an Event");
        }
    }

    /// Says something normal about a pod, or one of its containers.
    pub(crate) fn normal(
        &self,
        pod: &Pod,
        container: Option<&str>,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        let about = pod_reference(pod, container);
        self.pending(about, false, reason.into(), message.into());
    }

    /// Warns about a pod, or one of its containers.
    pub(crate) fn warning(
        &self,
        pod: &Pod,
        container: Option<&str>,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) {
        let about = pod_reference(pod, container);
        self.pending(about, true, reason.into(), message.into());
    }

    /// Warns about a pod, with details for programs.
    pub(crate) fn annotated_warning(
        &self,
        pod: &Pod,
        reason: &'static str,
        message: String,
        annotations: BTreeMap<String, String>,
    ) {
        self.push(PendingEvent {
            object: pod_reference(pod, None),
            warning: true,
            reason: reason.into(),
            message,
            annotations: Some(annotations).filter(|all| !all.is_empty()),
            at: Timestamp::now(),
        });
    }

    /// Warns about a Service, given by namespace and name.
    pub(crate) fn service(&self, key: &(String, String), reason: &'static str, message: String) {
        let (namespace, name) = key;
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Service".into()),
            namespace: Some(namespace.clone()),
            name: Some(name.clone()),
            uid: Some(format!("{namespace}/{name}")),
            ..Default::default()
        };
        self.pending(object, true, reason.into(), message);
    }

    /// Says something about a claim.
    pub(crate) fn claim(
        &self,
        claim: &PersistentVolumeClaim,
        warning: bool,
        reason: &'static str,
        message: String,
    ) {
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
        self.pending(object, warning, reason.into(), message);
    }

    /// Says something about the node.
    pub(crate) fn node(
        &self,
        name: &str,
        warning: bool,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        let object = ObjectReference {
            kind: Some("Node".into()),
            name: Some(name.into()),
            uid: Some(name.into()),
            ..Default::default()
        };
        self.pending(object, warning, reason.into(), message.into());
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

/// Object's uid, reason, message, field.
type Key = (String, Cow<'static, str>, String, Option<String>);

struct EventCount {
    name: String,
    count: i32,
}

struct Sender {
    client: kube::Client,
    host: String,
    seen: HashMap<Key, EventCount>,
    /// Events left and when that was counted, by object.
    budget: HashMap<String, (f64, Timestamp)>,
}

impl Sender {
    async fn run(mut self, queued: &mut mpsc::Receiver<PendingEvent>) {
        while let Some(pending) = queued.recv().await {
            let object = pending.object.uid.clone().unwrap_or_default();
            if !self.allowed(object.clone(), pending.at) {
                continue;
            }
            if let Err(error) = self.send(object, pending).await {
                tracing::debug!(%error, "the API server rejected an Event");
            }
        }
    }

    fn allowed(&mut self, object: String, now: Timestamp) -> bool {
        if self.budget.len() > MAX_CACHED_EVENTS {
            self.budget.clear();
        }
        let (left, counted) = self.budget.entry(object).or_insert((BURST, now));
        // The clock may have been set back.
        let quiet = now.duration_since(*counted).max(SignedDuration::ZERO);
        *left = (*left + quiet.as_secs_f64() / REFILL_SECONDS).min(BURST);
        *counted = now;
        let allowed = *left >= 1.0;
        *left -= f64::from(u8::from(allowed));
        allowed
    }

    async fn send(&mut self, object: String, pending: PendingEvent) -> Result<(), kube::Error> {
        let namespace = pending
            .object
            .namespace
            .clone()
            .unwrap_or_else(|| "default".into());
        let api: Api<Event> = Api::namespaced(self.client.clone(), &namespace);
        let key = (
            object,
            pending.reason.clone(),
            pending.message.clone(),
            pending.object.field_path.clone(),
        );
        if let Some(seen) = self.seen.get_mut(&key) {
            seen.count += 1;
            let patch = json!({"count": seen.count, "lastTimestamp": Time(pending.at)});
            match api
                .patch(&seen.name, &PatchParams::default(), &Patch::Merge(patch))
                .await
            {
                Err(error) if crate::api::is_not_found(&error) => {}
                other => return other.map(|_| ()),
            }
        }
        let name = format!(
            "{}.{:x}",
            pending.object.name.clone().unwrap_or_default(),
            pending.at.as_nanosecond()
        );
        let event = self.event(&pending, &name, namespace);
        api.create(&PostParams::default(), &event).await?;
        if self.seen.len() > MAX_CACHED_EVENTS {
            self.seen.clear();
        }
        self.seen.insert(key, EventCount { name, count: 1 });
        Ok(())
    }

    fn event(&self, pending: &PendingEvent, name: &str, namespace: String) -> Event {
        Event {
            metadata: ObjectMeta {
                name: Some(name.into()),
                namespace: Some(namespace),
                annotations: pending.annotations.clone(),
                ..Default::default()
            },
            involved_object: pending.object.clone(),
            type_: Some(if pending.warning { "Warning" } else { "Normal" }.into()),
            reason: Some(pending.reason.to_string()),
            message: Some(pending.message.clone()),
            count: Some(1),
            first_timestamp: Some(Time(pending.at)),
            last_timestamp: Some(Time(pending.at)),
            source: Some(EventSource {
                component: Some("kubelet".into()),
                host: Some(self.host.clone()),
            }),
            reporting_component: Some("kubelet".into()),
            reporting_instance: Some(self.host.clone()),
            ..Default::default()
        }
    }
}
