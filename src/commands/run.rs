//! `xebec run`: starts a test cluster, runs a command, and removes the cluster.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::token;
use anyhow::{Context, Result, anyhow, ensure};
use api_server::{InflightLimits, SecurityOptions};
use cluster_settings::{ClusterSettings, Values};
use features::{Features, KubernetesVersion};
use file_util::atomic_file;
use machine::health_socket;
use masters::join_token::Role;
use test_cluster::command::{self, Signals};
use test_cluster::{Cluster, Options, RealNode, State, real_node};

use crate::cli::run::{RunArgs, TestNodeArgs};
use crate::cli::{LogArgs, LogFormat};
use crate::{allocator, logging};

/// The number of nodes that fit into the default range of pod addresses.
const NODES_IN_DEFAULT_RANGE: u16 = 256;
const LARGE_POD_RANGE: &str = "10.64.0.0/11";
/// The shortest `--node-monitor-grace-period` within which simulated nodes send their heartbeats.
const SHORTEST_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The shortest `--node-monitor-grace-period` within which the real node sends its heartbeats.
const SHORTEST_REAL_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// An error that makes the process exit with this status and without a message.
#[derive(Debug, thiserror::Error)]
#[error("exit status {0}")]
pub struct ExitStatus(pub u8);

pub async fn run(args: RunArgs) -> Result<()> {
    logging::init(&args.log)?;
    ensure!(!args.node || machine::is_root(), "--node needs root: use sudo, or --simulated-nodes=1");
    check_grace_period(&args)?;
    allocator::trim_periodically();
    let mut signals = Signals::install()?;
    let file = args.save.as_deref().map(State::create_file).transpose().context("--save")?;
    let (mut cluster, mut node) = (None, None);
    let mut awaited = "the API server has not started".to_owned();
    let started = tokio::select! {
        started = start(&args, &mut cluster, &mut node, &mut awaited) => started,
        received = signals.next() => Err(ExitStatus(command::status_of_signal(received.signal as i32)).into()),
        () = tokio::time::sleep(args.start_timeout) => Err(anyhow!("--start-timeout has passed, and {awaited}; --log-level=info shows more")),
    };
    let status = match started {
        Ok((kubeconfig, data_dir)) => command::run(&args.command, &kubeconfig, data_dir.as_deref(), &mut signals).await,
        Err(error) => Err(error),
    };
    if let Some(node) = node {
        node.remove().await;
    }
    if let Some(cluster) = cluster {
        let state = cluster.stop().await;
        if let (Some(file), Ok(0)) = (file, &status) {
            atomic_file::set_sync(true);
            state.write(file).context("--save")?;
        }
    }
    match status? {
        0 => Ok(()),
        status => Err(ExitStatus(status).into()),
    }
}

fn check_grace_period(args: &RunArgs) -> Result<()> {
    let period = args.node_loss.node_monitor_grace_period;
    ensure!(
        period >= SHORTEST_GRACE_PERIOD,
        "--node-monitor-grace-period must be at least {SHORTEST_GRACE_PERIOD:?}, or healthy nodes would count as lost"
    );
    if args.node && period < SHORTEST_REAL_GRACE_PERIOD {
        eprintln!(
            "warning: the real node can count as lost with a --node-monitor-grace-period below {SHORTEST_REAL_GRACE_PERIOD:?}"
        );
    }
    Ok(())
}

