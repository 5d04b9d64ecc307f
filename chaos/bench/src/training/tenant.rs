//! The life of one tenant of the training load, from its namespace's creation to its removal.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use testbed::until;

use super::objects::{self, PIPELINE_VERSION};
use crate::connection::PROTOBUF;
use crate::load::objects::new_time;
use crate::load::{Program, Session};
use crate::{Connection, Kubeconfig};

const WAIT_LIMIT: Duration = Duration::from_secs(300);
/// The versions that a tenant deploys. Applying one again changes nothing.
const VERSIONS: [usize; 4] = [1, 1, 2, 2];
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const STREAMING_LIST: &str = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
/// The documents that describe the API, each with the media type in which clients request it.
const DOCUMENTS: [(&str, &str); 3] = [
    ("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"),
    ("/openapi/v2", "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"),
    ("/openapi/v3/apis/ci.example.com/v1", "application/json"),
];

pub struct Tenant<'a> {
    number: usize,
    namespace: String,
    platform: Program<'a>,
    /// The connection with the token of the tenant's service account.
    connection: Connection,
    deployer: Program<'a>,
    token: String,
}

impl<'a> Tenant<'a> {
    /// Creates the tenant's namespace, and connects as its service account.
    pub async fn arrive(session: &'a Session, number: usize) -> Result<Self> {
        let (namespace, platform) = (format!("tenant-{number}"), session.dynamic("platform", number));
        for (path, object) in objects::home(&namespace) {
            platform.apply(&path, &object).await?;
        }
        let path = objects::collection(&namespace, "v1", "serviceaccounts/deployer/token");
        let issued: Value =
            serde_json::from_slice(&session.connection(number).post(&path, r#"{"spec":{}}"#.into()).await?)?;
        let token = issued["status"]["token"].as_str().context("the server issued no token")?.to_owned();
        let master = session.masters[number % session.masters.len()].clone();
        let connection = Connection::open(&Kubeconfig { client: None, token: Some(token.clone()), ..master }).await?;
        let deployer = session.program(connection.named("deployer"));
        let tenant = Self { number, namespace, platform, connection, deployer, token };
        tenant
            .wait_for(&tenant.path("v1", "resourcequotas/tenant"), |quota| quota["status"]["used"].is_object())
            .await?;
        Ok(tenant)
    }

    pub async fn work(self) -> Result<()> {
        for (turn, version) in VERSIONS.into_iter().enumerate() {
            self.run_pipelines(version).await?;
            self.deployer.create(&self.path("v1", "secrets"), &objects::artifact(self.number + turn)).await?;
            self.deploy(version).await?;
            self.look_around().await?;
        }
        self.start_operator().await?;
        self.run_job().await?;
        self.leave().await
    }

    fn path(&self, api_version: &str, rest: &str) -> String {
        objects::collection(&self.namespace, api_version, rest)
    }

    /// Reads `path` until it fulfils `condition`, and returns it.
    async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        until(WAIT_LIMIT, async || {
            let found = self.deployer.get(path).await?;
            ensure!(condition(&found), "{path} is not as expected: {found}");
            Ok(found)
        })
        .await
    }

    /// Writes pipelines of three sizes, and their status in each of the ways in which operators do.
    async fn run_pipelines(&self, version: usize) -> Result<()> {
        for stages in [2, 7, 40] {
            let (path, pipeline) = objects::pipeline(&self.namespace, stages, version);
            let status_path = format!("{path}/status");
            self.deployer.apply(&path, &pipeline).await?;
            let mut read = self.deployer.get(&path).await?;
            read["status"] = objects::pipeline_status(stages, "Running");
            self.deployer.update(&status_path, &read).await?;
            let passed = json!({
                "apiVersion": PIPELINE_VERSION, "kind": "Pipeline", "metadata": {"name": pipeline["metadata"]["name"]},
                "status": objects::pipeline_status(stages, "Passed"),
            });
            self.platform.apply(&status_path, &passed).await?;
            for _ in 0..3 {
                self.deployer.merge_patch(&status_path, &json!({"status": {"seenAt": new_time()}})).await?;
            }
        }
        Ok(())
    }

    async fn deploy(&self, version: usize) -> Result<()> {
        let replicas = 2 + self.number % 7;
        for (path, object) in objects::application(&self.namespace, replicas, version) {
            self.deployer.apply(&path, &object).await?;
        }
        let is_rolled_out = |deployment: &Value| {
            let status = &deployment["status"];
            status["observedGeneration"] == deployment["metadata"]["generation"]
                && ["replicas", "updatedReplicas", "availableReplicas"].iter().all(|count| status[count] == replicas)
        };
        self.wait_for(&self.path("apps/v1", "deployments/web"), is_rolled_out).await.map(drop)
    }

    /// Reads as people and dashboards do, whose proxy has their token and their access reviewed.
    async fn look_around(&self) -> Result<()> {
        let review = json!({"spec": {"token": self.token}});
        self.platform.create("/apis/authentication.k8s.io/v1/tokenreviews", &review).await?;
        let user = format!("system:serviceaccount:{}:deployer", self.namespace);
        for resource in
            ["pods", "pods?labelSelector=app%3Dweb", "events?limit=20", "secrets", "services", "configmaps/web"]
        {
            let attributes = json!({"namespace": self.namespace, "verb": "list", "resource": "pods"});
            let review = json!({"spec": {"user": user, "resourceAttributes": attributes}});
            self.platform.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).await?;
            for media_type in ["application/json", PROTOBUF, TABLE] {
                self.connection.accepting(media_type).accepting_gzip().length(&self.path("v1", resource)).await?;
            }
        }
        self.connection.accepting(TABLE).length(&self.path(PIPELINE_VERSION, "pipelines")).await.map(drop)
    }

