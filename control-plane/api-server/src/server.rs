//! Wires the parts of the API server together, and starts and stops it.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server`.

pub(crate) mod component_port;
pub(crate) mod config;
mod failing_servers;
mod listener;
pub(crate) mod security;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::WebhookServers;
use api_client::{Backend, Client, ObjectReader, User};
use api_machinery::{KindTable, Status};
use dialer::Dialer;
use flow_control::FlowControl;
use futures::future::LocalBoxFuture;
use health::Health;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::aggregator::{Aggregator, Availability};
use crate::audit::{AuditConfig, AuditError, Auditor};
use crate::controllers::crd::CrdController;
use crate::controllers::{bootstrap, priority_and_fairness};
use crate::endpoints::heavy::HeavyWork;
use crate::handlers::Core;
use crate::handlers::resource_metrics::Scraper;
use crate::loopback::Loopback;
use crate::loopback::host::ExtensionHost;
use crate::metrics::{Metrics, remove_resources};
use crate::registry::crd::Crds;
use crate::registry::reader::CacheReader;
use crate::registry::snapshot::{Registry, RegistrySnapshot};
use crate::registry::{Resource, snapshot};
use crate::server::config::{Config, Inside};
use crate::storage::cache::{Caches, FeedError, custom_prefix};
use crate::storage::encryption::{EncryptedStore, EncryptionError, RootKeys};
use crate::storage::event_ttl::EventLeases;
use crate::storage::store::{Store, StoreError};
use crate::storage::{compaction, readiness};

/// How long running requests may go on after a shutdown was asked for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before startup retries a store that did not respond.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The advice for the operator that is reported when a supervised background task has ended although it should run forever.
pub const TASK_FIX: &str = "it restarts by itself; if it keeps failing, report a bug with the master's log";

/// Why an API server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("failed to start the API server's worker threads: {0}")]
    Threads(std::io::Error),
    #[error("failed to read from the store: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error("failed to create the cluster's bootstrap objects: {0}")]
    Bootstrap(Status),
}

/// A running API server.
pub struct ApiServer {
    core: Arc<Core>,
    backend: Arc<Loopback>,
    reader: Arc<CacheReader>,
    address: Option<SocketAddr>,
    /// Stops the background tasks when the server is dropped, including after an aborted start.
    _ends_with_it: DropGuard,
    connections: TaskTracker,
    tasks: TaskTracker,
}