/// Starts the test cluster, and returns the path of its kubeconfig and the data directory of its real node. The caller must remove
/// `cluster` and `node`, even if the start fails partway.
async fn start(
    args: &RunArgs,
    cluster: &mut Option<Cluster>,
    node: &mut Option<RealNode>,
    awaited: &mut String,
) -> Result<(PathBuf, Option<PathBuf>)> {
    let mut state = first_state(args)?;
    let saved = state.settings_mut().kubernetes_version;
    args.kubernetes.apply(state.settings_mut())?;
    let features = state.settings_mut().features();
    ensure!(
        args.from.is_none() || features.version() >= saved,
        "--kubernetes-version: the objects of --from are of Kubernetes {saved}, and a lower version may lack some of them"
    );

    let mut options = options(args, &state, features)?;
    if args.node {
        let (created, listener) = create_node(args, options.listeners[0].local_addr()?.port()).await?;
        *node = Some(created);
        options.listeners.push(listener);
        options.advertise_address = real_node::ADDRESS.into();
    }
    let cluster = cluster.insert(Cluster::start(options, state).await?);
    let Some(node) = node else {
        let names = cluster.simulate_nodes(args.simulated_nodes, args.node_loss.node_monitor_grace_period).await?;
        cluster.finish_start(&names, awaited).await?;
        return Ok((cluster.kubeconfig(), None));
    };
    let access = ClusterAccess { kubeconfig: Some(cluster.kubeconfig()), is_pinned: true, ..ClusterAccess::default() };
    let token = token::create(&access, access.client().await?, Role::Agent, "1h", "xebec run").await?.to_string();
    *awaited = "the node has not imported its images".into();
    let data_dir = node.join(&token).await?;
    let names = [real_node::NAME.to_owned()];
    tokio::select! {
        error = node.ended() => Err(error),
        ready = cluster.finish_start(&names, awaited) => ready.map(|()| (cluster.kubeconfig(), Some(data_dir))),
    }
}

fn first_state(args: &RunArgs) -> Result<State> {
    let Some(file) = &args.from else {
        let range = (args.simulated_nodes > NODES_IN_DEFAULT_RANGE)
            .then(|| ("cluster-cidr".to_owned(), LARGE_POD_RANGE.to_owned()));
        let mut settings = ClusterSettings::new(&Values::from_iter(range), false)?;
        settings.kubernetes_version = KubernetesVersion::NEWEST;
        return Ok(State::new(settings));
    };
    let token = args.token.as_deref().map(str::trim).filter(|token| !token.is_empty());
    let (state, notes) = State::load(file, token, args.node).with_context(|| format!("--from {}", file.display()))?;
    for note in notes {
        eprintln!("note: {note}");
    }
    Ok(state)
}

fn options(args: &RunArgs, state: &State, features: Features) -> Result<Options> {
    Ok(Options {
        listeners: vec![TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot listen on 127.0.0.1")?],
        advertise_address: Ipv4Addr::LOCALHOST.into(),
        is_api_only: false,
        is_isolated: args.from.is_some(),
        local_storage: args.node || state.has_local_storage(),
        controllers: args.controllers.clone(),
        security: SecurityOptions { admission: args.admission.load(features)?, ..SecurityOptions::default() },
        audit: None,
        inflight: InflightLimits::default(),
        default_tolerations: args.node_loss.default_tolerations(),
        node_lifecycle: args.node_loss.node_lifecycle(),
        serving_certificate: None,
        client_ca: None,
    })
}

async fn create_node(args: &RunArgs, api_port: u16) -> Result<(RealNode, TcpListener)> {
    let slirp = node::find_program(real_node::SLIRP).filter(|_| !args.offline);
    if slirp.is_none() && !args.offline {
        eprintln!(
            "note: the node cannot pull images or reach other machines: install {}, or confirm this with --offline",
            real_node::SLIRP
        );
    }
    let mut flags = vec![OsString::from(format!("--log-level={}", args.log.log_level))];
    flags.extend((args.log.log_format == LogFormat::Json).then(|| "--log-format=json".into()));
    flags.extend_from_slice(&args.agent_arg);
    RealNode::create(api_port, &args.image_archive, &flags, slirp).await
}

/// Runs one of the two helper processes of a test cluster's node that runs real containers: either the node's supervisor or its init
/// process.
pub fn test_node(args: &TestNodeArgs) -> Result<()> {
    logging::init(&LogArgs { log_level: "error".into(), log_format: LogFormat::Text, notices: Vec::new() })?;
    match &args.init {
        Some(directory) => real_node::init(directory, &args.agent_flags, node_problems),
        None => real_node::supervise(&args.image_archive, &args.agent_flags),
    }
}

async fn node_problems(data_dir: &Path) -> Vec<health::Problem> {
    health_socket::ask(data_dir).await.and_then(|report| report.node).unwrap_or_default()
}
