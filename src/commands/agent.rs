//! `xebec agent`: a worker that joins a cluster by a token and runs its pods.
//!
//! Upstream: `cmd/kubelet/app`.

use std::fs::File;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use health::Health;
use machine::data_disk::DataDisk;
use machine::health_socket;
use machine::process::{self, StopSignals, notify_ready, notify_stopping};
use machine::service::Service;
use masters::data_dir;
use masters::join_token::Token;
use node::{AgentConfig, EnrollConfig, Enrolled, TokenSource};
use tokio_util::sync::CancellationToken;

use crate::cli::AgentArgs;
use crate::logging;

pub async fn run(args: AgentArgs) -> Result<()> {
    logging::init(&args.log)?;
    if !machine::is_root() {
        bail!("running containers needs root: run as root");
    }
    machine::k3s_guard::write_at_start(Service::AGENT, args.config.as_deref());
    machine::pending_reboot::check()?;
    let node_name = args.node_name.clone().map_or_else(machine::node_name, Ok)?;
    let token = token(&args)?;
    let mut signals = StopSignals::install()?;
    let (shutdown, health) = (CancellationToken::new(), Health::default());
    node::serve_healthz(args.agent.kubelet.healthz_port, health.clone(), shutdown.clone()).await?;
    let digest = Service::AGENT.settings_digest(args.config.as_deref());
    let _socket = health_socket::serve(&args.data_dir, &node_name, digest, None, Some(health.clone()));
    let _listeners = crate::listeners::report(&health);
    let (_used, enrolled) = tokio::select! {
        enrolled = enroll(&args, node_name.clone(), token, &health) => enrolled?,
        () = signals.received() => return Ok(()),
    };
    let (config, address) = (agent_config(&args, &enrolled, &health), enrolled.node_ip());
    let node_shutdown = config.shutdown.clone();
    let mut agent = tokio::spawn(node::run(config, Some(enrolled), shutdown.clone()));
    notify_ready();
    Service::AGENT.finish_installation(args.config.as_deref(), &[&health]);
    let new_address: Option<IpAddr> = tokio::select! {
        () = signals.received() => None,
        new = machine::address_changed(address, args.address_search(), &health), if args.node_ip.is_none() => Some(new),
        ended = &mut agent => {
            ended.context("the node agent failed")??;
            bail!("the node agent exited unexpectedly")
        }
    };
    if new_address.is_none() {
        tracing::info!("stopping; a second signal stops at once");
        notify_stopping();
    }
    let stop = async {
        process::stop_pods_at_shutdown(&node_shutdown).await;
        shutdown.cancel();
        agent.await
    };
    tokio::select! {
        _ = stop => new_address.map_or(Ok(()), |_| Err(process::restart())),
        () = signals.received() => match new_address {
            Some(_) => Ok(()),
            None => bail!("stopped at once by a second signal"),
        },
    }
}

pub(super) fn token(args: &AgentArgs) -> Result<Option<TokenSource>> {
    let token = Token::from_flag(args.token.as_deref()).context("--token")?;
    Ok(token.map(|token| match token {
        Token::Generated(token) => TokenSource::Given(token.into()),
        Token::PreShared(token) => TokenSource::Exchange(Arc::new(token)),
    }))
}

/// Enrolls the agent in the cluster. It first waits for the data directory, for an IP address and, at the first start, for a master. The
/// returned file marks the data directory as in use for as long as it is open.
async fn enroll(
    args: &AgentArgs,
    node_name: String,
    token: Option<TokenSource>,
    health: &Health,
) -> Result<(File, Enrolled)> {
    let disk = DataDisk::new(Service::AGENT, args.config.as_deref(), &args.data_dir);
    disk.wait(health).await;
    let used = data_dir::open(&args.data_dir, "agent")?;
    let node_ip = match &args.node_ip {
        Some(addresses) => addresses.primary(),
        None => machine::wait_for_address(&args.address_search(), health).await,
    };
    // A leftover token must not make a new Node of a machine whose host name has changed by accident.
    let joined_as = node::enrolled_name(&args.data_dir.join("agent"));
    let token = token.filter(|_| args.node_name.is_some() || joined_as.is_none_or(|name| name == node_name));
    let config = EnrollConfig {
        server: args.server.trim_end_matches('/').to_owned(),
        token,
        node_name,
        node_ip,
        further_ips: args.agent.further_ips(args.node_ip.as_ref()),
        agent_dir: args.data_dir.join("agent"),
        health: health.clone(),
    };
    let enrolled = node::enroll(config).await?;
    disk.record();
    data_dir::record_version(&args.data_dir, "agent")?;
    Ok((used, enrolled))
}

fn agent_config(args: &AgentArgs, enrolled: &Enrolled, health: &Health) -> AgentConfig {
    let mut config = AgentConfig::new(
        args.server.clone(),
        enrolled.ca(),
        enrolled.client_identity(),
        enrolled.serving_identity(),
        enrolled.node_name(),
        enrolled.node_ip(),
        args.data_dir.join("agent"),
    );
    config.servers = enrolled.servers();
    if let Some(addresses) = &args.node_ip {
        config.node_ips.clone_from(&addresses.0);
    }
    args.agent.configure(&mut config);
    config.health = health.clone();
    config
}