impl ApiServer {
    /// Loads the caches, creates the objects that every cluster has, and starts listening.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use or the store does not respond.
    #[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
    pub fn start(config: Config, store: Arc<dyn Store>) -> LocalBoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_parts(config, store))
    }

    async fn start_parts(config: Config, store: Arc<dyn Store>) -> Result<Self, StartError> {
        let listener = bind(config.listen).await?;
        let encrypt = || with_encryption(store.clone(), config.root_keys.clone());
        let (store, encryption) = retry_while_unavailable(encrypt).await?;
        let drained = CancellationToken::new();
        let ends_with_it = drained.clone().drop_guard();
        let (connections, tasks) = (TaskTracker::new(), TaskTracker::new());
        let features = config.settings.features;
        let table = KindTable::of(features);
        let caches = start_watch_cache(&store, &table, &config.health, &drained, &tasks).await?;
        let backend = Arc::new(Loopback::default());
        let (built_in, registry) = initial_registry(&table, &caches);
        let reader = Arc::new(CacheReader::new(caches.clone(), registry.clone()));
        let dialer = Arc::new(Dialer::new(reader.clone()));
        let security = (config.security)(Inside {
            reader: reader.clone(),
            backend: backend.clone(),
            interfaces: backend.clone(),
            dialer: dialer.clone(),
            features,
        });
        let aggregator = Aggregator::new(dialer.clone(), reader.clone(), registry.clone(), security.front_proxy);
        let core = Arc::new(Core {
            store,
            caches,
            registry,
            authenticator: security.authenticator,
            authorizer: security.authorizer,
            impersonation: security.impersonation,
            plugins: security.admission,
            virtual_resources: security.virtual_resources,
            scraper: Scraper::new(backend.clone()),
            flow: FlowControl::new(config.settings.inflight),
            heavy: HeavyWork::start().map_err(StartError::Threads)?,
            audit: start_audit(config.audit, &config.health, &drained, &tasks)?,
            metrics: Metrics::default(),
            settings: config.settings,
            documents: config.documents,
            extensions: config.extensions,
            health: config.health,
            failed_writes: Default::default(),
            unchanged_applies: Default::default(),
            event_leases: EventLeases::default(),
            encryption,
            kubelet_tls: config.kubelet_tls,
            aggregator: Arc::new(aggregator),
            webhooks: WebhookServers::new(dialer.clone(), features),
            dialer,
            stop: drained.child_token(),
            drained,
        });
        connect(&core, &backend, &reader);
        watch_extensions(&core, &backend, built_in, &tasks).await;
        retry_while_unavailable(|| bootstrap(&core)).await?;
        start_flow_control(&core, &backend, &reader, &tasks).await;
        keep_bootstrap_objects(core.clone(), &tasks);
        maintain(&core, &tasks);
        Ok(Self {
            address: accept(listener.map(Arc::new), config.tls, &core, &connections),
            core,
            backend,
            reader,
            connections,
            _ends_with_it: ends_with_it,
            tasks,
        })
    }

    /// Returns the backend through which in-process clients call the API.
    pub fn backend(&self) -> Arc<dyn Backend> {
        self.backend.clone()
    }

    /// Creates or repairs the default roles and bindings. No webhook, policy or quota can reject them.
    ///
    /// # Errors
    ///
    /// Fails if the store is unavailable.
    pub async fn ensure_default_roles(&self) -> Result<(), Status> {
        let client = Client::new(Arc::new(Loopback::for_bootstrap(self.core.clone())), User::api_server());
        security::ensure_default_roles(&client, &*self.reader, self.core.settings.features).await
    }

    #[cfg(test)]
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Returns a reader with which in-process components read the caches without a request.
    pub fn reader(&self) -> Arc<dyn ObjectReader> {
        self.reader.clone()
    }

    /// Returns the availability checker for aggregated API servers. One API server of a cluster runs it for all.
    pub fn availability(&self) -> Availability {
        Availability::new(self.core.aggregator.clone())
    }

    /// Makes the server reach pods directly over this machine's pod network. Call it when this machine runs a node.
    pub fn join_pod_network(&self) {
        self.core.dialer.join_pod_network();
    }

    /// Makes the server reach nodes and pods only through tunnels. Call it if this machine's network does not lead to the cluster's nodes
    /// and pods, but perhaps to those of another cluster.
    pub fn use_only_tunnels(&self) {
        self.core.dialer.use_only_tunnels();
    }

    /// Serves the API on a socket that the caller has bound.
    pub fn serve_on(&self, listener: Arc<TcpListener>, tls: Arc<rustls::ServerConfig>) {
        accept(Some(listener), Some(tls), &self.core, &self.connections);
    }

    /// Returns the listening address, with the actual port if port 0 was configured.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the number of objects in all caches.
    pub fn object_count(&self) -> usize {
        self.core.caches.all().iter().map(|cache| cache.len()).sum()
    }

    /// Stops accepting connections, ends all watches, and waits a limited time for running requests.
    pub async fn shutdown(&self) {
        let deadline = tokio::time::Instant::now() + DRAIN_TIMEOUT;
        for (signal, tasks) in [(&self.core.stop, &self.connections), (&self.core.drained, &self.tasks)] {
            signal.cancel();
            tasks.close();
            let _ = tokio::time::timeout_at(deadline, tasks.wait()).await;
        }
        if let Some(audit) = &self.core.audit {
            audit.flush().await;
        }
    }
}

