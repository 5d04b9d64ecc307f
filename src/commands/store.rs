//! `xebec store`: the datastore alone, behind etcd's v3 gRPC API and under etcd's own flags.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/embed`.

mod cluster;
mod listen;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use etcd_api::{Front, Options, ServeError, TlsFiles};
use flag_sources::etcd::FlagNotices;
use machine::process::{StopSignals, notify_ready, notify_stopping};
use raft_store::Tcp;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::cli::StoreArgs;
use crate::cli::state::duration;
use crate::{logging, pem_file};
use listen::Listener;

/// The upper limit of `--max-request-bytes`. A larger write would not fit into one message between members, so a leader could log an entry
/// that no follower accepts.
const LARGEST_MAX_REQUEST_BYTES: usize = raft_store::limits::PEER_FRAME_BYTES / 2;

pub async fn run(args: StoreArgs) -> Result<()> {
    logging::init(&args.log)?;
    log_notices(&args.notices);
    let listeners = listeners(&args)?;
    let tls = tls(&args)?;
    let mut signals = StopSignals::install()?;
    let auto_compaction = args.state.auto_compaction()?;
    let corrupt_check = args.state.corrupt_check()?;
    let (mut config, options) = configure(&args)?;
    let dual_stack =
        listen::dual_stack(&[&args.listen_client_urls[..], &args.listen_metrics_urls[..]].concat(), &config);
    config.peer_network = Some(Arc::new(Tcp::new(config.peer_tls.clone()).with_dual_stack(dual_stack.clone())));
    check_peer_files(&config)?;
    prepare_data_dir(&args, &config).await?;
    let mut store_options = raft_store::Options::default();
    store_options.fixed_timers = config.election_timeout != raft_store::limits::ELECTION_TIMEOUT;
    // It may wait long, for disk space or for a repair.
    let store = tokio::select! {
        store = raft_store::Store::open_with(config, store_options) => store?,
        () = signals.received() => return Ok(()),
    };
    if args.state.checks_at_start()
        && let Err(error) = store.check_against_others().await
    {
        store.shutdown().await;
        return Err(error).context("the initial corruption check failed");
    }
    if let Some(interval) = corrupt_check {
        tokio::spawn(store.clone().watch_for_corruption(interval));
    }
    if let Some(policy) = auto_compaction {
        tokio::spawn(store.clone().auto_compact(policy));
    }
    let shutdown = CancellationToken::new();
    let front = Front::new(store.clone(), options, shutdown.clone());
    let mut servers = match serve(&front, listeners, &dual_stack, tls).await {
        Ok(servers) => servers,
        Err(error) => {
            // Its threads must not outlive the process.
            store.shutdown().await;
            return Err(error);
        }
    };
    let ready = async {
        // As etcd: a member is ready once it has found its cluster, and the cluster a leader.
        if store.ready().await.is_ok() {
            notify_ready();
        }
        std::future::pending::<()>().await
    };
    let why = tokio::select! {
        () = signals.received() => None,
        () = ready => None,
        // As etcd: a removed member has not failed, so its service is not restarted.
        why = store.ended() => (!store.is_removed()).then_some(why),
        Some(ended) = servers.join_next() => {
            ended?.context("failed to serve clients")?;
            None
        }
    };
    notify_stopping();
    let stop = async {
        shutdown.cancel();
        while servers.join_next().await.is_some() {}
        store.shutdown().await;
    };
    tokio::select! {
        () = stop => why.map_or(Ok(()), |why| Err(anyhow!(why))),
        () = signals.received() => bail!("stopped at once by a second signal"),
    }
}

async fn prepare_data_dir(args: &StoreArgs, config: &raft_store::Config) -> Result<()> {
    if args.state.force_new_cluster {
        let path = config.data_dir.clone();
        let force = if args.state.accept_data_loss {
            raft_store::force_new_cluster_accepting_loss
        } else {
            raft_store::force_new_cluster
        };
        tokio::task::spawn_blocking(move || force(&path)).await??;
    } else if args.state.accept_data_loss {
        tracing::warn!("--accept-data-loss has no effect without --force-new-cluster");
    }
    anyhow::ensure!(
        !config.data_dir.join("member/snap/db").exists(),
        "{} is a data directory of etcd: run `etcdctl snapshot save`, and `xebec snapshot restore` into another directory",
        config.data_dir.display()
    );
    Ok(())
}

/// Logs the warnings about the etcd flags that `xebec store` was given, and lists those that have no effect.
fn log_notices(notices: &FlagNotices) {
    for warning in &notices.warnings {
        tracing::warn!("{warning}");
    }
    if !notices.ignored.is_empty() {
        let flags = notices.ignored.join(", ");
        tracing::info!(flags, "these etcd flags have no effect");
    }
}

