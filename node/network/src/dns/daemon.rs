//! The DNS process itself. It serves the sockets that it was started with, from the records that an agent sends, and keeps running when
//! that agent exits.
//!
//! It opens none of the agent's files and has no credentials. It must not know the API.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::feed::{FULL, LOOPS, METRICS, READY, RESOLVERS, Update};
use super::server::Server;
use super::socket::Sockets;
use super::{DnsError, metrics, probe, resolver};
use crate::config::DNS_GROUP;

/// The user `nobody`.
const NOBODY: u32 = 65_534;
/// How often the DNS process, after the agent has exited, checks whether the node still has the cluster DNS address. The process keeps
/// serving for as long as the node has that address.
const ORPHAN_PERIOD: Duration = Duration::from_secs(1);
/// How often the DNS process sends its metrics, and any change of its forwarding loops, to the agent.
const METRICS_PERIOD: Duration = Duration::from_secs(2);

/// Runs the cluster DNS until SIGTERM, as the agent starts it: standard input is the UDP socket, standard output the TCP listener, and
/// standard error the connection to the agent.
///
/// # Errors
///
/// Fails if the process was started in another way, or if `cluster_domain` is not a valid domain name.
pub fn serve_cluster_dns(cluster_domain: &str) -> Result<(), DnsError> {
    let _ = nix::sys::prctl::set_name(c"xebec-dns");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(DnsError::Start)?.block_on(serve(cluster_domain))
}

async fn serve(cluster_domain: &str) -> Result<(), DnsError> {
    let (sockets, agent) = standard_streams().map_err(DnsError::Start)?;
    let address = sockets.udp.local_addr().map_err(DnsError::Start)?;
    let (from_agent, mut to_agent) = agent.into_split();
    let mut lines = BufReader::new(from_agent).lines();
    let first = lines.next_line().await.map_err(DnsError::Start)?;
    let Some(settings) = first.and_then(|line| serde_json::from_str(&line).ok()) else {
        return Ok(());
    };
    let server = Arc::new(Server::new(cluster_domain, address.ip(), settings)?);
    if let Err(error) = drop_privileges() {
        tracing::warn!(%error, "failed to drop privileges; the cluster DNS runs as root");
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(DnsError::Start)?;
    // An agent that is killed may leave half a line.
    let mut next = async || serde_json::from_str(&lines.next_line().await.ok()??).ok();
    loop {
        let Some(update) = next().await else {
            return Ok(());
        };
        let is_last = matches!(update, Update::Serve { .. });
        server.update(update);
        if is_last {
            break;
        }
    }
    let _ = to_agent.write_all(format!("{READY}\n").as_bytes()).await;
    let stop = CancellationToken::new();
    let follow = async {
        while let Some(update) = next().await {
            server.update(update);
        }
        // The agent has ended. The process goes on serving for as long as the node has the DNS address.
        while probe::connect(address).is_ok() {
            tokio::time::sleep(ORPHAN_PERIOD).await;
        }
    };
    let until_the_end = async {
        tokio::select! {
            () = follow => {}
            never = send_reports(&server, to_agent) => match never {},
            _ = terminate.recv() => {}
        }
        stop.cancel();
        Ok(())
    };
    let served = tokio::try_join!(server.clone().serve(sockets, &stop), until_the_end);
    served.map(drop).map_err(DnsError::Start)
}

async fn send_reports(server: &Server, mut to_agent: OwnedWriteHalf) -> std::convert::Infallible {
    let mut reported = String::new();
    loop {
        tokio::time::sleep(METRICS_PERIOD).await;
        let is_full = server.was_full.swap(false, Ordering::Relaxed);
        let (loops, resolvers) =
            (serde_json::json!(resolver::looping()), serde_json::json!(server.resolv_conf.states()));
        let state = format!("{LOOPS} {loops}\n{RESOLVERS} {resolvers}\n{FULL} {is_full}\n");
        if state != reported {
            let _ = to_agent.write_all(state.as_bytes()).await;
            reported = state;
        }
        if let Some(counts) = metrics::take() {
            let line = format!("{METRICS} {counts}\n");
            let _ = to_agent.write_all(line.as_bytes()).await;
        }
    }
}

fn standard_streams() -> std::io::Result<(Sockets, UnixStream)> {
    let sockets = Sockets {
        udp: std::io::stdin().as_fd().try_clone_to_owned()?.into(),
        tcp: std::io::stdout().as_fd().try_clone_to_owned()?.into(),
    };
    sockets.ports()?;
    let agent = std::io::stderr().as_fd().try_clone_to_owned()?;
    let agent = std::os::unix::net::UnixStream::from(agent);
    // For the log too: a line is dropped before a query waits for it.
    agent.set_nonblocking(true)?;
    Ok((sockets, UnixStream::from_std(agent)?))
}

/// Switches the process to the user `nobody`, because it parses whatever any pod sends.
fn drop_privileges() -> nix::Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    setgroups(&[])?;
    setgid(Gid::from_raw(DNS_GROUP))?;
    setuid(Uid::from_raw(NOBODY))
}
