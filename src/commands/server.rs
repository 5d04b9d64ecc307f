//! `xebec server`: opens the store, starts the control plane on it, and a node agent beside them.
//!
//! Upstream: `cmd/kube-apiserver/app`.

mod addons;
mod address;
mod api_vip;
mod config;
mod journal;
mod lifetime;
mod own_node;
mod pre_shared;
mod store;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use api_server::TASK_FIX;
use cluster_settings::ClusterSettings;
use control_plane::ControlPlane;
use etcd_api::{Front, Options};
use features::Features;
use futures::FutureExt;
use futures::future::BoxFuture;
use health::Health;
use machine::data_disk::DataDisk;
use machine::health_socket;
use machine::process::{self, StopSignals, notify_ready, notify_stopping};
use machine::service::Service;
use masters::keys::Keys;
use masters::kubernetes_version::Follower;
use masters::{EmbeddedStore, backups, copy, data_dir, settings};
use pki::{Pki, StoreTls};
use raft_store::{Bootstrap, Store};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::cli::ServerArgs;
use crate::cli::security::Security;
use crate::logging;
use config::{control_plane_config, follower, security_for};
use lifetime::Lifetime;
use store::Opened;

/// The master's names and addresses, with the defaults detected for those that the flags do not set.
struct ResolvedConfig {
    node_name: String,
    /// The address of this machine at which the store listens, and at which this machine's own clients reach the API.
    own_address: IpAddr,
    /// Whether a flag sets the own address.
    is_address_fixed: bool,
    /// The address at which others reach the API. It differs from the own address behind NAT.
    advertise_address: IpAddr,
    node_ip: IpAddr,
    /// The health checks of this master.
    health: Health,
    /// The health checks of the master's own node agent. They are separate from the master's checks, because their failure is no reason to
    /// send API requests to another master.
    node_health: Health,
    fenced: masters::Fenced,
    bucket: Option<backups::Bucket>,
    /// The security settings as the newest Kubernetes version reads them.
    security: Security,
    /// Whether the master has started as a test copy, with another port than `--https-port`.
    is_test_copy: bool,
}

/// The reason why a running master stops without an error.
enum End {
    Signal,
    /// The master must restart, because its address or port, the cluster's features or a CA of the masters have changed. None can be changed in a running master,
    /// because too many components use them.
    Restart,
}

pub async fn run(mut args: ServerArgs) -> Result<()> {
    logging::init(&args.log)?;
    if !args.disable_agent && !machine::is_root() {
        bail!("running containers needs root: run as root, or with --disable-agent as a master without a node");
    }
    machine::k3s_guard::write_at_start(Service::SERVER, args.config.as_deref());
    let mut signals = StopSignals::install()?;
    let name = args.node_name.clone().map_or_else(machine::node_name, Ok)?;
    let (health, node_health) = (Health::default(), Health::default());
    let node = (!args.disable_agent).then(|| node_health.clone());
    let digest = Service::SERVER.settings_digest(args.config.as_deref());
    let _socket = health_socket::serve(&args.data_dir, &name, digest, Some(health.clone()), node);
    let _listeners = crate::listeners::report(&health);
    let disk = DataDisk::new(Service::SERVER, args.config.as_deref(), &args.data_dir);
    if !args.cluster_reset {
        tokio::select! {
            () = disk.wait(&health) => {}
            () = signals.received() => return Ok(()),
        }
    }
    let used = data_dir::open(&args.data_dir, "server")?;
    let server = args.data_dir.join("server");
    if args.cluster_reset {
        return masters::reset(&server).await;
    }
    args.expected_settings()?;
    // The cluster's features are known only once the store is open, and `security_for` then checks the files against them. A file that
    // even the newest version rejects fails the start at once.
    let (security, bucket) = load_configuration(&args, Features::NEWEST)?;
    for warning in &security.warnings {
        tracing::warn!("{warning}");
    }
    let addresses = args.addresses();
    let own_address = tokio::select! {
        address = address::wait(&args, &addresses, &health) => address,
        () = signals.received() => return Ok(()),
    };
    api_vip::check(&args, own_address)?;
    addresses.record(&server)?;
    if let Some(warning) = address::warning(&addresses, own_address) {
        tracing::warn!("{warning}");
    }
    let mut resolved = ResolvedConfig {
        node_name: name,
        own_address,
        is_address_fixed: addresses.own.is_some(),
        advertise_address: addresses.advertised.unwrap_or(own_address),
        node_ip: args.node_ip.as_ref().map_or(own_address, |a| a.primary()),
        health,
        node_health,
        fenced: masters::Fenced::default(),
        bucket,
        security,
        is_test_copy: false,
    };
    let (bootstrap, _used) = tokio::select! {
        begun = store::begin(&args, &resolved, used) => begun?,
        () = signals.received() => return Ok(()),
    };
    resolved.is_test_copy = copy::is_test_copy(&server);
    if resolved.is_test_copy {
        args.https_port = copy::api_port(args.https_port);
    }
    match serve(&args, &resolved, &server, bootstrap, &disk, &mut signals).await? {
        End::Signal => Ok(()),
        End::Restart => Err(process::restart()),
    }
}

