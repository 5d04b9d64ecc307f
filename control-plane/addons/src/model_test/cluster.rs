//! The cluster for the add-on model test: a real API server and the add-on controllers of two masters, in one process. Only the first
//! master has manifest files.

use std::path::Path;
use std::sync::Arc;

use api_client::{Client, User, Verb};
use api_machinery::ObjectExt;
use api_server::{ApiServer, KeyRange, MemoryStore, Op, SecurityConfig, SecurityParts, Settings, Store, Txn};
use bytes::Bytes;
use features::Features;
use futures::FutureExt;
use pki::{Pki, PkiConfig};
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const MASTERS: [&str; 2] = ["a", "b"];

pub struct Cluster {
    pub bundled: Vec<(&'static str, String)>,
    pub disabled: Vec<String>,
    /// The health checks of the first master.
    pub health: health::Health,
    id: u64,
    store: MemoryStore,
    server: ApiServer,
    running: CancellationToken,
    leaderships: [watch::Sender<Option<Bytes>>; 2],
}

impl Cluster {
    /// Starts the API server from a snapshot, without the add-on controllers.
    pub async fn restore(directory: &Path, snapshot: Txn) -> Self {
        let certificates = PkiConfig {
            node_name: "master".into(),
            advertise_address: [127, 0, 0, 1].into(),
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
            tls_sans: Vec::new(),
        };
        let security = SecurityConfig {
            cluster_domain: "cluster.local".into(),
            server_url: "https://127.0.0.1:6443".into(),
            options: Default::default(),
            default_tolerations: Default::default(),
        };
        let parts = SecurityParts::new(&Pki::load_or_create(directory, &certificates).unwrap(), security).unwrap();
        let config = api_server::Config {
            listen: None,
            tls: None,
            kubelet_tls: None,
            root_keys: None,
            audit: None,
            settings: Settings {
                inflight: Default::default(),
                request_timeout: api_server::DEFAULT_REQUEST_TIMEOUT,
                advertise_address: "127.0.0.1:6443".parse().unwrap(),
                service_cidr: ([10, 43, 0, 0].into(), 16),
                service_ranges: Default::default(),
                commit: String::new(),
                features: Features::NEWEST,
            },
            extensions: Vec::new(),
            health: Default::default(),
            documents: Vec::new(),
            security: Box::new(|inside| parts.build(inside)),
        };
        let store = MemoryStore::default();
        store.txn(snapshot).await.unwrap();
        Self {
            bundled: Vec::new(),
            disabled: Vec::new(),
            health: Default::default(),
            id: rand::random(),
            server: ApiServer::start(config, Arc::new(store.clone())).await.unwrap(),
            store,
            running: CancellationToken::new(),
            leaderships: Default::default(),
        }
    }

    pub async fn snapshot(&self) -> Txn {
        let entries = self.store.range(KeyRange::prefix(b"/"), 0, 0).await.unwrap().entries;
        let puts = entries.into_iter().map(|entry| Op::Put { key: entry.key, value: entry.value, lease: 0 });
        Txn { then: puts.collect(), ..Txn::default() }
    }

    pub fn restart_addons(&mut self, directory: &Path) {
        std::mem::take(&mut self.running).cancel();
        for (name, leadership) in MASTERS.into_iter().zip(&self.leaderships) {
            let config = crate::Config {
                helm: None,
                folder: directory.join(name),
                bundled: self.bundled.clone(),
                disabled: self.disabled.clone(),
                name: name.into(),
                cluster_id: self.id,
                masters: Box::new(|| async { Some(MASTERS.map(String::from).into()) }.boxed()),
                leadership: leadership.subscribe(),
                backend: self.server.backend(),
                health: if name == MASTERS[0] { self.health.clone() } else { Default::default() },
            };
            tokio::spawn(crate::run(config, self.running.clone()));
        }
    }

    pub fn elect(&self, leader: usize) {
        for (at, leadership) in self.leaderships.iter().enumerate() {
            leadership.send_replace((at == leader).then(Bytes::new));
        }
    }

    pub async fn stop(&self) {
        self.running.cancel();
        self.server.shutdown().await;
    }

    /// Sends a request to `path`, which is relative to `/api/v1/namespaces`.
    pub async fn call(&self, verb: Verb, path: &str, body: Value) -> Value {
        self.request(verb, format!("/api/v1/namespaces/{path}"), body).await
    }

    /// Returns the names of the objects at the absolute `path`.
    pub async fn names(&self, path: &str) -> Vec<String> {
        let list = self.request(Verb::Get, path.to_owned(), Value::Null).await;
        list.list(&["items"]).iter().map(|object| object.name().to_owned()).collect()
    }

    pub fn client(&self) -> Client {
        let user = User { name: "admin".into(), groups: vec!["system:masters".into()] };
        Client::new(self.server.backend(), Arc::new(user))
    }

    pub async fn request(&self, verb: Verb, path: String, body: Value) -> Value {
        let response = self.client().raw(verb, path, "application/json", body.to_string().into()).await;
        serde_json::from_slice(&response.unwrap()).unwrap()
    }

    pub async fn list(&self, path: &str) -> Vec<Value> {
        self.call(Verb::Get, path, Value::Null).await.list(&["items"]).to_vec()
    }
}