    /// Sends what an operator does at its start: it discovers the API, fills its caches, and changes what it finds.
    async fn start_operator(&self) -> Result<()> {
        let connection = self.connection.accepting_gzip();
        for (path, media_type) in DOCUMENTS {
            connection.accepting(media_type).length(path).await?;
        }
        for (plural, media_type) in [("pods", PROTOBUF), ("secrets", PROTOBUF), ("events", "application/json")] {
            let watch = format!("{plural}?watch=true&timeoutSeconds=1&{STREAMING_LIST}");
            connection.accepting(media_type).length(&self.path("v1", &watch)).await?;
        }
        let mut token = String::new();
        loop {
            let page = self.deployer.get(&self.path("v1", &format!("events?limit=10&continue={token}"))).await?;
            match page["metadata"]["continue"].as_str() {
                Some(next) if !next.is_empty() => token = next.into(),
                _ => break,
            }
        }
        let typed = self.connection.accepting(PROTOBUF);
        for path in ["secrets/web", "configmaps/web", "services/web"].map(|rest| self.path("v1", rest)) {
            let patch = json!([{"op": "add", "path": "/metadata/labels/operator", "value": "seen"}]).to_string();
            let patched = typed.call(Method::PATCH, &path, "application/json-patch+json", patch.into()).await?;
            typed.call(Method::PUT, &path, "application/vnd.kubernetes.protobuf", patched).await?;
        }
        Ok(())
    }

    async fn run_job(&self) -> Result<()> {
        let (path, job) = objects::job(&self.namespace);
        self.deployer.apply(&path, &job).await?;
        let running = self.path("v1", "pods?labelSelector=app%3Dtests&fieldSelector=status.phase%3DRunning");
        let pods = self.wait_for(&running, |pods| pods["items"][0].is_object()).await?;
        let pod = pods["items"][0]["metadata"]["name"].as_str().context("a pod has no name")?;
        let succeeded = json!({"status": {"phase": "Succeeded", "conditions": [{"type": "Ready", "status": "False"}]}});
        self.deployer.strategic_patch(&self.path("v1", &format!("pods/{pod}/status")), &succeeded).await?;
        self.wait_for(&path, |job| job["status"]["completionTime"].is_string()).await.map(drop)
    }

    /// Deletes the Deployment, whose pods the garbage collector removes, and then the namespace.
    async fn leave(&self) -> Result<()> {
        self.deployer.delete(&self.path("apps/v1", "deployments/web")).await?;
        self.wait_for(&self.path("v1", "pods?labelSelector=app%3Dweb"), |pods| pods["items"][0].is_null()).await?;
        self.platform.delete(&format!("/api/v1/namespaces/{}", self.namespace)).await?;
        until(WAIT_LIMIT, async || {
            let response = self.connection.send(Method::GET, "/api", "", Bytes::new()).await?;
            ensure!(response.status() == StatusCode::UNAUTHORIZED, "the account of {} still exists", self.namespace);
            Ok(())
        })
        .await
    }
}