/// Validates the flags and reads the files that they name. `xebec check` calls this too, so that a configuration that passes the check also
/// starts.
pub(super) fn load_configuration(args: &ServerArgs, features: Features) -> Result<(Security, Option<backups::Bucket>)> {
    args.inflight.check()?;
    args.master_options().pre_shared_tokens()?;
    args.timers.fixed()?;
    Ok((Security::load(args, features)?, args.snapshots.bucket()?))
}

/// Validates the master's addresses for `xebec check`. A starting master makes the same checks once it knows its own address.
pub(super) fn check_addresses(args: &ServerArgs) -> Result<()> {
    let settings = args.expected_settings()?;
    let Some(own) = expected_address(args) else {
        return Ok(());
    };
    api_vip::check(args, own)?;
    // A master that joins learns the cluster's ranges only then.
    match args.join {
        Some(_) => Ok(()),
        None => Ok(settings::check_address(&args.master_options(), &settings, own)?),
    }
}

/// Returns the address of this machine at which the master would listen if it started now.
pub(super) fn expected_address(args: &ServerArgs) -> Option<IpAddr> {
    args.addresses().own_address().or_else(|| args.address_search().find())
}

/// Returns the warning about its addresses that the master would log if it started now.
pub(super) fn address_warning(args: &ServerArgs) -> Option<String> {
    address::warning(&args.addresses(), expected_address(args)?)
}

async fn serve(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    server: &Path,
    bootstrap: Bootstrap,
    disk: &DataDisk,
    signals: &mut StopSignals,
) -> Result<End> {
    let mut moved = pin!(address::changed(args, resolved));
    let opened = tokio::select! {
        opened = store::open(args, resolved, server, bootstrap) => opened?,
        () = signals.received() => return Ok(End::Signal),
    };
    disk.record();
    let store = opened.store.clone();
    let lifetime = Lifetime::begin(args, resolved, &opened);
    let begun = tokio::select! {
        begun = start(args, resolved, server, opened, &lifetime) => match begun {
            Ok(running) => running.ok_or(Ok(End::Restart)),
            Err(error) => Err(Err(masters::failed_start(&store, error).await)),
        },
        why = masters::ended(&store, server, &resolved.fenced) => Err(Err(why)),
        why = masters::cannot_start(&store) => Err(Err(why)),
        () = &mut moved => Err(Ok(End::Restart)),
        () = signals.received() => Err(Ok(End::Signal)),
    };
    let Running { control_plane, agent, node_shutdown, heartbeat, api_vip, flush_backup, follower, keys } = match begun
    {
        Ok(running) => running,
        Err(outcome) => {
            lifetime.stop_early_pods().await;
            lifetime.end().await;
            store.shutdown().await;
            return outcome;
        }
    };
    notify_ready();
    Service::SERVER.finish_installation(args.config.as_deref(), &[&resolved.node_health]);
    let api = SocketAddr::new(resolved.advertise_address, args.https_port);
    tracing::info!(api = %format_args!("https://{api}"), kubeconfig = %control_plane.kubeconfig().display(), "xebec server is ready");

    let outcome = tokio::select! {
        () = signals.received() => Ok(End::Signal),
        why = masters::ended(&store, server, &resolved.fenced) => Err(why),
        () = &mut moved => Ok(End::Restart),
        () = follower.restart_due() => Ok(End::Restart),
        () = keys.restart_due() => Ok(End::Restart),
        () = copy::promoted(server), if resolved.is_test_copy => Ok(End::Restart),
    };
    tracing::info!("stopping; a second signal stops at once");
    if !matches!(outcome, Ok(End::Restart)) {
        notify_stopping();
    }
    let stop = async {
        process::stop_pods_at_shutdown(&node_shutdown).await;
        lifetime.stop_early_pods().await;
        lifetime.shutdown.cancel();
        // Clients go to another master, and another one leads, while this one still lets requests end.
        let _ = tokio::join!(api_vip, heartbeat);
        store.hand_over().await;
        if let Some(agent) = agent {
            let _ = agent.await;
        }
        lifetime.end().await;
        control_plane.shutdown().await;
        if let Some(flush) = flush_backup {
            flush.await;
        }
        store.shutdown().await;
    };
    tokio::select! {
        () = stop => outcome,
        () = signals.received() => bail!("stopped at once by a second signal"),
    }
}

