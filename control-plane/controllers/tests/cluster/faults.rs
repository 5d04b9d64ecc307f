//! Tests of controllers whose informers lag, or whose requests fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use api_client::{Backend, Call, Client, Informers, User, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use controllers::{Options, run_all};
use dyn_async::dyn_async;
use features::Features;
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Namespace, ResourceQuota, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::rbac::v1::ClusterRole;
use serde_json::json;
use tokio::sync::RwLock;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fixture::Cluster;

const NS: &str = "default";

/// A function that returns the reason and status code with which a request fails, or `None` to let it pass.
type Rejection = Box<dyn Fn(&Call) -> Option<(&'static str, u16)> + Send + Sync>;

/// An API backend with injected faults, for one controller.
pub struct Faulty {
    backend: Arc<dyn Backend>,
    rejection: Rejection,
    /// The resources whose watches deliver no events while `gate` is locked.
    lagging: &'static [&'static str],
    pub gate: Arc<RwLock<()>>,
}

impl Faulty {
    pub fn lagging(cluster: &Cluster, lagging: &'static [&'static str]) -> Arc<Self> {
        Self::new(cluster, lagging, Box::new(|_| None))
    }

    fn new(cluster: &Cluster, lagging: &'static [&'static str], rejection: Rejection) -> Arc<Self> {
        Arc::new(Self { backend: cluster.client.backend().clone(), rejection, lagging, gate: Arc::default() })
    }

    /// Runs the controller with the given name until the returned guard is dropped.
    pub fn run(self: &Arc<Self>, controller: &str) -> DropGuard {
        let options = Options { controllers: controller.parse().expect("a controller"), ..Options::default() };
        let (informers, stop) = (Informers::new(self.clone()), CancellationToken::new());
        tokio::spawn(run_all(self.clone(), informers, options, None, stop.clone()));
        stop.drop_guard()
    }
}

#[dyn_async]
impl Backend for Faulty {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        let Some((reason, code)) = (self.rejection)(&call) else {
            return self.backend.call(call).await;
        };
        let status = json!({"status": "Failure", "reason": reason, "code": code});
        Err(serde_json::from_value(status).expect("a Status"))
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        let events = self.backend.watch(group, plural)?;
        if !self.lagging.contains(&plural) {
            return Ok(events);
        }
        let gate = self.gate.clone();
        let gated = events.then(move |event| {
            let open = gate.clone().read_owned();
            async move {
                drop(open.await);
                event
            }
        });
        Ok(gated.boxed())
    }
}

