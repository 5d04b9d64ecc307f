//! Builds the objects of built-in kinds, such as Leases and Events, that several of the benchmark's workloads write.

use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Result;
use hyper::Method;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};
use testbed::Random;

use super::{NAMESPACE, Session};
use crate::messages::{Event, EventSource, LeaseSpec, Object, ObjectMeta, ObjectReference, Time};

/// The number of Lease renewals in a day, by ten operators that each renew every two seconds.
pub const RENEWALS_A_DAY: usize = 432_000;

/// Returns the path of a collection of the core group in the load's namespace.
pub fn core(plural: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/{plural}")
}

/// Returns a time that no earlier call has returned, so that a patch with it always changes the object.
pub fn new_time() -> String {
    static SECONDS: AtomicI64 = AtomicI64::new(1_800_000_000);
    (Timestamp::UNIX_EPOCH + SignedDuration::from_secs(SECONDS.fetch_add(61, Ordering::Relaxed))).to_string()
}

/// Returns 40 hexadecimal digits that depend only on the arguments.
pub fn hash(number: usize, part: usize) -> String {
    let mut random = Random::new(number as u64).fork(part as u64);
    format!("{:016x}{:016x}{:08x}", random.next_u64(), random.next_u64(), random.next_u64() as u32)
}

/// Builds a pod like those of a typical Helm chart. No scheduler schedules it.
pub fn pod(name: &str, app: usize) -> Value {
    let env: Value = (0..12).map(|at| json!({"name": format!("OPTION_{at}"), "value": hash(app, at)[..20]})).collect();
    let container = |name: &str, port: u16| {
        let probe = |path: &str| json!({"httpGet": {"path": path, "port": port}});
        json!({
            "name": name, "image": format!("images.example.com/shop/{name}:2.4.1"), "env": env,
            "ports": [{"name": name, "containerPort": port}], "livenessProbe": probe("/livez"), "readinessProbe": probe("/readyz"),
            "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "256Mi"}},
            "securityContext": {"allowPrivilegeEscalation": false, "runAsNonRoot": true, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
        })
    };
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": format!("a{app}"), "tier": "web", "app.kubernetes.io/managed-by": "Helm"}},
        "spec": {
            "schedulerName": "none", "containers": [container("web", 8080), container("metrics", 9100)],
            "volumes": [{"name": "cache", "emptyDir": {}}],
        },
    })
}

/// Creates an Event like the one that a controller records after a successful reconciliation, and returns the Event's API path.
pub async fn record_event(session: &Session, number: usize) -> Result<String> {
    const REPORTER: &str = "kustomize-controller";
    let subject = format!("s{}", number % 100);
    let name = format!("{subject}.{}", &hash(number, 0)[..16]);
    let now = Time { nanos: 0, ..Time::now() };
    let event = Event {
        metadata: ObjectMeta::named(&name),
        involved_object: ObjectReference {
            kind: "Kustomization".into(),
            namespace: NAMESPACE.into(),
            name: subject,
            uid: hash(number % 100, 1)[..36].into(),
            api_version: "kustomize.toolkit.fluxcd.io/v1".into(),
        },
        reason: "ReconciliationSucceeded".into(),
        message: format!("The reconciliation took {number} ms, and the next one is in 10m0s"),
        source: EventSource { component: REPORTER.into() },
        first_timestamp: now.clone(),
        last_timestamp: now,
        count: 1,
        r#type: "Normal".into(),
        reporting_component: REPORTER.into(),
    };
    let events = core("events");
    session.typed(REPORTER, number).protobuf(Method::POST, &events, ("v1", "Event"), &event).await?;
    Ok(format!("{events}/{name}"))
}

/// The leader election Leases that the load renews. As a real holder does, each renewal sends the object from the previous response with a
/// new time.
pub struct Leases {
    acquired: Time,
    /// The encoded metadata of each Lease.
    metadata: Vec<Mutex<Vec<u8>>>,
}

impl Leases {
    pub fn collection() -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases")
    }

    pub async fn acquire(session: &Session, count: usize) -> Result<Self> {
        let metadata = (0..count).map(|at| Mutex::new(ObjectMeta::named(&format!("operator-{at}")).encode_to_vec()));
        let leases = Self { acquired: Time::now(), metadata: metadata.collect() };
        session.each(count, async |at| leases.write(session, at, Method::POST, &Self::collection()).await).await?;
        Ok(leases)
    }

    /// Renews one of the Leases. `turn` is a counter that selects them in round-robin order.
    pub async fn renew(&self, session: &Session, turn: usize) -> Result<()> {
        let at = turn % self.metadata.len();
        let path = format!("{}/operator-{at}?timeout=5s", Self::collection());
        self.write(session, at, Method::PUT, &path).await
    }

    async fn write(&self, session: &Session, at: usize, method: Method, path: &str) -> Result<()> {
        let spec = LeaseSpec {
            holder_identity: format!("operator-{at}-controller_{}", hash(at, 0)),
            lease_duration_seconds: 15,
            acquire_time: self.acquired.clone(),
            renew_time: Time::now(),
            lease_transitions: 0,
        };
        let lease = Object::new(self.metadata[at].lock().clone(), &spec);
        let holder = session.typed("leader-election", at);
        let stored = holder.protobuf(method, path, ("coordination.k8s.io/v1", "Lease"), &lease).await?;
        *self.metadata[at].lock() = stored.metadata;
        Ok(())
    }
}