/// The running parts of a server other than its store: the control plane, the agent and the background tasks.
struct Running {
    control_plane: ControlPlane,
    agent: Option<JoinHandle<()>>,
    node_shutdown: node::Shutdown,
    /// The heartbeat task, which removes this master's heartbeat when it stops.
    heartbeat: JoinHandle<()>,
    /// The task that holds the masters' virtual IP, and releases it when it stops.
    api_vip: JoinHandle<()>,
    /// A future that uploads the last changes to the continuous backup, once the API accepts no more writes.
    flush_backup: Option<BoxFuture<'static, ()>>,
    follower: Follower,
    keys: Keys,
}

/// Returns `None` if the master must restart first, to load the cluster's CAs or to change its port.
async fn start(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    server: &Path,
    opened: Opened,
    lifetime: &Lifetime,
) -> Result<Option<Running>> {
    let (store, pki, tls) = (opened.store, opened.pki, opened.tls);
    notify_of_reset(args, resolved, &store, &tls, lifetime);
    let front = etcd_front(args, resolved, &store, tls, lifetime).await?;
    let (name, health) = (&resolved.node_name, &resolved.health);
    monitor_disk(&store, args, health, lifetime);
    let keys = catch_up(resolved, &store, server, &pki).await?;
    if keys.is_restart_due() {
        return Ok(None);
    }
    let record = settings::decide(&store, &args.master_options(), name, opened.settings).await?;
    if copy::is_test_copy(server) != resolved.is_test_copy {
        return Ok(None);
    }
    let caught_up = CaughtUp { store, pki, front, keys, record };
    start_serving(args, resolved, server, caught_up, lifetime).await.map(Some)
}

/// What a master has once its store has a quorum.
struct CaughtUp {
    store: Store,
    pki: Pki,
    front: Front,
    keys: Keys,
    record: settings::Record,
}

async fn start_serving(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    server: &Path,
    CaughtUp { store, pki, front, keys, record }: CaughtUp,
    lifetime: &Lifetime,
) -> Result<Running> {
    let (name, health) = (&resolved.node_name, &resolved.health);
    let features = record.settings.features();
    let security = security_for(args, resolved, features)?;
    data_dir::record_version(&args.data_dir, "server")?;
    // This file goes into the store with the cluster's keys.
    settings::save(&record.settings, server)?;
    let settings = follow_settings(&store, server, record.settings, health, lifetime);
    let living = watch_masters(args, &store, health, lifetime);
    let node_shutdown = node::Shutdown::on_master(living.clone());
    let schedule = args.snapshots.options(resolved.bucket.clone());
    let (snapshots, saving) = backups::schedule(schedule, &store, server, name, health).unzip();
    let follower = follower(&store, resolved, &settings, &living, features);
    let cluster_id = store.status().cluster_id;
    let mut config = control_plane_config(args, resolved, &security, &settings, cluster_id, features);
    config.root_keys = Some(Arc::new(keys.clone()));
    config.local_storage &= !record.disable_local_storage;
    let extension = masters::Masters {
        living: living.clone(),
        snapshots,
        pki: pki.clone(),
        keys: keys.clone(),
        fingerprints: Box::new(move || security.fingerprints()),
        store: store.clone(),
        server: server.to_owned(),
    };
    let mut extensions = extension.into_extensions(settings.clone(), args.agent.network_interface.clone());
    let history = journal::prepare(args, &store, &mut extensions);
    let issuer = pre_shared::prepare(&keys, &args.master_options(), &mut extensions).await?;
    keys.publish().await?;
    pre_shared::watch_flag(&args.master_options(), health, lifetime);
    let embedded = Arc::new(EmbeddedStore::new(store.clone()));
    let terms = masters::watch_leadership(store.clone(), lifetime.backoff.clone());
    let control_plane =
        ControlPlane::start(config, pki.clone(), embedded, terms.clone(), living.clone(), extensions).await?;
    lifetime.tasks.spawn(lifetime.backoff.clone().run(store.clone(), living.clone(), lifetime.shutdown.clone()));
    let (port, stop) = (control_plane.local_address().port(), &lifetime.shutdown);
    follower.announce().await;
    watch_keys(&store, keys.clone(), pki.clone(), health, lifetime);
    let agent =
        own_node::start(args, resolved, &settings, &control_plane, &pki, node_shutdown.clone(), lifetime, features);
    let agent = match agent {
        Ok(agent) => agent,
        Err(error) => {
            control_plane.shutdown().await;
            return Err(error);
        }
    };
    pre_shared::start(issuer, &control_plane, pki.clone(), health, lifetime);
    journal::maintain(history, health, lifetime);
    addons::start(args, resolved, &store, &control_plane, terms, lifetime);
    masters::warn_about_two(&store);
    show_metrics(&store, front, living.clone(), &control_plane, resolved, lifetime);
    // Not before the store holds the cluster's keys.
    let flush_backup = saving.map(|tasks| start_backups(tasks, lifetime));
    let api = SocketAddr::new(resolved.advertise_address, port);
    let master = api_vip::master(args, resolved.own_address);
    let cluster = api_vip::Cluster { store: store.clone(), living, client: control_plane.admin() };
    Ok(Running {
        api_vip: api_vip::start(master, health, settings, cluster, pki, stop.clone()),
        control_plane,
        agent,
        node_shutdown,
        flush_backup,
        follower,
        keys,
        heartbeat: keep_heartbeat(store, resolved, api, stop.clone()),
    })
}

