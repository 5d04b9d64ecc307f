//! Where the parts of the API server meet: start and stop.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_client::Backend;
use api_machinery::{KindTable, Status};
use futures::future::LocalBoxFuture;
use health::Health;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::aggregation::{Aggregation, Availability};
use crate::audit::{AuditConfig, AuditError, Auditor};
use crate::backend::CoreBackend;
use crate::cache::{CacheReader, Caches, FeedError};
use crate::config::{Config, Inside};
use crate::core::Core;
use crate::definitions::{Follower, Known};
use crate::encryption::{EncryptionError, SealedStore};
use crate::figures::Figures;
use crate::flow::FlowControl;
use crate::heavy::HeavyWork;
use crate::metrics::Metrics;
use crate::plugin::ObjectReader;
use crate::reach::Reach;
use crate::resource::Resource;
use crate::served::{self, Served, Serving};
use crate::store::{Store, StoreError};
use crate::ttl::EventLeases;
use crate::webhook::WebhookServers;
use crate::{bootstrap, compaction, listener, readiness};

/// How long running requests may go on after a shutdown was asked for.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a start waits before it asks a store again that did not answer.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The advice for a supervised task that should never end.
pub const TASK_FIX: &str =
    "it restarts by itself; if it keeps failing, report a bug with the master's log";

/// Why an API server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error("the system gives no threads: {0}")]
    Threads(std::io::Error),
    #[error("the store cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error("the first objects of the cluster cannot be made: {0}")]
    Bootstrap(Status),
}

/// A running API server.
pub struct ApiServer {
    core: Arc<Core>,
    backend: Arc<CoreBackend>,
    reader: Arc<CacheReader>,
    address: Option<SocketAddr>,
    /// Nothing goes on without it, least of all after a start that broke off.
    _ends_with_it: DropGuard,
    connections: TaskTracker,
    tasks: TaskTracker,
}

