//! Starts and stops a whole control plane: its certificates, the API server, and the scheduler and controllers that run on the leader.
//!
//! Upstream: `cmd/kube-apiserver/app`.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Client, Pacer, User};
use api_server::{
    ApiServer, Config, Extension, POST_START_CHECK, SecurityConfig, SecurityParts, ServiceRanges, Settings,
    SharedServiceRanges, StartError, Store, TASK_FIX,
};
use auth::LegacyToken;
use controllers::{AddressBlock, Options, SignAccountToken, SigningAuthority};
use features::Features;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use pki::{Pki, PkiConfig, PkiError, TokenKeys};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::bootstrap_objects::BootstrapObjects;
use crate::config::ControlPlaneConfig;
use crate::endpoints::LivingMasters;
use crate::leader::{Leader, Leadership};
use crate::leader_threads::LeaderThreads;
use crate::network_policies::NetworkPolicies;
use crate::rotation::{self, Rotation};
use crate::scrape_targets::ScrapeTargets;
use crate::{api_services, cluster_dns, local_storage, own_node};

/// The delay before creating the default roles is retried.
const DEFAULT_ROLES_RETRY: Duration = Duration::from_secs(1);
/// The delay before writing the copy of the admin kubeconfig is retried.
const KUBECONFIG_RETRY: Duration = Duration::from_secs(5);

