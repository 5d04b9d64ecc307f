//! Tests that controllers write through the same verbs and subresources as upstream's, so that policies, webhooks and audit rules see the
//! same requests. Every test in this test binary fails if a controller makes a write that is not listed in `UPSTREAM`. No write
//! may drop a field that is newer than the Rust types.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use api_client::{Backend, Call, Verb, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use features::{Features, Gate};
use k8s_openapi::api::apps::v1::{ControllerRevision, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{Pod, PodTemplate};
use k8s_openapi::api::resource::v1::DeviceTaintRule;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::fixture::{Api, Cluster, skip, until};
use crate::{selector, template};

/// The writes that upstream's controllers make. Each line has a controller's identity, the verbs and the resources. The list is taken from
/// the source of Kubernetes 1.36 (`pkg/controller`), and includes the controllers that 1.37 enables. Every controller may also record
/// events.
const UPSTREAM: &str = "
attachdetach-controller create,delete volumeattachments
attachdetach-controller patch nodes/status
bootstrap-signer update configmaps
certificate-controller create subjectaccessreviews
certificate-controller delete certificatesigningrequests
certificate-controller update certificatesigningrequests/approval,certificatesigningrequests/status
cronjob-controller create,delete jobs
cronjob-controller update cronjobs/status
daemon-set-controller create,delete,patch pods
daemon-set-controller create,delete,patch,update controllerrevisions
daemon-set-controller update daemonsets/status
deployment-controller create,delete,patch,update replicasets
deployment-controller update deployments,deployments/status
device-taint-eviction-controller delete pods
device-taint-eviction-controller patch devicetaintrules/status,pods/status
disruption-controller update poddisruptionbudgets/status,pods/status
endpoint-controller create,delete,update endpoints
endpointslice-controller create,delete,update endpointslices
endpointslicemirroring-controller create,delete,update endpointslices
ephemeral-volume-controller create persistentvolumeclaims
generic-garbage-collector delete,patch *
horizontal-pod-autoscaler update horizontalpodautoscalers/status,*/scale
job-controller create,delete,patch pods
job-controller update jobs/status
kube-apiserver-serving-clustertrustbundle-publisher create,delete,update clustertrustbundles
kube-controller-manager delete,update secrets
kube-controller-manager update serviceaccounts
legacy-service-account-token-cleaner delete,patch secrets
namespace-controller delete,deletecollection *
namespace-controller update namespaces/finalize,namespaces/status
node-controller delete pods
node-controller patch nodes,pods/status
node-controller update nodes/status,pods/status
persistent-volume-binder create,delete persistentvolumes,pods
persistent-volume-binder update persistentvolumeclaims,persistentvolumeclaims/status,persistentvolumes,persistentvolumes/status
pod-garbage-collector delete pods
pod-garbage-collector patch pods/status
podcertificaterequestcleaner delete podcertificaterequests
pv-protection-controller update persistentvolumes
pvc-protection-controller update persistentvolumeclaims,persistentvolumeclaims/status
replicaset-controller create,delete,patch pods
replicaset-controller update replicasets/status
replication-controller create,delete,patch pods
replication-controller update replicationcontrollers/status
resource-claim-controller create,delete,update resourceclaims
resource-claim-controller patch pods/status
resource-claim-controller update resourceclaims/status
root-ca-cert-publisher create,update configmaps
service-account-controller create serviceaccounts
service-cidrs-controller patch servicecidrs,servicecidrs/status
service-controller patch services/status
statefulset-controller create,delete,patch,update controllerrevisions,pods
statefulset-controller create,update persistentvolumeclaims
statefulset-controller update statefulsets/status
storage-version-migrator-controller patch *,customresourcedefinitions/status
storage-version-migrator-controller update storageversionmigrations/status
token-cleaner delete secrets
ttl-after-finished-controller delete jobs
ttl-controller patch nodes
validatingadmissionpolicy-status-controller patch validatingadmissionpolicies/status
volumeattributesclass-protection-controller update volumeattributesclasses
";
/// Controllers that upstream does not have.
const OWN: [&str; 2] = ["kubelet-serving-approver", "local-volume-provisioner"];

/// Records every write as `IDENTITY VERB RESOURCE[/SUBRESOURCE]`.
pub struct Recorded {
    backend: Arc<dyn Backend>,
    writes: Mutex<BTreeSet<String>>,
}

impl Recorded {
    pub fn new(backend: Arc<dyn Backend>) -> Arc<Self> {
        let writes = Mutex::default();
        Arc::new(Self { backend, writes })
    }

    pub fn assert_as_upstream(&self) {
        let writes = self.writes.lock();
        let others: Vec<_> = writes.iter().filter(|write| !is_upstreams(write)).collect();
        assert!(others.is_empty(), "upstream does not write so: {others:#?}");
    }
}

fn is_upstreams(write: &str) -> bool {
    let words = |line: &'_ str| -> Vec<String> { line.split(' ').map(str::to_owned).collect() };
    let write = words(write);
    let any_kind = match write[2].split_once('/') {
        Some((_, subresource)) => format!("*/{subresource}"),
        None => "*".into(),
    };
    let allows = |row: Vec<String>| {
        row[0] == write[0]
            && row[1].split(',').any(|verb| verb == write[1])
            && row[2].split(',').any(|r| r == write[2] || r == any_kind)
    };
    OWN.contains(&write[0].as_str()) || UPSTREAM.trim().lines().map(words).any(allows)
}

fn describe(call: &Call) -> Option<String> {
    let path = call.path.split('?').next()?;
    let version_ends = if path.starts_with("/api/") { 3 } else { 4 };
    let mut segments: Vec<&str> = path.split('/').skip(version_ends).collect();
    if matches!(segments[..], ["namespaces", _, next, ..] if next != "status" && next != "finalize") {
        segments.drain(..2);
    }
    let verb = match call.verb {
        Verb::Get => return None,
        Verb::Post => "create",
        Verb::Put => "update",
        Verb::Patch => "patch",
        Verb::Delete if segments.len() == 1 => "deletecollection",
        Verb::Delete => "delete",
    };
    let identity = call.user.name.rsplit(':').next()?;
    match segments[..] {
        ["events", ..] => None,
        [resource, _, subresource, ..] => Some(format!("{identity} {verb} {resource}/{subresource}")),
        _ => Some(format!("{identity} {verb} {}", segments[0])),
    }
}

#[dyn_async]
impl Backend for Recorded {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        self.writes.lock().extend(describe(&call));
        self.backend.call(call).await
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        self.backend.watch(group, plural)
    }

    fn watch_matching(&self, group: &str, plural: &str, fields: &str) -> Result<WatchStream, Status> {
        self.backend.watch_matching(group, plural, fields)
    }

    fn watch_metadata(
        &self,
        group: &str,
        plural: &str,
        members: &'static [&'static str],
    ) -> Result<WatchStream, Status> {
        self.backend.watch_metadata(group, plural, members)
    }
}

