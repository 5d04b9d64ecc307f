//! The node agent of a master. It is a client of the API like any other, and its failure never ends the master.

use std::net::SocketAddr;

use anyhow::{Result, anyhow};
use cluster_settings::ClusterSettings;
use control_plane::ControlPlane;
use features::Features;
use machine::data_disk::{VOLUMES, check_links};
use masters::settings::Current;
use node::{AgentConfig, Identity, Pem};
use pki::Pki;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Lifetime, Opened, ResolvedConfig, address};
use crate::cli::ServerArgs;

/// A master's own node agent that was started before the master's store had a quorum.
pub(super) struct EarlyAgent {
    pub shutdown: node::Shutdown,
    /// The cluster settings that the master's node agent uses. They start as the copy stored on disk, and are replaced with the cluster's
    /// current settings once those can be read.
    settings: watch::Sender<ClusterSettings>,
    features: watch::Sender<Features>,
}

/// Starts this master's node agent before the store has a quorum. It does so only if `--offline-start` is set and the agent has stored its
/// pods in an earlier run, and returns `None` otherwise.
pub(super) fn start_before_quorum(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    opened: &Opened,
    lifetime: &Lifetime,
) -> Option<EarlyAgent> {
    let has_pods = node::has_stored_pods(&args.data_dir.join("agent"));
    if args.disable_agent || !args.agent.offline_start || !has_pods {
        return None;
    }
    let (settings, current) = watch::channel(opened.settings.clone());
    let (features, running) = watch::channel(opened.settings.features());
    let server = address::local(args, resolved.own_address);
    let config = config(args, resolved, &current, running, server, &opened.pki)
        .inspect_err(|error| tracing::warn!("the node waits for a quorum: {error:#}"))
        .ok()?;
    let shutdown = config.shutdown.clone();
    let agent = spawn(args, resolved, config, &lifetime.shutdown);
    lifetime.tasks.spawn(agent);
    Some(EarlyAgent { shutdown, settings, features })
}

/// Starts the master's node agent. Returns `None` with `--disable-agent`, or if the agent is already running.
pub(super) fn start(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    settings: &Current,
    control_plane: &ControlPlane,
    pki: &Pki,
    shutdown: node::Shutdown,
    lifetime: &Lifetime,
    features: Features,
) -> Result<Option<JoinHandle<()>>> {
    if args.disable_agent {
        return Ok(None);
    }
    control_plane.join_pod_network();
    let stop = lifetime.shutdown.clone();
    if let Some(early) = &lifetime.early_agent {
        // The agent reads them when the settings make it restart.
        early.features.send_replace(features);
        let forward = forward(settings.clone(), early.settings.clone());
        lifetime.tasks.spawn(stop.run_until_cancelled_owned(forward));
        return Ok(None);
    }
    let server = control_plane.local_address();
    let mut config = config(args, resolved, settings, watch::channel(features).1, server, pki)?;
    config.shutdown = shutdown;
    Ok(Some(spawn(args, resolved, config, &stop)))
}

/// Forwards changes of the cluster's settings to the agent.
async fn forward(mut from: Current, to: watch::Sender<ClusterSettings>) {
    from.mark_changed();
    while from.changed().await.is_ok() {
        to.send_replace(from.borrow_and_update().clone());
    }
}

/// Runs the agent until `stop` is cancelled, and restarts it whenever it fails.
fn spawn(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    config: AgentConfig,
    stop: &CancellationToken,
) -> JoinHandle<()> {
    let check = resolved.health.check(
        "node-agent",
        "fix the cause (`xebec check` may show it); the agent restarts automatically, and the API is not affected",
    );
    let (volumes, stop) = (args.data_dir.join(VOLUMES), stop.clone());
    let supervised = check.supervise(stop.clone(), move || {
        let linked = check_links(&volumes);
        let agent = node::run(config.clone(), None, stop.clone());
        async move {
            machine::pending_reboot::check()?;
            linked.map_err(|missing| anyhow!("{missing}: {}", missing.fix()))?;
            agent.await.map_err(|error| anyhow!(health::describe(&error)))
        }
    });
    tokio::spawn(supervised)
}

fn config(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    settings: &Current,
    features: watch::Receiver<Features>,
    server: SocketAddr,
    pki: &Pki,
) -> Result<AgentConfig> {
    let addresses = [vec![resolved.node_ip], args.agent.further_ips(args.node_ip.as_ref())].concat();
    let node = pki.node_identity(&resolved.node_name, &addresses)?;
    // Files, so that renewed certificates are used without a restart.
    let identity = |files: &pki::KeyPairFiles| Identity {
        cert: Pem::Path(files.certificate.clone()),
        key: Pem::Path(files.key.clone()),
    };
    let mut config = AgentConfig::new(
        format!("https://{server}"),
        Pem::Path(node.ca.clone()),
        identity(&node.client),
        identity(&node.serving),
        resolved.node_name.clone(),
        resolved.node_ip,
        args.data_dir.join("agent"),
    );
    args.agent.configure(&mut config);
    if let Some(addresses) = &args.node_ip {
        config.node_ips.clone_from(&addresses.0);
    }
    config.settings = Some(settings.clone());
    config.master_features = Some(features);
    config.health = resolved.node_health.clone();
    Ok(config)
}