/// Gives the backend for in-process API calls its reference to the API server, and starts the server's extensions. Both were created before
/// the server, so they could not get that reference earlier.
fn connect(core: &Arc<Core>, backend: &Arc<Loopback>, reader: &Arc<CacheReader>) {
    backend.fill(core.clone());
    let host = Arc::new(ExtensionHost { core: core.clone(), backend: backend.clone(), reader: reader.clone() });
    for extension in &core.extensions {
        extension.start(host.clone());
    }
}

async fn bind(address: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    let Some(address) = address else {
        return Ok(None);
    };
    match TcpListener::bind(address).await {
        Ok(listener) => Ok(Some(listener)),
        Err(source) => Err(StartError::Listen { address, source }),
    }
}

/// Wraps the store so that Secrets are encrypted, if a root key file is configured.
async fn with_encryption(
    store: Arc<dyn Store>,
    root_keys: Option<Arc<dyn RootKeys>>,
) -> Result<(Arc<dyn Store>, Option<EncryptedStore>), StartError> {
    let Some(root_keys) = root_keys else {
        return Ok((store, None));
    };
    let encrypted = EncryptedStore::open(store, root_keys).await?;
    Ok((Arc::new(encrypted.clone()), Some(encrypted)))
}

/// Loads the caches of all kinds from the store and starts the task that keeps them current.
async fn start_watch_cache(
    store: &Arc<dyn Store>,
    table: &KindTable,
    health: &Health,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) -> Result<Arc<Caches>, StartError> {
    let caches = Arc::new(Caches::new(store.clone(), table));
    let (feed, stop) = (caches.clone(), stop.clone());
    let check = health.check("watch-cache", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || {
        let (feed, stop) = (feed.clone(), stop.clone());
        async move { feed.run(stop).await }
    }));
    retry_while_unavailable(|| synced(&caches)).await?;
    Ok(caches)
}

/// Starts serving connections if there is a listener, and returns its address.
fn accept(
    listener: Option<Arc<TcpListener>>,
    tls: Option<Arc<rustls::ServerConfig>>,
    core: &Arc<Core>,
    tasks: &TaskTracker,
) -> Option<SocketAddr> {
    let listener = listener?;
    let address = listener.local_addr().ok();
    let (core, all) = (core.clone(), tasks.clone());
    let check = core.health.check("api-listener", TASK_FIX);
    tasks.spawn(check.keep_running(core.stop.clone(), move || {
        let (core, stop) = (core.clone(), core.stop.clone());
        listener::serve(listener.clone(), tls.clone(), core, stop, all.clone(), None)
    }));
    address
}

/// Configures flow control from the stored objects, and reconfigures it when they change.
async fn start_flow_control(core: &Arc<Core>, backend: &Arc<Loopback>, reader: &Arc<CacheReader>, tasks: &TaskTracker) {
    if !core.settings.inflight.priority_and_fairness {
        return;
    }
    let controller = priority_and_fairness::Controller::new(core.clone(), backend.clone(), reader.clone());
    controller.start().await;
    let check = core.health.check("priority-and-fairness", TASK_FIX);
    tasks.spawn(check.keep_running(core.stop.clone(), move || controller.clone().run()));
}

fn keep_bootstrap_objects(core: Arc<Core>, tasks: &TaskTracker) {
    let check = core.health.check("system-objects", TASK_FIX);
    tasks.spawn(check.clone().keep_running(core.stop.clone(), move || bootstrap::keep(core.clone(), check.clone())));
}

/// Starts the background tasks for the store's compaction and for the API server's readiness probe.
fn maintain(core: &Arc<Core>, tasks: &TaskTracker) {
    let (caches, stop) = (core.caches.clone(), core.stop.clone());
    let check = core.health.check("compaction", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || {
        compaction::run(caches.clone(), stop.clone(), |removed| {
            remove_resources(|group, plural| removed.contains(&custom_prefix(group, plural)));
        })
    }));
    // They pass: the start has just read from the store.
    readiness::quorum_check(&core.health).pass();
    core.health.check(readiness::INFORMER_SYNC, TASK_FIX);
    let (core, check) = (core.clone(), core.health.check("readiness-probe", TASK_FIX));
    tasks.spawn(check.keep_running(core.stop.clone(), move || {
        let core = core.clone();
        async move {
            tokio::join!(
                readiness::probe(&*core.store, &core.caches, &core.health),
                failing_servers::keep_reporting(&core),
                failing_servers::keep_renewing(&core)
            );
        }
    }));
}