impl ApiServer {
    /// Loads the caches, makes what every cluster has, and listens.
    ///
    /// # Errors
    /// When the address is taken, or the store does not answer.
    #[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
    pub fn start(
        config: Config,
        store: Arc<dyn Store>,
    ) -> LocalBoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_parts(config, store))
    }

    async fn start_parts(config: Config, store: Arc<dyn Store>) -> Result<Self, StartError> {
        let listener = bound(config.listen).await?;
        let root_key = config.encryption_key.as_deref();
        let (store, encryption) = patiently(|| sealed(store.clone(), root_key)).await?;
        let drained = CancellationToken::new();
        let ends_with_it = drained.clone().drop_guard();
        let (connections, tasks) = (TaskTracker::new(), TaskTracker::new());
        let table = KindTable::builtin();
        let caches = filled(&store, &table, &config.health, &drained, &tasks).await?;
        let backend = Arc::new(CoreBackend::default());
        let (built_in, serving) = served_at_first(&table, &caches);
        let reader = Arc::new(CacheReader::new(caches.clone(), serving.clone()));
        let metrics = Metrics::default();
        let reach = Arc::new(Reach::new(reader.clone()));
        let inside = Inside {
            reader: reader.clone(),
            backend: backend.clone(),
            forms: backend.clone(),
            admission_metrics: metrics.admission.clone(),
            reach: reach.clone(),
        };
        let security = (config.security)(inside);
        let aggregation = Aggregation::new(
            reach.clone(),
            reader.clone(),
            serving.clone(),
            security.front_proxy,
            metrics.aggregation.clone(),
        );
        let core = Arc::new(Core {
            store,
            caches,
            serving,
            authenticator: security.authenticator,
            authorizer: security.authorizer,
            impersonation: security.impersonation,
            plugins: security.admission,
            virtual_resources: security.virtual_resources,
            figures: Figures::new(backend.clone()),
            flow: FlowControl::default(),
            heavy: HeavyWork::start().map_err(StartError::Threads)?,
            audit: auditor(config.audit, &metrics)?,
            metrics,
            settings: config.settings,
            documents: config.documents,
            extensions: config.extensions,
            health: config.health,
            event_leases: EventLeases::default(),
            encryption,
            kubelet_tls: config.kubelet_tls,
            aggregation: Arc::new(aggregation),
            webhooks: WebhookServers::new(reach.clone()),
            reach,
            stop: drained.child_token(),
            drained,
        });
        backend.fill(core.clone());
        follow(&core, &backend, built_in, &tasks).await;
        patiently(|| bootstrap(&core)).await?;
        maintain(&core, &tasks);
        Ok(Self {
            address: accept(listener, config.tls, &core, &connections),
            core,
            backend,
            reader,
            connections,
            _ends_with_it: ends_with_it,
            tasks,
        })
    }

    /// The API for callers in the process.
    pub fn backend(&self) -> Arc<dyn Backend> {
        self.backend.clone()
    }

    #[cfg(test)]
    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// The caches, for readers in the process that need no request.
    pub fn reader(&self) -> Arc<dyn ObjectReader> {
        self.reader.clone()
    }

    /// Judges the servers of aggregated APIs; one of a cluster's API servers does it for all.
    pub fn availability(&self) -> Availability {
        Availability::new(self.core.aggregation.clone())
    }

    /// To be called when this machine runs a node: pods are then reached over its own network.
    pub fn join_pod_network(&self) {
        self.core.reach.join_pod_network();
    }

    /// Where it listens, with the port that was chosen for 0.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Objects in all caches.
    pub fn object_count(&self) -> usize {
        self.core.caches.all().iter().map(|cache| cache.len()).sum()
    }

    /// Accepts no more and ends watches; waits for running requests for a while.
    pub async fn shutdown(&self) {
        let deadline = tokio::time::Instant::now() + DRAIN_TIMEOUT;
        for (signal, tasks) in [
            (&self.core.stop, &self.connections),
            (&self.core.drained, &self.tasks),
        ] {
            signal.cancel();
            tasks.close();
            let _ = tokio::time::timeout_at(deadline, tasks.wait()).await;
        }
        if let Some(audit) = &self.core.audit {
            audit.flush().await;
        }
    }
}

async fn bound(address: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    let Some(address) = address else {
        return Ok(None);
    };
    match TcpListener::bind(address).await {
        Ok(listener) => Ok(Some(listener)),
        Err(source) => Err(StartError::Listen { address, source }),
    }
}

/// The store with secrets encrypted, where there is a root key's file.
async fn sealed(
    store: Arc<dyn Store>,
    root_key: Option<&Path>,
) -> Result<(Arc<dyn Store>, Option<SealedStore>), StartError> {
    let Some(root_key) = root_key else {
        return Ok((store, None));
    };
    let sealed = SealedStore::open(store, root_key).await?;
    Ok((Arc::new(sealed.clone()), Some(sealed)))
}

/// The caches of all kinds, with what the store has, and with what changes from now on.
async fn filled(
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
    patiently(|| synced(&caches)).await?;
    Ok(caches)
}

/// Serves whoever connects, where there is a listener, and tells its address.
fn accept(
    listener: Option<TcpListener>,
    tls: Option<Arc<rustls::ServerConfig>>,
    core: &Arc<Core>,
    tasks: &TaskTracker,
) -> Option<SocketAddr> {
    let listener = listener?;
    let address = listener.local_addr().ok();
    let (listener, core, all) = (Arc::new(listener), core.clone(), tasks.clone());
    let check = core.health.check("api-listener", TASK_FIX);
    tasks.spawn(check.keep_running(core.stop.clone(), move || {
        let (core, stop) = (core.clone(), core.stop.clone());
        listener::serve(listener.clone(), tls.clone(), core, stop, all.clone())
    }));
    address
}

