//! A whole API server in memory, with its real authorization and admission, so that tests can send requests as users with few permissions.
//!
//! Unit tests and integration tests share this file, so it uses only the crate's public API.
#![allow(dead_code, reason = "neither side needs all of it")]

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use api_client::{Call, Client, User, Verb};
use api_machinery::Status;
use bytes::Bytes;
use features::Features;
use pki::{Pki, PkiConfig};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{
    ApiServer, AuditConfig, Config, DEFAULT_REQUEST_TIMEOUT, MemoryStore, SecurityConfig, SecurityParts, Settings,
    ensure_security_objects,
};

pub(crate) const JSON: &str = "application/json";
pub(crate) const MERGE: &str = "application/merge-patch+json";
pub(crate) const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub(crate) const APPLY: &str = "application/apply-patch+yaml";

/// A test API server with the namespace `default` and its service account.
pub(crate) struct Cluster {
    pub(crate) server: ApiServer,
    pub(crate) pki: Pki,
    directory: tempfile::TempDir,
}

/// Creates the certificates and keys of a test cluster in `directory`.
pub(crate) fn pki(directory: &Path) -> Pki {
    let config = PkiConfig {
        node_name: "n".into(),
        advertise_address: Ipv4Addr::LOCALHOST.into(),
        service_address: Ipv4Addr::LOCALHOST.into(),
        cluster_domain: "cluster.local".into(),
        tls_sans: Vec::new(),
    };
    Pki::load_or_create(directory, &config).expect("certificates")
}

fn audit(directory: &Path) -> AuditConfig {
    AuditConfig {
        policy_file: None,
        path: directory.join("audit.log"),
        max_size_megabytes: 10,
        max_age_days: 0,
        max_backups: 0,
        compress: false,
        webhook: None,
    }
}

/// The outcome of a request: the returned object, or the code and message of the error.
pub(crate) type Outcome = Result<Value, (u16, String)>;

impl Cluster {
    pub(crate) async fn start() -> Self {
        Self::start_over(MemoryStore::default()).await
    }

    /// Starts a server over an existing store, with the data that an earlier server left in it.
    pub(crate) async fn start_over(store: MemoryStore) -> Self {
        Self::start_with(store, Features::NEWEST).await
    }

    pub(crate) async fn start_with(store: MemoryStore, features: Features) -> Self {
        let directory = tempfile::tempdir().expect("directory");
        let pki = pki(directory.path());
        let url = "https://127.0.0.1:6443";
        let config = SecurityConfig {
            cluster_domain: "cluster.local".into(),
            server_url: url.into(),
            options: Default::default(),
            default_tolerations: Default::default(),
        };
        let parts = SecurityParts::new(&pki, config).expect("parts");
        let config = Config {
            listen: Some((Ipv4Addr::LOCALHOST, 0).into()),
            tls: None,
            kubelet_tls: Some(pki.kubelet_tls_config().expect("TLS")),
            root_keys: None,
            audit: Some(audit(directory.path())),
            settings: Settings {
                inflight: Default::default(),
                request_timeout: DEFAULT_REQUEST_TIMEOUT,
                advertise_address: "127.0.0.1:6443".parse().expect("address"),
                service_cidr: ("10.43.0.0".parse().expect("address"), 16),
                service_ranges: Default::default(),
                commit: "test".into(),
                features,
            },
            extensions: Vec::new(),
            health: Default::default(),
            documents: Vec::new(),
            security: Box::new(|inside| parts.build(inside)),
        };
        let server = ApiServer::start(config, Arc::new(store)).await.expect("started");
        let groups = superuser().groups.clone();
        let itself = User { name: "system:apiserver".into(), groups };
        let client = Client::new(server.backend(), Arc::new(itself));
        server.ensure_default_roles().await.expect("roles");
        ensure_security_objects(&client, &*server.reader(), &pki, Some(url)).await.expect("objects");
        let cluster = Self { server, pki, directory };
        let account = json!({"metadata": {"name": "default"}});
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        // It may be there.
        let _ = cluster.ask(Verb::Post, accounts, JSON, &account).await;
        cluster.get(&format!("{accounts}/default")).await;
        cluster
    }

    async fn call(&self, user: Arc<User>, verb: Verb, path: &str, media: &'static str, body: &Value) -> Outcome {
        let call = Call {
            user,
            verb,
            path: path.into(),
            content_type: media,
            body: match body {
                Value::Null => Bytes::new(),
                body => Bytes::from(body.to_string()),
            },
            fence: None,
        };
        let response = self.server.backend().call(call).await;
        let response = response.map_err(|status: Status| (status.code, status.message))?;
        Ok(serde_json::from_slice(&response).expect("JSON"))
    }

    /// Sends a request as `user`, who has the permissions given by [`Cluster::grant`].
    pub(crate) async fn by(&self, user: &str, verb: Verb, path: &str, media: &'static str, body: &Value) -> Outcome {
        self.call(User::component(user), verb, path, media, body).await
    }

    /// Sends a request as a superuser.
    pub(crate) async fn ask(&self, verb: Verb, path: &str, media: &'static str, body: &Value) -> Outcome {
        self.call(superuser(), verb, path, media, body).await
    }

    /// Creates an object as a superuser.
    pub(crate) async fn post(&self, path: &str, object: &Value) -> Value {
        let created = self.ask(Verb::Post, path, JSON, object).await;
        let created = created.unwrap_or_else(|rejection| panic!("{path}: {rejection:?}"));
        // A read waits for the caches, which authorization and admission look at.
        if let Some(name) = created["metadata"]["name"].as_str() {
            self.get(&format!("{path}/{name}")).await;
        }
        created
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        let found = self.ask(Verb::Get, path, JSON, &Value::Null).await;
        found.unwrap_or_else(|rejection| panic!("{path}: {rejection:?}"))
    }

    /// Creates an object over HTTP without credentials. Returns the status line and the headers of the response.
    pub(crate) async fn post_anonymously(&self, path: &str, object: &Value) -> String {
        let address = self.server.address().expect("it listens");
        let mut stream = TcpStream::connect(address).await.expect("connected");
        let body = object.to_string();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: {JSON}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut response = String::new();
        let read = stream.read_to_string(&mut response).await;
        read.expect("a response");
        let head = response.split("\r\n\r\n").next();
        head.unwrap_or_default().to_owned()
    }

    /// Stops the server. Returns its audit log.
    pub(crate) async fn end(self) -> String {
        self.server.shutdown().await;
        let log = std::fs::read_to_string(self.directory.path().join("audit.log"));
        log.expect("an audit log")
    }

    /// Grants a user the verbs on the resources, cluster-wide.
    pub(crate) async fn grant(&self, user: &str, verbs: &[&str], group: &str, resources: &[&str]) {
        const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
        let metadata = json!({"generateName": "test-"});
        let rules = json!([{"verbs": verbs, "apiGroups": [group], "resources": resources}]);
        let role = json!({"metadata": metadata, "rules": rules});
        let role = self.post(&format!("{RBAC}/clusterroles"), &role).await;
        let binding = json!({
            "metadata": metadata,
            "roleRef": {"kind": "ClusterRole", "name": role["metadata"]["name"]},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.post(&format!("{RBAC}/clusterrolebindings"), &binding).await;
    }
}

fn superuser() -> Arc<User> {
    Arc::new(User { name: "admin".into(), groups: vec!["system:masters".into(), "system:authenticated".into()] })
}
