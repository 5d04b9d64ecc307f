//! A cluster in one process: API server, change journal, controllers, scheduler and simulated nodes.

mod api;
mod clock;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use api_client::{Call, Client, DeleteOptions, Informers, Kind, ObjectReader, Patch, Propagation, Verb, is_not_found};
use api_server::{ApiServer, MemoryStore, Security};
use auth::LegacyToken;
use bytes::Bytes;
use controllers::{Options, SignAccountToken, SigningAuthority, run_all};
use features::Features;
use futures::FutureExt;
use health::Health;
use history::{History, Limits, Master, Space};
use pki::{Pki, TokenKeys};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::agent::{NODE, Nodes};
use crate::faults::{Fault, Faulty};
use crate::server;
use crate::writes::Recorded;
pub use api::{ADMIN, Api, fails};
use clock::WAIT_TIMEOUT;
pub use clock::{now, skip, until};

const JOURNAL_LIMITS: Limits = Limits { age: Duration::from_secs(24 * 3600), bytes: 256 << 20 };

pub struct Cluster {
    pub client: Client,
    pub recorded: Arc<Recorded>,
    pub nodes: Nodes,
    pub scheduler_health: Health,
    server: ApiServer,
    store: Arc<MemoryStore>,
    /// The backend of the scheduler and the controllers.
    faulty: Arc<Faulty>,
    options: Options,
    /// Ends the current term of the scheduler and the controllers.
    shutdown: CancellationToken,
    leader: Vec<JoinHandle<()>>,
    directory: tempfile::TempDir,
}

struct HealthyMaster;

impl Master for HealthyMaster {
    fn is_out_of_space(&self) -> bool {
        false
    }

    fn space(&self) -> Space {
        Space::Enough
    }

    fn is_leader(&self) -> bool {
        true
    }
}

fn options(pki: &Pki, directory: &std::path::Path) -> Options {
    Options {
        cluster_cidrs: vec!["10.42.0.0/16".parse().expect("a block")],
        clock: now,
        root_ca_pem: pki.ca_pem(),
        signing_authority: Some(SigningAuthority {
            certificate_pem: pki.ca_pem(),
            key_pem: std::fs::read_to_string(directory.join("ca.key")).expect("a key"),
            chain_pem: String::new(),
        }),
        sign_account_token: Some(sign_account_token(pki.token_keys())),
        ..Options::default()
    }
}

fn sign_account_token(keys: TokenKeys) -> SignAccountToken {
    Arc::new(move |account, secret| {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let token = LegacyToken {
            namespace: &text(&account.metadata.namespace),
            account: &text(&account.metadata.name),
            uid: &text(&account.metadata.uid),
            secret: &text(&secret.metadata.name),
        }
        .sign(&keys);
        Ok(token?)
    })
}

impl Cluster {
    /// Starts a cluster with the one node [`NODE`].
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub async fn start_with(change: impl FnOnce(&mut Options)) -> Self {
        let cluster = Self::start_control_plane(change).await;
        cluster.nodes.add(NODE).await;
        cluster
    }

    /// Starts a cluster in which pods stay Pending.
    pub async fn without_nodes() -> Self {
        Self::start_control_plane(|_| {}).await
    }

