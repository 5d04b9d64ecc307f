//! Tests of claims with a DRA driver of version v1beta1 behind a real socket, across restarts, reboots and failures.

use std::convert::Infallible;

use kube::client::Body;
use node_runtime::plugin_manager::{PluginInfo, socket};
use node_volumes::KubeletDir;
use serde_json::{Value, json};
use tonic::service::Routes;
use tonic::{Request, Response};
use xebec_proto::dra::v1 as pb;
use xebec_proto::dra::v1beta1::dra_plugin_server::{DraPlugin, DraPluginServer};

use super::*;

const DRIVER: &str = "gpu.example.com";

#[derive(Clone, Default)]
struct Fake {
    calls: Arc<Mutex<Vec<String>>>,
    error: Arc<Mutex<String>>,
    /// The name of a ResourceClaim that the fake DRA driver leaves out of its responses.
    skipped: Arc<Mutex<String>>,
}

impl Fake {
    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock())
    }

    /// Records a call to the fake DRA driver, and returns the same `result` for each of its claims, except the one that the test has set as
    /// skipped.
    fn respond<T: Clone>(&self, verb: &str, claims: Vec<pb::Claim>, result: &T) -> Vec<(String, T)> {
        let names: Vec<_> = claims.iter().map(|claim| claim.name.as_str()).collect();
        self.calls.lock().push(format!("{verb} {}", names.join(" ")));
        let skipped = self.skipped.lock().clone();
        let claims = claims.into_iter().filter(|claim| claim.name != skipped);
        claims.map(|claim| (claim.uid, result.clone())).collect()
    }
}

#[tonic::async_trait]
impl DraPlugin for Fake {
    async fn node_prepare_resources(
        &self,
        request: Request<pb::NodePrepareResourcesRequest>,
    ) -> Result<Response<pb::NodePrepareResourcesResponse>, Status> {
        let device = |request: &str| pb::Device {
            request_names: vec![request.into()],
            cdi_device_ids: vec![format!("cdi-{request}")],
            ..Default::default()
        };
        let result = pb::NodePrepareResourceResponse {
            devices: vec![device("small"), device("large/any")],
            error: self.error.lock().clone(),
        };
        let claims = self.respond("prepare", request.into_inner().claims, &result);
        let claims = claims.into_iter().collect();
        Ok(Response::new(pb::NodePrepareResourcesResponse { claims }))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<pb::NodeUnprepareResourcesRequest>,
    ) -> Result<Response<pb::NodeUnprepareResourcesResponse>, Status> {
        let error = self.error.lock().clone();
        let result = pb::NodeUnprepareResourceResponse { error };
        let claims = self.respond("unprepare", request.into_inner().claims, &result);
        let claims = claims.into_iter().collect();
        Ok(Response::new(pb::NodeUnprepareResourcesResponse { claims }))
    }
}

/// Responds as a fake API server in which every ResourceClaim is allocated the same device, and is reserved for the pods with the uids `1`
/// and `2`. A claim named `skip-A-B` has two devices, which skip the node operations A and B.
async fn api(request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    let name = request.uri().path().rsplit('/').next().unwrap();
    let result =
        json!({"request": "small", "driver": DRIVER, "pool": "p", "device": "d", "adminAccess": name == "admin"});
    let skipping = |operation: &str| {
        let mut result = result.clone();
        result["skipNodeOperations"] =
            json!(Vec::from_iter(Some(operation.replace("All", "*")).filter(|one| !one.is_empty())));
        result
    };
    let results = name.strip_prefix("skip-").map_or(vec![result.clone()], |all| all.split('-').map(skipping).collect());
    let consumers = ["1", "2"].map(|uid| json!({"resource": "pods", "name": uid, "uid": uid}));
    let claim = json!({
        "metadata": {"name": name, "namespace": "ns", "uid": name},
        "spec": {},
        "status": {"allocation": {"devices": {"results": results}}, "reservedFor": consumers},
    });
    let body = Body::from(claim.to_string().into_bytes());
    Ok(http::Response::new(body))
}