/// Rejects numeric flags with which the store would not work.
fn check_numbers(args: &StoreArgs) -> Result<()> {
    ensure!(args.max_txn_ops > 0, "--max-txn-ops must be above 0");
    ensure!(args.max_concurrent_streams > 0, "--max-concurrent-streams must be above 0");
    ensure!(
        (1..=LARGEST_MAX_REQUEST_BYTES).contains(&args.max_request_bytes),
        "--max-request-bytes[{}] must be above 0 and at most {LARGEST_MAX_REQUEST_BYTES}: \
         larger writes would not fit into a message between members",
        args.max_request_bytes
    );
    Ok(())
}

/// Builds the configuration of the member and the options of its API from the flags.
fn configure(args: &StoreArgs) -> Result<(raft_store::Config, Options)> {
    check_numbers(args)?;
    let data_dir = args.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", args.name).into());
    let mut config = raft_store::Config::new(data_dir);
    config.name = args.name.clone();
    config.client_urls = args.advertise_client_urls.clone();
    cluster::configure(&args.peers, &mut config)?;
    config.quota_backend_bytes = args.state.quota.bytes();
    config.max_request_bytes = args.max_request_bytes;
    config.max_txn_ops = args.max_txn_ops;
    let options = Options {
        max_request_bytes: args.max_request_bytes,
        max_concurrent_streams: args.max_concurrent_streams,
        election_timeout: config.election_timeout,
        watch_progress_notify_interval: duration(
            "watch-progress-notify-interval",
            &args.watch_progress_notify_interval,
        )?,
        auth: args.auth.options(args.client_cert_auth)?,
        ..Options::default()
    };
    Ok((config, options))
}

/// Returns the listeners of `xebec store`: those for clients, followed by those that serve only metrics and health. Each is paired with
/// `true` if it serves only metrics and health.
fn listeners(args: &StoreArgs) -> Result<Vec<(Listener, bool)>> {
    let of = |flag: &'static str, urls: &[String], metrics_only| {
        let parse = |url: &String| {
            let listener = Listener::parse(url).with_context(|| format!("--{flag}"))?;
            Ok((listener, metrics_only))
        };
        urls.iter().map(parse).collect::<Result<Vec<_>>>()
    };
    let mut all = of("listen-client-urls", &args.listen_client_urls, false)?;
    all.extend(of("listen-metrics-urls", &args.listen_metrics_urls, true)?);
    Ok(all)
}

async fn serve(
    front: &Front,
    listeners: Vec<(Listener, bool)>,
    dual_stack: &[SocketAddr],
    tls: Option<Arc<rustls::ServerConfig>>,
) -> Result<JoinSet<Result<(), ServeError>>> {
    let mut servers = JoinSet::new();
    for (listener, metrics_only) in listeners {
        let tls = if listener.tls {
            Some(tls.clone().context("an https URL needs --cert-file and --key-file")?)
        } else {
            None
        };
        let (address, front) = (listener.address, front.clone());
        let bound = if dual_stack.contains(&address) {
            net_util::listen::dual_stack(address).await
        } else {
            tokio::net::TcpListener::bind(address).await
        };
        let bound = bound.with_context(|| format!("cannot listen on {address}"))?;
        tracing::info!(%address, tls = listener.tls, metrics_only, "serving etcd's v3 API");
        servers.spawn(async move {
            if metrics_only { front.serve_metrics(bound, tls).await } else { front.serve(bound, tls).await }
        });
    }
    Ok(servers)
}

fn tls(args: &StoreArgs) -> Result<Option<Arc<rustls::ServerConfig>>> {
    let (Some(cert_file), Some(key_file)) = (args.cert_file.clone(), args.key_file.clone()) else {
        if args.cert_file.is_some() || args.key_file.is_some() {
            bail!("--cert-file and --key-file must be set together");
        }
        return Ok(None);
    };
    pem_file::identity(("cert-file", &cert_file), ("key-file", &key_file))?;
    if let Some(file) = &args.trusted_ca_file {
        pem_file::authorities(("trusted-ca-file", file))?;
    }
    let files = TlsFiles {
        cert_file,
        key_file,
        trusted_ca_file: args.trusted_ca_file.clone(),
        // As in etcd: who names a CA wants certificates by it.
        client_cert_auth: args.client_cert_auth || args.trusted_ca_file.is_some(),
    };
    Ok(Some(files.server_config()?))
}

fn check_peer_files(config: &raft_store::Config) -> Result<()> {
    let (urls, tls) = (&config.listen_peer_urls, &config.peer_tls);
    if !urls.iter().any(|url| url.starts_with("https://")) {
        return Ok(());
    }
    if let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) {
        pem_file::identity(("peer-cert-file", cert), ("peer-key-file", key))?;
    }
    if let Some(file) = &tls.trusted_ca_file {
        pem_file::authorities(("peer-trusted-ca-file", file))?;
    }
    Ok(())
}