    async fn start_control_plane(change: impl FnOnce(&mut Options)) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut options = options(&server::pki(directory.path()), directory.path());
        change(&mut options);
        Self::start_on(Arc::default(), directory, options).await
    }

    /// Starts the whole control plane again on the same objects, with other features. Its nodes no longer renew their Leases.
    pub async fn restart_with(mut self, features: Features) -> Self {
        let directory = std::mem::replace(&mut self.directory, tempfile::tempdir().expect("a directory"));
        let (store, options) = (self.store.clone(), Options { features, ..self.options.clone() });
        self.stop().await;
        Self::start_on(store, directory, options).await
    }

    async fn start_on(store: Arc<MemoryStore>, directory: tempfile::TempDir, options: Options) -> Self {
        let pki = server::pki(directory.path());
        let mut config = server::config(&pki);
        config.settings.features = options.features;
        let secure = config.security;
        config.security = Box::new(|inside| Security { authenticator: Arc::new(api::AlwaysAdmin), ..secure(inside) });
        config.listen = Some(([127, 0, 0, 1], 0).into());
        config.extensions = vec![History::new(JOURNAL_LIMITS, HealthyMaster)];
        let (server, client) = server::start(config, &pki, store.clone()).await;
        let faulty = Faulty::new(server.backend(), &[]);
        let mut cluster = Self {
            nodes: Nodes::start(client.clone()),
            scheduler_health: Health::default(),
            client,
            recorded: Recorded::new(faulty.clone()),
            server,
            store,
            faulty,
            options,
            shutdown: CancellationToken::new(),
            leader: Vec::new(),
            directory,
        };
        cluster.change_leader().await;
        cluster
    }

    /// Starts the scheduler and the controllers with new informers, in place of those that run.
    pub async fn change_leader(&mut self) {
        self.end_term().await;
        // A new leader waits for the watch cache before it starts its informers, and so does this list.
        self.revision().await;
        self.shutdown = CancellationToken::new();
        let informers = Informers::new(self.server.backend());
        let progress = self.scheduler_health.check("scheduler-progress", "");
        let scheduler = scheduler::run(
            self.faulty.clone(),
            informers.clone(),
            Default::default(),
            None,
            progress,
            self.options.features,
            self.shutdown.clone(),
        );
        let controllers =
            run_all(self.recorded.clone(), informers.clone(), self.options.clone(), None, self.shutdown.clone());
        self.leader = vec![tokio::spawn(scheduler), tokio::spawn(controllers.map(move |()| informers.stop()))];
    }

    async fn end_term(&mut self) {
        self.shutdown.cancel();
        for part in self.leader.drain(..) {
            tokio::time::timeout(WAIT_TIMEOUT, part).await.expect("it stops").expect("without a panic");
        }
    }

    /// Returns the administrator's HTTP client for the namespace `default`.
    pub fn api(&self) -> Api {
        Api::new(self.server.address().expect("it listens"))
    }

    /// Makes the requests of the scheduler and the controllers fail with 500 if they have this verb and their path contains `part`.
    pub fn fail(&self, verb: Verb, part: &str) -> Fault {
        let part = part.to_owned();
        self.reject("InternalError", 500, move |call| call.verb == verb && call.path.contains(&part))
    }

    /// Like [`Self::fail`], for any status and any choice of requests.
    pub fn reject(&self, reason: &str, code: u16, matches: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Fault {
        self.faulty.reject(reason, code, matches)
    }

    /// Runs a second instance of one controller with its own informers, like a former leader that does not know yet that it was deposed.
    /// Unlike in production, the store does not reject the writes of this instance.
    pub fn run_again(&self, controller: &str) {
        let options = Options { controllers: controller.parse().expect("a controller"), ..Options::default() };
        let backend = self.server.backend();
        let informers = Informers::new(backend.clone());
        tokio::spawn(run_all(backend, informers, options, None, self.shutdown.clone()));
    }

    pub fn reader(&self) -> Arc<dyn ObjectReader> {
        self.server.reader()
    }

    /// Stops the controllers. Asserts that they shut down cleanly, and that they made only writes that upstream's controllers also make.
    pub async fn stop(mut self) {
        self.end_term().await;
        self.recorded.assert_as_upstream();
        self.server.shutdown().await;
    }

    pub async fn create<K: Kind>(&self, object: Value) -> K {
        self.create_in("", object).await
    }

    pub async fn create_in<K: Kind>(&self, namespace: &str, object: Value) -> K {
        let body =
            self.client.raw(Verb::Post, path::<K>(namespace), "application/json", object.to_string().into()).await;
        let body = body.unwrap_or_else(|status| panic!("{} not created: {status}", K::KIND));
        K::from_json(&body).expect("an object")
    }

    pub async fn merge<K: Kind>(&self, namespace: &str, name: &str, patch: Value) {
        self.merge_into::<K>(namespace, name, "", patch).await;
    }

    pub async fn merge_into<K: Kind>(&self, namespace: &str, name: &str, subresource: &str, patch: Value) {
        self.client.patch::<K>(Some(namespace), name, subresource, &Patch::Merge(patch)).await.expect("patched");
    }

    pub async fn delete<K: Kind>(&self, namespace: &str, name: &str, propagation: Option<&str>) {
        let propagation = propagation.map(|policy| match policy {
            "Foreground" => Propagation::Foreground,
            "Orphan" => Propagation::Orphan,
            _ => Propagation::Background,
        });
        let options = DeleteOptions { propagation, ..DeleteOptions::default() };
        self.client.delete::<K>(Some(namespace), name, &options).await.expect("deleted");
    }

    /// Returns the current revision of the test cluster's store, as the `resourceVersion` of a list.
    pub async fn revision(&self) -> String {
        let path = "/api/v1/namespaces".to_owned();
        let body = self.client.raw(Verb::Get, path, "application/json", Bytes::new()).await.expect("a list");
        let list: Value = serde_json::from_slice(&body).expect("JSON");
        list["metadata"]["resourceVersion"].as_str().expect("a revision").to_owned()
    }

    pub async fn list<K: Kind>(&self, namespace: &str) -> Vec<K> {
        let body = self.client.raw(Verb::Get, path::<K>(namespace), "application/json", Bytes::new()).await;
        let list: Value = serde_json::from_slice(&body.expect("a list")).expect("JSON");
        let items = list["items"].as_array().expect("items").iter();
        items.map(|item| K::from_json(item.to_string().as_bytes()).expect("an object")).collect()
    }

    /// Waits until the object exists and satisfies `holds`, and returns it.
    pub async fn eventually<K: Kind>(&self, namespace: &str, name: &str, holds: impl Fn(&K) -> bool) -> K {
        let attempt = async || {
            let object = self.client.get::<K>(Some(namespace), name).await.map_err(|status| anyhow!("{status}"))?;
            ensure!(holds(&object), "it is {}", serde_json::to_string(&object)?);
            Ok(object)
        };
        until(&format!("{} {namespace}/{name}", K::KIND), attempt).await
    }

    pub async fn eventually_list<K: Kind>(&self, namespace: &str, holds: impl Fn(&[K]) -> bool) {
        let attempt = async || {
            let all = self.list::<K>(namespace).await;
            ensure!(holds(&all), "they are {}", serde_json::to_string(&all)?);
            Ok(())
        };
        until(&format!("{}s in {namespace}", K::KIND), attempt).await;
    }

    pub async fn eventually_count<K: Kind>(&self, namespace: &str, count: usize) {
        self.eventually_list::<K>(namespace, |all| all.len() == count).await;
    }

    pub async fn eventually_gone<K: Kind>(&self, namespace: &str, name: &str) {
        let attempt = async || match self.client.get::<K>(Some(namespace), name).await {
            Err(status) if is_not_found(&status) => Ok(()),
            Err(status) => Err(anyhow!("{status}")),
            Ok(object) => Err(anyhow!("it is {}", serde_json::to_string(&object)?)),
        };
        until(&format!("{} {namespace}/{name} is gone", K::KIND), attempt).await;
    }
}

impl Drop for Cluster {
    /// Ends the scheduler's thread also after a test has failed.
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

pub fn names<K: Kind>(all: &[K]) -> Vec<String> {
    all.iter().filter_map(|object| object.metadata().name.clone()).collect()
}

fn path<K: Kind>(namespace: &str) -> String {
    let root = if K::GROUP.is_empty() { "/api" } else { "/apis" };
    let namespaced = if namespace.is_empty() { String::new() } else { format!("namespaces/{namespace}/") };
    format!("{root}/{}/{namespaced}{}", K::API_VERSION, K::URL_PATH_SEGMENT)
}
