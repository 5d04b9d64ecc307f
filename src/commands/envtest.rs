//! Implements `xebec envtest`, which prints the path of an envtest assets folder, and the stand-ins for `etcd` and `kube-apiserver` in that
//! folder.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_settings::{ClusterSettings, Values};
use features::Switch;
use machine::process::{self, StopSignals};
use pki::KeyPairFiles;
use test_cluster::envtest::etcd::{self, DataDir};
use test_cluster::envtest::{assets, parent_ended};
use test_cluster::{Cluster, Options, State};

use crate::cli::envtest::{ApiServerArgs, EnvtestArgs, EtcdArgs};
use crate::{allocator, logging};

pub fn print_folder(args: &EnvtestArgs) -> Result<()> {
    let variant = assets::Variant { collects_garbage: args.garbage_collection, version: args.kubernetes_version };
    println!("{}", assets::create(args.dir.as_deref(), variant)?.display());
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
pub async fn run_etcd(args: EtcdArgs) -> Result<()> {
    let mut signals = StopSignals::install()?;
    tokio::select! {
        () = parent_ended(Some(&args.data_dir)) => Ok(()),
        () = signals.received() => Ok(()),
        failed = etcd::serve(&args.listen_client_urls, &args.data_dir) => failed,
    }
}

pub async fn run_api_server(args: ApiServerArgs) -> Result<()> {
    let parent_ended = parent_ended(args.cert_dir.as_deref());
    let mut signals = StopSignals::install()?;
    let mut end = std::pin::pin!(async {
        tokio::select! { () = parent_ended => {}, () = signals.received() => {} }
    });
    logging::init(&args.log)?;
    process::raise_file_limit();
    allocator::trim_periodically();
    let settings = settings(&args)?;

    let options = options(&args, &settings)?;
    let data_dir = DataDir::of(&args.etcd_servers).await.context("--etcd-servers")?;
    let state = match &data_dir {
        Some(data_dir) => data_dir.load(settings)?,
        None => {
            tracing::warn!(
                "--etcd-servers has no effect unless it names the etcd of `xebec envtest`: objects end with this process"
            );
            State::new(settings)
        }
    };
    let start = async {
        let mut cluster = Cluster::start(options, state).await?;
        cluster.finish_start(&[], &mut String::new()).await.map(|()| cluster)
    };
    let cluster = tokio::select! {
        cluster = start => cluster?,
        () = &mut end => return Ok(()),
    };
    tracing::info!("the API server is ready");
    end.await;
    let state = cluster.stop().await;
    data_dir.map_or(Ok(()), |data_dir| data_dir.save(&state))
}

/// Builds the cluster settings from the API server's flags. Only their syntax is checked, because there is no pod network that the Service
/// range could overlap.
fn settings(args: &ApiServerArgs) -> Result<ClusterSettings> {
    let mut values = Values::from(ClusterSettings::new(&Values::new(), false)?);
    values.insert("service-cidr".into(), args.service_cluster_ip_range.clone());
    ClusterSettings::try_from(values.clone()).context("--service-cluster-ip-range")?;
    values.insert("service-node-port-range".into(), args.service_node_port_range.clone());
    let version = args.emulated_version;
    let items = args.feature_gates.iter().flat_map(|list| Switch::list(list));
    // Suites name gates that only some of their tests need (ADR 0115).
    let obeyed = items.filter_map(|item| {
        let item = item.and_then(|item| item.check(version).map(|()| item));
        item.inspect_err(|why| tracing::warn!("--feature-gates has no effect: {why}")).ok()
    });
    Ok(ClusterSettings { kubernetes_version: version, feature_gates: obeyed.collect(), ..values.try_into()? })
}

fn options(args: &ApiServerArgs, settings: &ClusterSettings) -> Result<Options> {
    ensure!(
        args.allow_privileged != Some(false),
        "--allow-privileged=false is not supported: use Pod Security admission"
    );
    args.inflight.check()?;
    let address = SocketAddr::new(args.bind_address, args.secure_port);
    let listener = TcpListener::bind(address).with_context(|| format!("--secure-port: cannot listen on {address}"))?;
    let search = machine::Search { is_ipv6: settings.prefers_ipv6(), interface: None, folder: None };
    let cert_dir = args.cert_dir.as_deref().unwrap_or(Path::new(""));
    Ok(Options {
        listeners: vec![listener],
        advertise_address: args.advertise_address.or_else(|| search.find()).unwrap_or(args.bind_address),
        is_api_only: true,
        is_isolated: false,
        local_storage: false,
        controllers: args.controllers.clone(),
        security: args.security.for_envtest(settings.features())?,
        audit: args.audit.config(cert_dir)?,
        inflight: args.inflight.limits(),
        default_tolerations: args.node_loss.default_tolerations(),
        node_lifecycle: args.node_loss.node_lifecycle(),
        serving_certificate: Some(KeyPairFiles {
            certificate: args.tls_cert_file.clone().unwrap_or_else(|| cert_dir.join("apiserver.crt")),
            key: args.tls_private_key_file.clone().unwrap_or_else(|| cert_dir.join("apiserver.key")),
        }),
        client_ca: args.client_ca_file.clone(),
    })
}