fn start_backups(tasks: backups::Tasks, lifetime: &Lifetime) -> BoxFuture<'static, ()> {
    let stop = lifetime.shutdown.clone();
    lifetime.tasks.spawn(stop.run_until_cancelled_owned(tasks.run));
    tasks.flush
}

/// Creates etcd's API over the store, and serves it unless its port is 0.
async fn etcd_front(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    store: &Store,
    tls: StoreTls,
    lifetime: &Lifetime,
) -> Result<Front> {
    let mut options = Options::default();
    // They would lock out Xebec's own commands, and prevent a rollback.
    options.auth.allows_users = false;
    let front = Front::new(store.clone(), options, lifetime.shutdown.clone());
    if args.store_client_port != 0 {
        serve_store(args, resolved, front.clone(), tls, lifetime).await?;
    }
    if let Some(port) = args.metrics.etcd_port() {
        let fix = "stop the program that uses the port, or remove --etcd-expose-metrics";
        for (check, ip) in store_metrics_addresses(resolved.own_address) {
            let front = front.clone();
            let serve = move || serve_store_metrics(front.clone(), SocketAddr::new(ip, port));
            lifetime.tasks.spawn(resolved.health.check(check, fix).supervise(lifetime.shutdown.clone(), serve));
        }
    }
    Ok(front)
}

/// Returns the master's address and loopback, where k3s serves etcd's metrics, each with the name of its health check.
fn store_metrics_addresses(own: IpAddr) -> Vec<(&'static str, IpAddr)> {
    let mut addresses = vec![("etcd-metrics", own)];
    if !own.is_loopback() {
        addresses.push(("etcd-metrics-on-loopback", net_util::loopback_of(own)));
    }
    addresses
}

async fn serve_store_metrics(front: Front, address: SocketAddr) -> Result<()> {
    let listener = tokio::net::TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address} for the datastore's metrics"))?;
    front.serve_metrics(listener, None).await?;
    Ok(())
}

fn watch_masters(
    args: &ServerArgs,
    store: &Store,
    health: &Health,
    lifetime: &Lifetime,
) -> control_plane::LivingMasters {
    let living = masters::watch_heartbeats(store.clone(), health);
    let record = admin::cluster::record_masters(args.data_dir.clone(), living.clone());
    lifetime.tasks.spawn(lifetime.shutdown.clone().run_until_cancelled_owned(record));
    living
}

fn show_metrics(
    store: &Store,
    front: Front,
    living: control_plane::LivingMasters,
    control_plane: &ControlPlane,
    resolved: &ResolvedConfig,
    lifetime: &Lifetime,
) {
    let metrics = masters::metrics::Metrics {
        health: resolved.health.clone(),
        store: store.clone(),
        front,
        living,
        address: resolved.own_address,
    };
    let targets = control_plane.scrape_targets();
    let run = move || metrics.clone().run(targets.clone());
    let check = resolved.health.check("metrics", TASK_FIX);
    lifetime.tasks.spawn(check.keep_running(lifetime.shutdown.clone(), run));
}