fn agent(directory: &Path, boot_id: &str) -> Dra {
    let client = kube::Client::new(tower::service_fn(api), "default");
    Dra::load(directory, boot_id, client, Features::NEWEST, watch::Sender::new(()))
}

async fn plug(dra: &Dra, directory: &Path) -> Fake {
    let (driver, path) = (Fake::default(), directory.join("dra.sock"));
    let plugin = PluginInfo {
        name: DRIVER.into(),
        endpoint: path.display().to_string(),
        versions: vec!["v1beta1.DRAPlugin".into()],
    };
    let routes = Routes::new(DraPluginServer::new(driver.clone()));
    tokio::spawn(async move { socket::serve(&path, routes).await });
    tokio::task::yield_now().await;
    let handler = dra.plugin_handler(&KubeletDir::at(directory));
    assert!(handler.register(plugin).await.is_ok());
    driver
}

fn pod_with(uid: &str, claim: Value, status: Value) -> Pod {
    let all = json!({"name": "all", "resources": {"claims": [{"name": "gpu"}]}});
    let large = json!({"name": "large", "resources": {"claims": [{"name": "gpu", "request": "large"}]}});
    let spec = json!({"resourceClaims": [claim], "containers": [all, large, {"name": "none"}]});
    let metadata = json!({"uid": uid, "name": uid, "namespace": "ns"});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
}

fn pod(uid: &str, claim: &str) -> Pod {
    pod_with(uid, json!({"name": "gpu", "resourceClaimName": claim}), json!({}))
}

async fn error(dra: &Dra, pod: &Pod) -> String {
    dra.prepare(pod).await.unwrap_err().to_string()
}

#[tokio::test]
async fn shared_dra_claim_is_prepared_once_per_node_boot_and_unprepared_when_no_pod_uses_it() {
    let directory = tempfile::tempdir().unwrap();
    let (first, second) = (pod("1", "shared"), pod("2", "shared"));
    let dra = agent(directory.path(), "boot");
    let driver = plug(&dra, directory.path()).await;
    let (a, b) = tokio::join!(dra.prepare(&first), dra.prepare(&second));
    a.and(b).unwrap();
    assert_eq!(driver.calls(), ["prepare shared"]);

    let dra = agent(directory.path(), "boot");
    dra.prepare(&first).await.unwrap();
    let containers = spec::containers(&first).iter();
    let ids: Vec<_> = containers.map(|c| dra.cdi_devices(&first, c).join(" ")).collect();
    assert_eq!(ids, ["cdi-small cdi-large/any", "cdi-large/any", ""]);

    let dra = agent(directory.path(), "next boot");
    assert_eq!(error(&dra, &first).await, "DRA driver gpu.example.com is not registered");
    let driver = plug(&dra, directory.path()).await;
    dra.prepare(&first).await.unwrap();
    dra.unprepare("1").await.unwrap();
    assert_eq!(driver.calls(), ["prepare shared"]);
    dra.unprepare("2").await.unwrap();
    assert_eq!(driver.calls(), ["unprepare shared"]);
    assert!(agent(directory.path(), "next boot").owners().is_empty());
}

#[tokio::test]
async fn a_device_is_not_prepared_for_a_second_claim_until_the_first_is_unprepared() {
    let directory = tempfile::tempdir().unwrap();
    let dra = agent(directory.path(), "boot");
    let driver = plug(&dra, directory.path()).await;
    *driver.error.lock() = "on fire".into();
    assert_eq!(error(&dra, &pod("1", "old")).await, "NodePrepareResources failed for ResourceClaim old: on fire");
    assert!(dra.unprepare("1").await.is_err());
    driver.error.lock().clear();
    let in_use = error(&dra, &pod("2", "new")).await;
    assert!(in_use.starts_with("device gpu.example.com/p/d is still prepared for ResourceClaim ns/old"));
    dra.prepare(&pod("2", "admin")).await.unwrap();
    driver.calls();
    dra.unprepare("1").await.unwrap();
    dra.prepare(&pod("1", "new")).await.unwrap();
    assert_eq!(driver.calls(), ["unprepare old", "prepare new"]);
}