/// Why a control plane did not start.
#[derive(Debug, thiserror::Error)]
pub enum ControlPlaneError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Api(#[from] StartError),
    #[error("cannot create the default roles: {0}")]
    DefaultRoles(String),
    #[error("cannot start the threads of scheduler and controllers: {0}")]
    Threads(#[source] std::io::Error),
}

/// A running control plane.
pub struct ControlPlane {
    api: ApiServer,
    listen: SocketAddr,
    kubeconfig: PathBuf,
    shutdown: CancellationToken,
    _ends_with_it: DropGuard,
    tasks: TaskTracker,
    _threads: LeaderThreads,
}

/// Loads the cluster's certificates for `config`, and creates those that are missing.
///
/// # Errors
///
/// Fails if a setting is invalid or the certificates cannot be used.
pub fn certificates(config: &ControlPlaneConfig) -> Result<Pki, ControlPlaneError> {
    let tls = config.directory.join("tls");
    Ok(Pki::load_or_create(&tls, &pki_config(config))?)
}

/// Maintains the built-in APIServices, the local storage objects, and the control-plane role label of this master's node. Returns only if
/// nodes cannot be watched.
async fn keep_objects(
    admin: Client,
    backend: Arc<dyn Backend>,
    node_name: String,
    has_local_storage: bool,
    features: Features,
    pacer: Pacer,
) {
    let others = async {
        api_services::ensure(admin.clone(), features).await;
        own_node::keep_role(backend, admin.clone(), node_name, pacer).await;
    };
    tokio::join!(local_storage::keep(&admin, has_local_storage), others);
}

/// Runs the background tasks of every master, whether it leads or not, until `stop` is cancelled.
async fn maintain(
    rotation: Rotation,
    reloads: watch::Receiver<u64>,
    mut is_published: bool,
    backend: Arc<dyn Backend>,
    policies: Arc<NetworkPolicies>,
    stop: CancellationToken,
) {
    let BootstrapObjects { admin, config, reader, .. } = &rotation.objects;
    let check = |name: &'static str| config.health.check(name, TASK_FIX);
    tokio::join!(
        check("ca-rotation").keep_running(stop.clone(), || {
            // A restarted task writes the objects again.
            rotation::run(&rotation, reloads.clone(), std::mem::take(&mut is_published)).boxed()
        }),
        check("security-reload").keep_running(stop.clone(), || config.security.maintain(&config.health).boxed()),
        check("network-policy-watch")
            .keep_running(stop.clone(), || { policies.run(backend.clone(), reader.clone()).boxed() }),
        check("dns-service").keep_running(stop.clone(), || cluster_dns::follow(admin, config).boxed()),
        stop.run_until_cancelled(
            check("master-names")
                .supervise(stop.clone(), || { crate::master_names::keep(admin, reader.as_ref(), config).boxed() })
        ),
        check("local-path-class").keep_running(stop.clone(), || local_storage::serve_local_path(admin).boxed()),
        check("default-objects").keep_running(stop.clone(), || {
            let name = config.node_name.clone();
            let pacer = Pacer::start(&config.health, "hot-loop-node-role");
            keep_objects(admin.clone(), backend.clone(), name, config.local_storage, config.features, pacer).boxed()
        }),
    );
}

impl ControlPlane {
    /// Starts the control plane and returns once the API is serving. The scheduler and controllers start when this process becomes the
    /// leader.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid, the address is in use, or the certificates cannot be used.
    #[inline(never)] // Boxed, so that this crate compiles it (docs/adr/0002).
    pub fn start(
        config: ControlPlaneConfig,
        pki: Pki,
        store: Arc<dyn Store>,
        leadership: Leadership,
        living: LivingMasters,
        extensions: Vec<Arc<dyn Extension>>,
    ) -> LocalBoxFuture<'static, Result<Self, ControlPlaneError>> {
        Box::pin(Self::start_parts(config, pki, store, leadership, living, extensions))
    }

    async fn start_parts(
        config: ControlPlaneConfig,
        pki: Pki,
        store: Arc<dyn Store>,
        leadership: Leadership,
        living: LivingMasters,
        mut extensions: Vec<Arc<dyn Extension>>,
    ) -> Result<Self, ControlPlaneError> {
        let policies = NetworkPolicies::new();
        extensions.push(policies.clone());
        let ranges = SharedServiceRanges::new(service_ranges(&config).into());
        let tls = config.directory.join("tls");
        let post_start = config.health.check(POST_START_CHECK, "wait; if it lasts, follow the check `etcd`");
        post_start.pending("the default roles and the admin kubeconfig are not written yet");
        let api = start_api(&config, ranges.clone(), &pki, store, extensions).await?;
        let listen = api.address().unwrap_or(config.listen);
        let url_of = |address| format!("https://{}", SocketAddr::new(address, listen.port()));
        // For other machines.
        let url = url_of(config.settings().api_vip.unwrap_or(config.advertise_address));
        let objects = BootstrapObjects {
            admin: Client::new(api.backend(), User::api_server()),
            reader: api.reader(),
            pki: pki.clone(),
            url: url.clone(),
            config: config.clone(),
        };
        ensure_default_roles(&api).await?;
        let reloads = pki.reloads();
        let is_published = objects.attempt_at_start().await;
        let kubeconfig = write_kubeconfig(&config, &pki, &url_of(config.own_address))?;
        let copying = copy_kubeconfig(&config, pki.clone(), url);
        post_start.pass();
        for listener in config.test.iter().flat_map(|test| &test.listeners) {
            api.serve_on(listener.clone(), pki.server_tls_config(config.min_tls)?);
        }
        let options = watch::Sender::new(options(&config, &pki, &tls)?);
        let (shutdown, tasks) = (CancellationToken::new(), TaskTracker::new());
        let leader = Leader {
            backend: api.backend(),
            reader: api.reader(),
            availability: api.availability(),
            options: options.subscribe(),
            scheduler: (!config.is_api_only()).then(|| config.scheduler.clone()),
            // As upstream: the host, and a suffix that is unique to the process.
            identity: format!("{}_{}", config.node_name, uuid::Uuid::new_v4()),
            leadership,
            living,
            health: config.health.clone(),
        };
        let threads = LeaderThreads::start().map_err(ControlPlaneError::Threads)?;
        tasks.spawn_on(leader.run(shutdown.clone()), &threads.handle);
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(copying));
        tasks.spawn(threads.watch(&config.health, shutdown.clone()));
        let rotation = Rotation { objects, tls, options, service_ranges: ranges };
        tasks.spawn(maintain(rotation, reloads, is_published, api.backend(), policies, shutdown.clone()));
        Ok(Self {
            api,
            listen,
            kubeconfig,
            _ends_with_it: shutdown.clone().drop_guard(),
            shutdown,
            tasks,
            _threads: threads,
        })
    }

    /// An address of this machine at which the API is served.
    pub fn local_address(&self) -> SocketAddr {
        local_address(self.listen)
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// Returns the backend through which callers in this process use the API.
    pub fn backend(&self) -> Arc<dyn Backend> {
        self.api.backend()
    }

    /// A client in the process that has all permissions.
    pub fn admin(&self) -> Client {
        Client::new(self.api.backend(), User::api_server())
    }

    /// Returns the object that maintains the Endpoints through which Prometheus finds the masters.
    pub fn scrape_targets(&self) -> ScrapeTargets {
        ScrapeTargets { client: self.admin(), reader: self.api.reader() }
    }

    /// Makes the API server reach pods over this machine's own network. Call it when a node runs on this machine.
    pub fn join_pod_network(&self) {
        self.api.join_pod_network();
    }

    /// Stops the scheduler and the controllers, then waits for in-flight requests to finish.
    pub async fn shutdown(self) {
        self.shutdown.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.api.shutdown().await;
    }
}