/// Starts compaction and the readiness probe.
fn maintain(core: &Arc<Core>, tasks: &TaskTracker) {
    let (caches, stop) = (core.caches.clone(), core.stop.clone());
    let check = core.health.check("compaction", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || {
        compaction::run(caches.clone(), stop.clone())
    }));
    // They pass: the start has just read from the store.
    readiness::quorum_check(&core.health).pass();
    core.health.check(readiness::INFORMER_SYNC, TASK_FIX);
    let (core, check) = (core.clone(), core.health.check("readiness-probe", TASK_FIX));
    tasks.spawn(check.keep_running(core.stop.clone(), move || {
        let core = core.clone();
        async move { readiness::probe(&*core.store, &core.caches, &core.health).await }
    }));
}

/// The built-in kinds, and a picture of what is served that has no others yet.
fn served_at_first(table: &KindTable, caches: &Caches) -> (Vec<Arc<Resource>>, Arc<Serving>) {
    let built_in = served::built_in(table, caches);
    let picture = Served::new(built_in.iter().cloned(), Known::new());
    (built_in, Arc::new(Serving::new(picture)))
}

fn auditor(audit: Option<AuditConfig>, metrics: &Metrics) -> Result<Option<Auditor>, AuditError> {
    let start = |audit| Auditor::start(&audit, metrics.audit.clone());
    audit.map(start).transpose()
}

/// Serves what definitions and APIServices add, and goes on as these change.
async fn follow(
    core: &Arc<Core>,
    backend: &Arc<CoreBackend>,
    built_in: Vec<Arc<Resource>>,
    tasks: &TaskTracker,
) {
    let (owner, client) = (core.clone(), backend.clone());
    let follower = move || Follower::new(owner.clone(), client.clone(), built_in.clone());
    let mut first = follower();
    first.take_up().await;
    let (mut first, stop) = (Some(first), core.drained.clone());
    let check = core.health.check("custom-resources", TASK_FIX);
    tasks.spawn(check.keep_running(stop.clone(), move || {
        first.take().unwrap_or_else(&follower).run(stop.clone())
    }));
    let (aggregation, backend) = (core.aggregation.clone(), backend.clone());
    let (check, stop) = (
        core.health.check("api-aggregation", TASK_FIX),
        core.drained.clone(),
    );
    tasks.spawn(check.keep_running(stop.clone(), move || {
        aggregation.clone().follow(backend.clone(), stop.clone())
    }));
}

/// Waits until the caches hold all that the store has.
async fn synced(caches: &Caches) -> Result<(), StartError> {
    loop {
        match caches.catch_up().await {
            Ok(_) => return Ok(()),
            // A large store takes its time; the wait itself is bounded, so look again.
            Err(FeedError::Behind { wanted, current }) => {
                tracing::info!(wanted, current, "the caches are being filled");
            }
            Err(FeedError::Store(error)) => return Err(error.into()),
        }
    }
}

async fn bootstrap(core: &Arc<Core>) -> Result<(), StartError> {
    bootstrap::run(core).await.map_err(StartError::Bootstrap)
}

impl StartError {
    /// Whether the store may answer later.
    fn is_passing(&self) -> bool {
        match self {
            Self::Store(error) | Self::Encryption(EncryptionError::Store(error)) => {
                matches!(error, StoreError::Unavailable(_) | StoreError::Unknown(_))
            }
            Self::Bootstrap(status) => matches!(status.code, 503 | 504),
            _ => false,
        }
    }
}

/// A step of the start, again as long as the store has no majority: it finds it again, or whoever starts this gives up.
async fn patiently<T>(
    mut step: impl AsyncFnMut() -> Result<T, StartError>,
) -> Result<T, StartError> {
    loop {
        match step().await {
            Err(error) if error.is_passing() => {
                tracing::warn!(%error, "the store does not answer; trying again");
                tokio::time::sleep(RETRY_AFTER).await;
            }
            answer => return answer,
        }
    }
}