/// Returns the built-in resources, and a registry that contains only them.
fn initial_registry(table: &KindTable, caches: &Caches) -> (Vec<Arc<Resource>>, Arc<Registry>) {
    let built_in = snapshot::built_in(table, caches);
    let snapshot = RegistrySnapshot::new(built_in.iter().cloned(), Crds::new(), table.features());
    (built_in, Arc::new(Registry::new(snapshot)))
}

/// Opens the audit log, where one is configured, and supervises its writer.
fn start_audit(
    config: Option<AuditConfig>,
    health: &Health,
    stop: &CancellationToken,
    tasks: &TaskTracker,
) -> Result<Option<Auditor>, AuditError> {
    let Some(config) = config else {
        return Ok(None);
    };
    let (auditor, writer) = Auditor::open(&config)?;
    // Started here, so that a shutdown right after the start finds a thread to flush to.
    let mut first = Some(writer.clone().spawn());
    let check = health.check("audit-log", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || first.take().unwrap_or_else(|| writer.clone().spawn())));
    if let Some(webhook) = auditor.webhook() {
        tasks.spawn(webhook.run(health.clone(), health.check("audit-webhook-sender", TASK_FIX), stop.clone()));
    }
    Ok(Some(auditor))
}

/// Starts serving the APIs that CRDs and APIServices add, and follows their changes.
async fn watch_extensions(
    core: &Arc<Core>,
    backend: &Arc<Loopback>,
    built_in: Vec<Arc<Resource>>,
    tasks: &TaskTracker,
) {
    let (owner, client) = (core.clone(), backend.clone());
    let controller = move || CrdController::new(owner.clone(), client.clone(), built_in.clone());
    let mut first = controller();
    first.sync().await;
    let (mut first, stop) = (Some(first), core.drained.clone());
    let check = core.health.check("custom-resources", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || first.take().unwrap_or_else(&controller).run(stop.clone())));
    let (aggregator, backend) = (core.aggregator.clone(), backend.clone());
    let (check, stop) = (core.health.check("api-aggregation", TASK_FIX), core.drained.clone());
    tasks.spawn(check.keep_running(stop.clone(), move || aggregator.clone().run(backend.clone(), stop.clone())));
}

/// Waits until the caches have caught up with the store.
async fn synced(caches: &Caches) -> Result<(), StartError> {
    loop {
        match caches.catch_up().await {
            Ok(_) => return Ok(()),
            // A large store takes its time; the wait itself is bounded, so look again.
            Err(FeedError::Behind { wanted, current }) => {
                tracing::info!(wanted, current, "waiting for the watch cache to sync");
            }
            Err(FeedError::Store(error)) => return Err(error.into()),
        }
    }
}

async fn bootstrap(core: &Arc<Core>) -> Result<(), StartError> {
    bootstrap::run(core).await.map_err(StartError::Bootstrap)
}

impl StartError {
    /// Returns whether the error is transient, because the store may become available later.
    fn is_transient(&self) -> bool {
        match self {
            Self::Store(error) | Self::Encryption(EncryptionError::Store(error)) => {
                matches!(error, StoreError::Unavailable(_) | StoreError::Unknown(_))
            }
            Self::Bootstrap(status) => bootstrap::is_transient(status),
            _ => false,
        }
    }
}

/// Runs a startup step and retries it for as long as the store has no quorum. There is no deadline: quorum returns, or the caller gives up.
async fn retry_while_unavailable<T>(mut step: impl AsyncFnMut() -> Result<T, StartError>) -> Result<T, StartError> {
    loop {
        match step().await {
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "the store is unavailable at API server start; retrying");
                tokio::time::sleep(RETRY_AFTER).await;
            }
            response => return response,
        }
    }
}