/// Returns the address at which a local client reaches a server that listens on `address`. An unspecified IP, such as `0.0.0.0`, becomes
/// the loopback address.
pub fn local_address(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(net_util::loopback_of(address.ip()));
    }
    address
}

/// Writes the administrator's kubeconfig, and returns its path.
fn write_kubeconfig(config: &ControlPlaneConfig, pki: &Pki, own_url: &str) -> Result<PathBuf, PkiError> {
    let kubeconfig = config.directory.join("admin.kubeconfig");
    pki.write_admin_kubeconfig(&kubeconfig, own_url)?;
    if let Err(error) = pki::record_shared_kubeconfig(&config.directory, config.write_kubeconfig.as_ref()) {
        tracing::warn!(%error, "a copy of the admin kubeconfig may stay readable after its flags are removed");
    }
    Ok(kubeconfig)
}

/// Writes the copy of the administrator's kubeconfig, if one is configured, and returns a task that retries until that has succeeded. A
/// failure does not end the master, because the other masters may need its vote.
fn copy_kubeconfig(config: &ControlPlaneConfig, pki: Pki, url: String) -> impl Future<Output = ()> + use<> {
    let check = config.health.check("write-kubeconfig", "make that file writable, or correct --write-kubeconfig");
    let copy = config.write_kubeconfig.clone();
    let write = move || {
        let Some(copy) = &copy else { return true };
        let written = pki.keep_admin_kubeconfig(copy.clone(), &url);
        check.record(&written.as_ref().map_err(|error| health::describe(error)));
        written
            .inspect(|()| tracing::info!(file = %copy.path.display(), "wrote a copy of the admin kubeconfig"))
            .is_ok()
    };
    let mut is_written = write();
    async move {
        while !is_written {
            tokio::time::sleep(KUBECONFIG_RETRY).await;
            is_written = write();
        }
    }
}

/// Creates the default roles, which must exist before the first client connects.
async fn ensure_default_roles(api: &ApiServer) -> Result<(), ControlPlaneError> {
    while let Err(status) = api.ensure_default_roles().await {
        // A conflict is another master that writes the same.
        if status.code < 500 && status.code != 409 {
            return Err(ControlPlaneError::DefaultRoles(status.to_string()));
        }
        // The masters may have lost their majority since this one came up: they find it again, or are told to stop.
        tracing::warn!(%status, "failed to create the default roles; retrying");
        tokio::time::sleep(DEFAULT_ROLES_RETRY).await;
    }
    Ok(())
}

