//! Tests of controllers whose informers lag, or whose requests fail.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::ensure;
use api_client::{Backend, Call, Client, Informers, User, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use controllers::{Options, run_all};
use dyn_async::dyn_async;
use features::Features;
use futures::StreamExt;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Namespace, Pod, ResourceQuota, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::rbac::v1::ClusterRole;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::RwLock;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::fixture::{Cluster, names, skip, until};
use crate::template;

const NS: &str = "default";

/// Makes a kind of request fail until it is dropped.
#[must_use]
pub struct Fault(Arc<Rule>);

struct Rule {
    matches: Box<dyn Fn(&Call) -> bool + Send + Sync>,
    status: Status,
    failures: AtomicUsize,
}

impl Fault {
    /// Waits until `count` requests have failed.
    pub async fn has_failed(&self, count: usize) {
        let attempt = async || {
            ensure!(self.0.failures.load(Ordering::SeqCst) >= count);
            Ok(())
        };
        until("requests fail", attempt).await;
    }
}

/// An API backend with injected faults.
pub struct Faulty {
    backend: Arc<dyn Backend>,
    rules: Mutex<Vec<Weak<Rule>>>,
    /// The resources whose watches deliver no events while `gate` is locked.
    lagging: &'static [&'static str],
    pub gate: Arc<RwLock<()>>,
}

impl Faulty {
    pub fn lagging(cluster: &Cluster, lagging: &'static [&'static str]) -> Arc<Self> {
        Self::new(cluster.client.backend().clone(), lagging)
    }

    pub fn new(backend: Arc<dyn Backend>, lagging: &'static [&'static str]) -> Arc<Self> {
        Arc::new(Self { backend, rules: Mutex::default(), lagging, gate: Arc::default() })
    }

    pub fn reject(&self, reason: &str, code: u16, matches: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Fault {
        let status = json!({"status": "Failure", "reason": reason, "code": code});
        let status = serde_json::from_value(status).expect("a Status");
        let rule = Arc::new(Rule { matches: Box::new(matches), status, failures: AtomicUsize::new(0) });
        self.rules.lock().push(Arc::downgrade(&rule));
        Fault(rule)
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
        let rule = self.rules.lock().iter().filter_map(Weak::upgrade).find(|rule| (rule.matches)(&call));
        let Some(rule) = rule else {
            return self.backend.call(call).await;
        };
        rule.failures.fetch_add(1, Ordering::SeqCst);
        Err(rule.status.clone())
    }

    fn watch_metadata(
        &self,
        group: &str,
        plural: &str,
        members: &'static [&'static str],
    ) -> Result<WatchStream, Status> {
        if self.lagging.contains(&plural) {
            self.watch(group, plural)
        } else {
            self.backend.watch_metadata(group, plural, members)
        }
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
    let has_one = |all: &[EndpointSlice]| names(all).iter().any(|n| n.starts_with("web-"));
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
    let cluster = Cluster::start().await;
    let is_versioned = |call: &Call| String::from_utf8_lossy(&call.body).contains(r#""resourceVersion":""#);
    let _outdated = cluster.reject("Conflict", 409, move |call| call.path.contains("/busy") && is_versioned(call));
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    let dependent = json!({"metadata": {"name": "busy", "ownerReferences": [owner]}});
    cluster.create_in::<ConfigMap>(NS, dependent).await;
    cluster.eventually_gone::<ConfigMap>(NS, "busy").await;
    cluster.stop().await;
}

#[tokio::test]
async fn namespace_deletion_waits_for_late_writes_and_works_without_deletecollection() {
    let cluster = Cluster::start().await;
    let is_collection = |call: &Call| call.verb == Verb::Delete && call.path.ends_with("/configmaps");
    let _unsupported = cluster.reject("MethodNotAllowed", 405, is_collection);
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

#[tokio::test]
async fn failed_writes_of_quotas_and_aggregated_roles_are_retried() {
    let cluster = Cluster::start().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
    cluster.create_in::<ResourceQuota>(NS, quota).await;
    let metadata = json!({"name": "widgets", "labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    let rule = json!({"apiGroups": ["example.com"], "resources": ["widgets"], "verbs": ["get"]});
    cluster.create::<ClusterRole>(json!({"metadata": metadata, "rules": [rule]})).await;
    let api = Faulty::new(cluster.client.backend().clone(), &[]);
    let faults = ["/resourcequotas/q/", "/clusterroles/view?"]
        .map(|part| api.reject("InternalError", 500, move |call| call.path.contains(part)));
    let client = Client::new(api, User::api_server());
    let quotas = tokio::spawn(admission::run_quota_controller(
        client.clone(),
        cluster.reader(),
        Features::NEWEST,
        Default::default(),
    ));
    let roles = tokio::spawn(auth::rbac::aggregate_cluster_roles(client, cluster.reader(), Default::default()));
    for fault in faults {
        fault.has_failed(3).await;
    }
    let is_counted = |quota: &ResourceQuota| json!(quota.status)["used"]["pods"] == "0";
    cluster.eventually(NS, "q", is_counted).await;
    let has_rules = |role: &ClusterRole| role.rules.iter().flatten().any(|found| json!(found) == rule);
    cluster.eventually("", "view", has_rules).await;
    quotas.abort();
    roles.abort();
    cluster.stop().await;
}

#[tokio::test]
async fn a_job_runs_while_a_pod_of_its_predecessor_cannot_be_written() {
    let cluster = Cluster::start().await;
    let job = |image| {
        let mut pod = template("sum", image);
        pod["spec"]["restartPolicy"] = "Never".into();
        json!({"metadata": {"name": "sum"}, "spec": {"template": pod}})
    };
    cluster.create_in::<Job>(NS, job("runs")).await;
    cluster.eventually(NS, "sum", |job: &Job| json!(job.status)["ready"] == 1).await;
    let former = names(&cluster.list::<Pod>(NS).await).remove(0);
    let fault = cluster.fail(Verb::Patch, &format!("/pods/{former}"));
    cluster.delete::<Job>(NS, "sum", Some("Background")).await;
    fault.has_failed(1).await;

    cluster.create_in::<Job>(NS, job("succeeds")).await;
    cluster.eventually(NS, "sum", |job: &Job| json!(job.status)["succeeded"] == 1).await;
    assert!(names(&cluster.list::<Pod>(NS).await).contains(&former), "its finalizer keeps it");
    drop(fault);
    // The backoff has grown meanwhile.
    skip(Duration::from_secs(60)).await;
    cluster.eventually_gone::<Pod>(NS, &former).await;
    cluster.stop().await;
}