pub async fn cluster_without(controller: &str) -> Cluster {
    let others = format!("*,-{controller}").parse().expect("controllers");
    Cluster::start_with(|options| options.controllers = others).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_stay_in_sync_with_their_service_despite_a_new_leader_and_a_lagging_informer() {
    let cluster = cluster_without("endpoints-controller").await;
    let labels = json!({"endpoints.kubernetes.io/managed-by": "endpoint-controller"});
    let leftover = json!({"metadata": {"name": "leftover", "labels": labels}});
    cluster.create_in::<Endpoints>(NS, leftover).await;
    let spec = json!({"selector": {"app": "none"}, "ports": [{"port": 80}]});
    let service = |name| json!({"metadata": {"name": name, "labels": {"step": "a"}}, "spec": spec});
    cluster.create_in::<Service>(NS, service("web")).await;
    // A new leader waits for the watch cache before it starts its informers, and so does this list.
    cluster.list::<Endpoints>(NS).await;
    let api = Faulty::lagging(&cluster, &["endpoints"]);
    let _running = api.run("endpoints-controller");
    cluster.eventually_gone::<Endpoints>(NS, "leftover").await;

    let has_step = async |step: &str| {
        let holds = |endpoints: &Endpoints| json!(endpoints.metadata.labels)["step"] == step;
        cluster.eventually(NS, "web", holds).await;
    };
    let set_step = async |step: &str| {
        let patch = json!({"metadata": {"labels": {"step": step}}});
        cluster.merge::<Service>(NS, "web", patch).await;
    };
    has_step("a").await;
    // The informer shows `web` by the time it has shown this later deletion.
    cluster.create_in::<Service>(NS, service("marker")).await;
    cluster.eventually::<Endpoints>(NS, "marker", |_| true).await;
    cluster.delete::<Endpoints>(NS, "marker", None).await;
    cluster.eventually::<Endpoints>(NS, "marker", |_| true).await;
    let lag = api.gate.write().await;
    set_step("b").await;
    has_step("b").await;
    set_step("a").await;
    cluster.create_in::<Service>(NS, service("brief")).await;
    cluster.eventually::<Endpoints>(NS, "brief", |_| true).await;
    cluster.delete::<Service>(NS, "brief", None).await;
    cluster.eventually_gone::<Endpoints>(NS, "brief").await;
    drop(lag);
    has_step("a").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoint_slice_restored_without_an_owner_reference_is_replaced() {
    let cluster = Cluster::start().await;
    let spec = json!({"selector": {"app": "none"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "web"}, "spec": spec});
    cluster.create_in::<Service>(NS, service).await;
    let has_one = |all: &[EndpointSlice]| crate::names(all).iter().any(|n| n.starts_with("web-"));
    cluster.eventually_list(NS, has_one).await;
    let labels = json!({"kubernetes.io/service-name": "web", "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io"});
    let slice = json!({"metadata": {"name": "restored", "labels": labels}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.42.7.7"]}]});
    cluster.create_in::<EndpointSlice>(NS, slice).await;
    cluster.eventually_gone::<EndpointSlice>(NS, "restored").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dependent_is_garbage_collected_even_if_its_resource_version_keeps_changing() {
    let cluster = cluster_without("garbage-collector-controller").await;
    let is_versioned = |call: &Call| String::from_utf8_lossy(&call.body).contains(r#""resourceVersion":""#);
    let outdated = move |call: &Call| is_versioned(call).then_some(("Conflict", 409));
    let _running = Faulty::new(&cluster, &[], Box::new(outdated)).run("garbage-collector-controller");
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    let dependent = json!({"metadata": {"name": "busy", "ownerReferences": [owner]}});
    cluster.create_in::<ConfigMap>(NS, dependent).await;
    cluster.eventually_gone::<ConfigMap>(NS, "busy").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespace_deletion_waits_for_late_writes_and_works_without_deletecollection() {
    let cluster = cluster_without("namespace-controller").await;
    let unsupported = |call: &Call| {
        let is_collection = call.verb == Verb::Delete && call.path.ends_with("/configmaps");
        is_collection.then_some(("MethodNotAllowed", 405))
    };
    let _running = Faulty::new(&cluster, &[], Box::new(unsupported)).run("namespace-controller");
    let named = |name| json!({"metadata": {"name": name}});
    cluster.create::<Namespace>(named("team")).await;
    cluster.create_in::<ConfigMap>("team", named("one")).await;
    let before = Instant::now();
    cluster.delete::<Namespace>("", "team", None).await;
    cluster.eventually_gone::<Namespace>("", "team").await;
    assert!(before.elapsed() >= Duration::from_secs(5));
    assert_eq!(cluster.list::<ConfigMap>("team").await, []);
    cluster.stop().await;
}

/// Returns a client whose first three writes to a path that contains `part` fail with a 500 error.
fn failing_at_first(cluster: &Cluster, part: &'static str) -> Client {
    let failures = AtomicUsize::new(0);
    let rejection = move |call: &Call| {
        let fails = call.path.contains(part) && failures.fetch_add(1, Ordering::SeqCst) < 3;
        fails.then_some(("InternalError", 500))
    };
    Client::new(Faulty::new(cluster, &[], Box::new(rejection)), User::api_server())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_writes_of_quotas_and_aggregated_roles_are_retried() {
    let cluster = Cluster::start().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
    cluster.create_in::<ResourceQuota>(NS, quota).await;
    let client = failing_at_first(&cluster, "/resourcequotas/q/");
    let quotas = tokio::spawn(admission::run_quota_controller(client, cluster.reader(), Features::NEWEST));
    let client = failing_at_first(&cluster, "/clusterroles/view?");
    let roles = tokio::spawn(auth::rbac::aggregate_cluster_roles(client, cluster.reader()));
    let is_counted = |quota: &ResourceQuota| json!(quota.status)["used"]["pods"] == "0";
    cluster.eventually(NS, "q", is_counted).await;
    let has_rules = |role: &ClusterRole| role.rules.iter().flatten().next().is_some();
    cluster.eventually("", "view", has_rules).await;
    quotas.abort();
    roles.abort();
    cluster.stop().await;
}