fn notify_of_reset(args: &ServerArgs, resolved: &ResolvedConfig, store: &Store, tls: &StoreTls, lifetime: &Lifetime) {
    let api = SocketAddr::new(resolved.own_address, args.https_port);
    let (server, stop) = (args.data_dir.join("server"), lifetime.shutdown.clone());
    lifetime.tasks.spawn(masters::notify_of_reset(store, server, tls, api, &resolved.health, stop));
}

/// Starts the task that renews certificates. It must start before the store has a quorum: if a clock jump has made this member's
/// certificate expire, the other members reject the member until the certificate is renewed.
fn keep_certificates(pki: Pki, health: Health, lifetime: &Lifetime) {
    let check = health.check("certificate-renewal", TASK_FIX);
    let renew = move || pki.clone().keep_renewed(health.clone());
    lifetime.tasks.spawn(check.keep_running(lifetime.shutdown.clone(), renew));
}

fn monitor_disk(store: &Store, args: &ServerArgs, health: &Health, lifetime: &Lifetime) {
    let stop = lifetime.shutdown.clone();
    let monitor = masters::monitor_disk(store.clone(), args.data_dir.join("server"), health.clone(), stop);
    lifetime.tasks.spawn(monitor);
}

fn watch_keys(store: &Store, keys: Keys, pki: Pki, health: &Health, lifetime: &Lifetime) {
    let signer = masters::witness::keep_signing(store.clone(), pki.clone(), health.clone());
    lifetime.tasks.spawn(lifetime.shutdown.clone().run_until_cancelled_owned(signer));
    let watch_keys = move || keys.clone().keep_watching();
    let check = health.check("master-keys", TASK_FIX);
    lifetime.tasks.spawn(check.keep_running(lifetime.shutdown.clone(), watch_keys));
}

fn follow_settings(
    store: &Store,
    server: &Path,
    settings: ClusterSettings,
    health: &Health,
    lifetime: &Lifetime,
) -> settings::Current {
    let (sender, current) = watch::channel(settings);
    let (store, server) = (store.clone(), server.to_owned());
    let copy = health.check("restored-copy", "");
    let follow = move || settings::follow(store.clone(), server.clone(), sender.clone(), copy.clone());
    let check = health.check("master-settings", TASK_FIX);
    lifetime.tasks.spawn(check.keep_running(lifetime.shutdown.clone(), follow));
    current
}

fn keep_heartbeat(store: Store, resolved: &ResolvedConfig, api: SocketAddr, stop: CancellationToken) -> JoinHandle<()> {
    let (name, check) = (resolved.node_name.clone(), resolved.health.check("master-lease", TASK_FIX));
    let reads = api_server::quorum_check(&resolved.health);
    tokio::spawn(check.supervise(stop.clone(), move || {
        masters::keep_heartbeat(store.clone(), name.clone(), api, reads.clone(), stop.clone()).map(anyhow::Ok)
    }))
}

/// Waits until the store has a quorum, and reloads the cluster's CA and keys if they were rotated while this master was down. Returns the
/// masters' software versions, and the keys.
async fn catch_up(resolved: &ResolvedConfig, store: &Store, server: &Path, pki: &Pki) -> Result<Keys> {
    let (name, health) = (&resolved.node_name, &resolved.health);
    masters::quorum::wait(store, health).await;
    masters::complete_restore(server)?;
    masters::clear_obsolete_alarms(store).await;
    masters::check_versions(store, name).await?;
    Keys::open(store.clone(), server.to_owned(), pki.clone(), health).await
}

/// Serves etcd's API to clients on other machines that have a certificate of the store's CA.
async fn serve_store(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    front: Front,
    tls: StoreTls,
    lifetime: &Lifetime,
) -> Result<()> {
    let address = SocketAddr::new(resolved.own_address, args.store_client_port);
    let listener = tokio::net::TcpListener::bind(address).await;
    let listener = listener.with_context(|| {
        format!(
            "cannot listen on {address} for clients of the store: choose another --store-client-port, or 0 to disable it"
        )
    })?;
    let mut first = Some(listener);
    let serve = move || {
        let (first, front, tls) = (first.take(), front.clone(), tls.server.clone());
        async move {
            let listener = match first {
                Some(listener) => listener,
                None => tokio::net::TcpListener::bind(address).await?,
            };
            anyhow::Ok(front.serve(listener, Some(tls)).await?)
        }
    };
    let check = resolved.health.check("etcd-listener", TASK_FIX);
    lifetime.tasks.spawn(check.supervise(lifetime.shutdown.clone(), serve));
    Ok(())
}