/// The writes that the audit log shows when upstream's kube-controller-manager runs the same test steps. Each line has a controller, a verb
/// and a resource.
const AUDITED: &str = "
deployment-controller create replicasets
deployment-controller delete replicasets
deployment-controller update deployments/status
deployment-controller update replicasets
job-controller create pods
job-controller patch pods
job-controller update jobs/status
replicaset-controller create pods
replicaset-controller delete pods
replicaset-controller update replicasets/status
statefulset-controller create controllerrevisions
statefulset-controller create persistentvolumeclaims
statefulset-controller create pods
statefulset-controller delete controllerrevisions
statefulset-controller delete pods
statefulset-controller update statefulsets/status
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_a_job_and_a_stateful_set_produce_the_same_audit_log_as_upstream() {
    let cluster = Cluster::start().await;
    let workload = |name| {
        let spec = json!({"replicas": 2, "revisionHistoryLimit": 0, "selector": selector(name), "template": template(name, "one")});
        json!({"metadata": {"name": name}, "spec": spec})
    };
    cluster.create_in::<Deployment>("default", workload("web")).await;
    let mut set = workload("db");
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    // No volume is provisioned, and the scheduler would wait for one.
    set["spec"]["template"]["spec"]["nodeName"] = crate::agent::NODE.into();
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    cluster.create_in::<StatefulSet>("default", set).await;
    let mut once = template("once", "succeeds");
    once["spec"]["restartPolicy"] = "Never".into();
    let job = json!({"metadata": {"name": "once"}, "spec": {"template": once}});
    cluster.create_in::<Job>("default", job).await;
    let run = |image: &'static str| {
        move |pods: &[Pod]| {
            let specs = pods.iter().filter_map(|pod| pod.spec.as_ref());
            let running = specs.filter(|spec| spec.containers[0].image.as_deref() == Some(image));
            pods.len() == 5 && running.count() == 4
        }
    };
    cluster.eventually_list("default", run("one")).await;

    let second = |name| json!({"spec": {"template": template(name, "two")}});
    cluster.merge::<Deployment>("default", "web", second("web")).await;
    cluster.merge::<StatefulSet>("default", "db", second("db")).await;
    cluster.eventually_list("default", run("two")).await;
    cluster.eventually_count::<ReplicaSet>("default", 1).await;
    cluster.eventually_count::<ControllerRevision>("default", 1).await;
    let completed = |job: &Job| job.status.as_ref().is_some_and(|s| s.completion_time.is_some());
    cluster.eventually("default", "once", completed).await;
    let revised = |web: &Deployment| {
        let mut annotations = web.metadata.annotations.iter().flatten();
        annotations.any(|(key, value)| key == "deployment.kubernetes.io/revision" && value == "2")
    };
    let web = cluster.eventually("default", "web", revised).await;
    assert_eq!(web.metadata.generation, Some(2), "the user's changes alone");

    let writes = cluster.recorded.writes.lock().clone();
    let workloads = ["deployment-", "job-", "replicaset-", "statefulset-"];
    let writes = writes.iter().filter(|write| workloads.iter().any(|w| write.starts_with(w)));
    assert_eq!(Vec::from_iter(writes), Vec::from_iter(AUDITED.trim().lines()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feature_gated_controllers_make_the_same_writes_as_upstream_with_their_own_permissions() {
    let cluster = Cluster::start().await;
    let named = |field: &str, value| json!({"metadata": {"name": "a"}, field: value});
    let stored = named("template", template("a", "one"));
    cluster.create_in::<PodTemplate>("default", stored).await;
    let rule = json!({"deviceSelector": {"driver": "example.com"}, "taint": {"key": "k", "effect": "None"}});
    cluster.create::<DeviceTaintRule>(named("spec", rule)).await;
    let migration = named("spec", json!({"resource": {"group": "", "resource": "podtemplates"}}));
    cluster.create::<StorageVersionMigration>(migration).await;

    let has = |list: Value, kind: &str| {
        let mut conditions = list[0]["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == kind)
    };
    let reported = |all: &[DeviceTaintRule]| has(json!(all), "EvictionInProgress");
    cluster.eventually_list("", reported).await;
    let succeeded = |all: &[StorageVersionMigration]| has(json!(all), "Succeeded");
    cluster.eventually_list("", succeeded).await;
    cluster.eventually_count::<ClusterTrustBundle>("", 1).await;
    cluster.stop().await;
}

/// Stores objects with fields that the Rust types lack. Returns each object's path with the JSON pointer of such a field.
async fn store_newer_fields(api: &Api) -> Vec<(String, String)> {
    const IN_POD: &str = "/spec/containers/0/hostCgroupNamespace";
    let mut fields = Vec::new();
    let mut store = async |kind: &str, name: &str, mut object: Value, status: Value, pointers: &[&str]| {
        object["metadata"]["name"] = name.into();
        api.create(kind, object).await.expect("created");
        if !status.is_null() {
            api.merge(&format!("{kind}/{name}/status"), json!({"status": status})).await.expect("a status");
        }
        fields.extend(pointers.iter().map(|pointer| (format!("{kind}/{name}"), (*pointer).to_owned())));
    };
    let newer = |app: &str| {
        let mut pod = template(app, "one");
        pod["spec"]["containers"][0]["hostCgroupNamespace"] = false.into();
        pod
    };
    let handlers = json!({"runtimeHandlers": [{"name": "runc", "features": {"cgroupNamespaces": true}}]});
    store("nodes", "n", json!({}), handlers, &["/status/runtimeHandlers/0/features/cgroupNamespaces"]).await;
    let mut pod = newer("statefulsets");
    pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let volumes = json!({"volumeStatuses": [{"name": "v"}]});
    store("pods", "w-0", pod, volumes, &[IN_POD, "/status/volumeStatuses"]).await;
    let in_template = format!("/spec/template{IN_POD}");
    for kind in ["replicasets", "deployments", "daemonsets", "statefulsets", "replicationcontrollers", "jobs"] {
        let mut spec = json!({"selector": selector(kind), "template": newer(kind)});
        let own = match kind {
            // The Deployment adopts it.
            "replicasets" => json!({"selector": selector("deployments"), "template": newer("deployments")}),
            "statefulsets" => json!({"podManagementPolicy": "Parallel", "updateStrategy": {"type": "OnDelete"}}),
            "replicationcontrollers" => json!({"selector": null}),
            "jobs" => json!({"selector": null, "template": {"spec": {"restartPolicy": "Never"}}}),
            _ => json!({}),
        };
        json_patch::merge(&mut spec, &own);
        let object = json!({"metadata": spec["template"]["metadata"], "spec": spec});
        store(kind, "w", object, Value::Null, &[&in_template]).await;
    }
    let mut job = json!({"spec": {"template": newer("cronjobs")}});
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    let cron = json!({"spec": {"schedule": "* * * * *", "jobTemplate": job}});
    store("cronjobs", "c", cron, Value::Null, &[&format!("/spec/jobTemplate{in_template}")]).await;
    let claim = json!({"spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}}});
    let result = json!({"request": "r", "driver": "example.com", "pool": "p", "device": "d",
        "consumedCounters": [{"counterSet": "s", "counters": {"c": "1"}}]});
    let allocated = json!({"allocation": {"devices": {"results": [result]}}});
    store("resourceclaims", "c", claim, allocated, &["/status/allocation/devices/results/0/consumedCounters"]).await;
    let rule = json!({"spec": {"deviceSelector": {"all": true}, "taint": {"key": "k", "effect": "None"}}});
    store("devicetaintrules", "r", rule, Value::Null, &["/spec/deviceSelector/all"]).await;
    fields
}

#[tokio::test]
async fn no_controller_drops_a_field_that_its_types_do_not_know() {
    let gates = [Gate::CgroupNamespacesSupport, Gate::CSIVolumeHealth, Gate::DRASharedConsumableCapacity];
    let alpha = gates.into_iter().fold(Features::NEWEST, |features, gate| features.with(gate, true));
    let cluster = Cluster::without_nodes().await.restart_with(alpha).await;
    let fields = store_newer_fields(&cluster.api()).await;
    let cluster = cluster.restart_with(Features::NEWEST).await;
    let api = cluster.api();

    let stale = json!({"type": "DisruptionTarget", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let mut user = template("user", "one");
    json_patch::merge(
        &mut user,
        &json!({"metadata": {"name": "user"}, "spec": {"nodeName": "n",
        "resourceClaims": [{"name": "c", "resourceClaimName": "c"}]}}),
    );
    api.create("pods", user).await.expect("created");
    let scaled = json!({"spec": {"replicas": 2}});
    for (target, patch) in [
        (
            "deployments/w",
            json!({"metadata": {"annotations": {"deprecated.deployment.rollback.to": "9"}}, "spec": scaled["spec"]}),
        ),
        ("statefulsets/w", scaled.clone()),
        ("replicationcontrollers/w", scaled),
        ("daemonsets/w", json!({"spec": {"minReadySeconds": 1}})),
        ("jobs/w", json!({"spec": {"suspend": true}})),
        ("pods/w-0", json!({"metadata": {"labels": {"statefulset.kubernetes.io/pod-name": null}}})),
        ("pods/w-0/status", json!({"status": {"conditions": [stale]}})),
        ("devicetaintrules/r", json!({"spec": {"taint": {"effect": "NoSchedule"}}})),
    ] {
        api.merge(target, patch).await.expect("changed");
    }
    // The node falls silent, and the CronJob is due.
    skip(Duration::from_secs(90)).await;
    let has_written = |part: &str| cluster.recorded.writes.lock().iter().any(|write| write.ends_with(part));
    let kinds = "cronjobs daemonsets deployments jobs nodes pods replicasets replicationcontrollers resourceclaims statefulsets";
    let statuses = kinds.split(' ').map(|kind| format!("update {kind}/status"));
    let others = ["update deployments", "update replicasets", "update pods", "patch devicetaintrules/status"];
    for write in statuses.chain(others.map(str::to_owned)) {
        until(&write, async || has_written(&write).then_some(()).context("not written")).await;
    }
    for (target, pointer) in fields {
        assert!(api.get(&target).await.expect("it exists").pointer(&pointer).is_some(), "{target} lost {pointer}");
    }
    cluster.stop().await;
}