#[tokio::test]
async fn pod_that_may_not_use_its_resource_claim_holds_no_devices() {
    let directory = tempfile::tempdir().unwrap();
    let dra = agent(directory.path(), "boot");
    let template = json!({"name": "gpu", "resourceClaimTemplateName": "t"});
    let generated = json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "c"}]});
    for (pod, expect) in [
        (pod("1", "c"), "DRA driver gpu.example.com is not registered"),
        (pod("3", "c"), "pod 3 (3) is not allowed to use ResourceClaim c (c)"),
        (pod_with("1", template.clone(), json!({})), "pod \"ns/1\": ResourceClaim not created yet"),
        (pod_with("1", template, generated), "ResourceClaim ns/c was not created for Pod ns/1 (Pod is not owner)"),
    ] {
        assert_eq!(error(&dra, &pod).await, expect);
    }
    assert!(dra.owners().is_empty());
}

#[tokio::test]
async fn dra_claims_of_a_pod_are_prepared_in_one_call_and_only_failed_ones_are_retried() {
    let directory = tempfile::tempdir().unwrap();
    let dra = agent(directory.path(), "boot");
    let driver = plug(&dra, directory.path()).await;
    let mut pod = pod("1", "own");
    let second = json!({"name": "monitor", "resourceClaimName": "admin"});
    let claims = pod.spec.as_mut().unwrap().resource_claims.as_mut().unwrap();
    claims.push(serde_json::from_value(second).unwrap());

    *driver.skipped.lock() = "admin".into();
    assert_eq!(error(&dra, &pod).await, "NodePrepareResources skipped ResourceClaim admin");
    driver.skipped.lock().clear();
    dra.prepare(&pod).await.unwrap();
    assert_eq!(driver.calls(), ["prepare admin own", "prepare admin"]);

    *driver.skipped.lock() = "admin".into();
    assert!(dra.unprepare("1").await.is_err());
    driver.skipped.lock().clear();
    dra.unprepare("1").await.unwrap();
    assert_eq!(driver.calls(), ["unprepare admin own", "unprepare admin"]);
    assert!(dra.owners().is_empty());
}

#[tokio::test]
async fn claim_that_skips_all_node_operations_needs_no_driver_but_the_gate() {
    let directory = tempfile::tempdir().unwrap();
    let pod = pod("1", "skip-All");
    let older = Dra { features: Features::of(features::KubernetesVersion::V1_37), ..agent(directory.path(), "boot") };
    assert!(error(&older, &pod).await.contains("DRAOptionalNodeOperations is off"));
    agent(directory.path(), "boot").prepare(&pod).await.unwrap();
    let dra = agent(directory.path(), "next boot");
    dra.prepare(&pod).await.unwrap();
    dra.unprepare("1").await.unwrap();
    assert!(dra.owners().is_empty());
}

#[tokio::test]
async fn node_operation_is_skipped_only_if_all_devices_of_the_driver_skip_it() {
    let directory = tempfile::tempdir().unwrap();
    let dra = agent(directory.path(), "boot");
    let driver = plug(&dra, directory.path()).await;
    for (claim, verbs) in
        [("skip-All-NodeUnprepareResources", &["prepare"][..]), ("skip-All-", &["prepare", "unprepare"])]
    {
        dra.prepare(&pod("1", claim)).await.unwrap();
        dra.unprepare("1").await.unwrap();
        assert_eq!(driver.calls(), Vec::from_iter(verbs.iter().map(|verb| format!("{verb} {claim}"))));
    }
}
