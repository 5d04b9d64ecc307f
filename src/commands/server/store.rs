//! Opens the master's member of the store, after a join if the flags or a rejoin ask for one.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_settings::ClusterSettings;
use masters::{Begun, settings};
use pki::{Pki, StoreTls};
use raft_store::{Bootstrap, Store};
use tokio::sync::watch;

use super::config::control_plane_config;
use super::{ResolvedConfig, address};
use crate::cli::ServerArgs;

/// The master's running store member, together with the certificates and cluster settings that it was opened with.
pub(super) struct Opened {
    pub store: Store,
    pub pki: Pki,
    pub tls: StoreTls,
    pub settings: ClusterSettings,
}

fn member<'a>(args: &ServerArgs, resolved: &'a ResolvedConfig) -> Result<masters::Member<'a>> {
    Ok(masters::Member {
        name: &resolved.node_name,
        advertise_address: resolved.own_address,
        peer_port: args.store_peer_port,
        client_port: args.store_client_port,
        quota_bytes: args.quota.bytes(),
        timers: args.timers.fixed()?,
        fenced: &resolved.fenced,
        health: &resolved.health,
    })
}

/// Prepares the master's directory, and returns the data directory's `lock`. If a restored store has no purpose yet, the master waits for one
/// without the lock, and restarts.
pub(super) async fn begin(args: &ServerArgs, resolved: &ResolvedConfig, lock: File) -> Result<(Bootstrap, File)> {
    // The API listens only once this master has a vote. If a second master failed then, the first would lose its quorum.
    let may_join = || {
        let api = address::listen(args, resolved.own_address);
        std::net::TcpListener::bind(api).map(drop).with_context(|| format!("--https-port: cannot listen on {api}"))
    };
    match masters::begin(&args.master_options(), &member(args, resolved)?, machine::has_address, may_join).await? {
        Begun::Open(bootstrap) => Ok((bootstrap, lock)),
        Begun::Waiting(reason) => {
            masters::await_purpose(&reason, &resolved.health, lock).await;
            Err(machine::process::restart())
        }
    }
}

pub(super) async fn open(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    server: &Path,
    bootstrap: Bootstrap,
) -> Result<Opened> {
    let settings = args.expected_settings()?;
    settings::check_address(&args.master_options(), &settings, resolved.own_address)?;
    let expected = watch::channel(settings.clone()).1;
    let config = control_plane_config(args, resolved, &resolved.security, &expected, 0, settings.features());
    let pki = control_plane::certificates(&config)?;
    let tls = pki.store_tls()?;
    let store = masters::open(server, &member(args, resolved)?, &tls, bootstrap).await?;
    Ok(Opened { store, pki, tls, settings })
}