async fn start_api(
    config: &ControlPlaneConfig,
    service_ranges: SharedServiceRanges,
    pki: &Pki,
    store: Arc<dyn Store>,
    extensions: Vec<Arc<dyn Extension>>,
) -> Result<ApiServer, ControlPlaneError> {
    let advertise_address = SocketAddr::new(config.advertise_address, config.listen.port());
    let settings = config.settings();
    let service_cidr = settings.service_cidrs[0];
    let security = SecurityParts::new(
        pki,
        SecurityConfig {
            cluster_domain: settings.cluster_domain,
            server_url: format!("https://{advertise_address}"),
            options: config.security.clone(),
            default_tolerations: config.default_tolerations,
        },
    )?;
    let is_master = config.test.is_none();
    let is_api_only = config.is_api_only();
    let isolation = config.isolation.clone();
    let api_config = Config {
        listen: is_master.then_some(config.listen),
        tls: Some(pki.server_tls_config(config.min_tls)?),
        kubelet_tls: Some(pki.kubelet_tls_config()?),
        root_keys: config.root_keys.clone(),
        settings: Settings {
            inflight: config.inflight,
            request_timeout: config.request_timeout,
            advertise_address,
            service_cidr: (service_cidr.addr(), service_cidr.prefix_len()),
            service_ranges,
            commit: String::new(),
            features: config.features,
        },
        audit: config.audit.clone(),
        documents: security.openid_documents().into(),
        extensions,
        health: config.health.clone(),
        security: Box::new(move |inside| {
            inside.dialer.isolate(isolation);
            if is_api_only {
                inside.dialer.allow_loopback_services();
            }
            security.build(inside)
        }),
    };
    let api = ApiServer::start(api_config, store).await?;
    if !is_master && !is_api_only {
        api.use_only_tunnels();
    }
    for &(whose, port) in &config.component_ports {
        let address = SocketAddr::new(config.listen.ip(), port);
        api.serve_component(whose, address, pki.server_tls_config(config.min_tls)?);
    }
    Ok(api)
}

pub(crate) fn pki_config(config: &ControlPlaneConfig) -> PkiConfig {
    let settings = config.settings();
    // Where this machine's own clients reach a listener on `::`.
    let loopback = config.listen.is_ipv6().then(|| Ipv6Addr::LOCALHOST.to_string());
    let api_vip = settings.api_vip.map(|vip| vip.to_string());
    let advertised = (config.advertise_address != config.own_address).then(|| config.advertise_address.to_string());
    PkiConfig {
        node_name: config.node_name.clone(),
        advertise_address: config.own_address,
        service_address: settings.api_address(),
        cluster_domain: settings.cluster_domain,
        tls_sans: config.tls_sans.iter().cloned().chain(loopback).chain(api_vip).chain(advertised).collect(),
    }
}

/// Returns the secondary Service CIDR and the node port range from the current cluster settings. The API server allocates addresses and
/// ports for Services from them.
pub(crate) fn service_ranges(config: &ControlPlaneConfig) -> ServiceRanges {
    let settings = config.settings();
    let secondary = settings.service_cidrs.get(1);
    ServiceRanges {
        secondary_cidr: secondary.map(|cidr| (cidr.addr(), cidr.prefix_len())),
        node_ports: settings.node_ports,
    }
}

/// Builds the controllers' options from the configuration and the current CA.
pub(crate) fn options(config: &ControlPlaneConfig, pki: &Pki, tls: &Path) -> Result<Options, ControlPlaneError> {
    let path = tls.join("ca.key");
    let key_pem = std::fs::read_to_string(&path);
    let key_pem = key_pem.map_err(|source| ControlPlaneError::Read { path, source })?;
    let settings = config.settings();
    let blocks =
        settings.cluster_cidrs.iter().map(|cidr| AddressBlock { address: cidr.addr(), prefix: cidr.prefix_len() });
    Ok(Options {
        features: config.features,
        controllers: config.controllers.clone(),
        health: config.health.clone(),
        autoscaling: config.autoscaling.clone(),
        cluster_cidrs: blocks.collect(),
        cluster_domain: settings.cluster_domain,
        is_test_cluster: config.test.is_some(),
        cron_time_zone: settings.cron_time_zone,
        node_cidr_mask_ipv4: settings.node_cidr_mask_ipv4,
        node_cidr_mask_ipv6: settings.node_cidr_mask_ipv6,
        service_lb: settings.service_lb,
        load_balancer_pool: settings.load_balancer_pool,
        reserved_ports: config.reserved_ports(),
        root_ca_pem: pki.ca_pem(),
        signing_authority: Some(SigningAuthority {
            certificate_pem: pki.ca_pem(),
            key_pem,
            chain_pem: pki.ca_cross_pem(),
        }),
        sign_account_token: Some(sign_account_token(pki.token_keys())),
        clock: api_machinery::Timestamp::now,
        signing_duration: config.signing_duration,
        node_lifecycle: config.node_lifecycle,
        terminated_pod_gc_threshold: config.terminated_pod_gc_threshold,
    })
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
