//! The errors of opening a connection. Failures of direct connections have the same messages as in upstream (Go's `net` package), because
//! users see them in API responses.

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;

const TIMED_OUT: &str = "i/o timeout";

/// The error for a connection that could not be opened. It deliberately has no `source`, because [`cause`](crate::cause) reports only the
/// innermost error, and that message must include the address.
#[derive(Debug, thiserror::Error)]
#[error("dial tcp {address}: {reason}")]
pub struct DialError {
    pub(crate) address: SocketAddr,
    pub(crate) reason: DialFailure,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DialFailure {
    #[error("{TIMED_OUT}")]
    Timeout,
    #[error("{}", go_message(.0))]
    Direct(Error),
    #[error(transparent)]
    Tunnel(TunnelError),
    #[error(transparent)]
    Isolated(#[from] crate::isolation::Isolated),
    /// Every way of connecting to the target failed. Holds the failure of each attempt, in the order of the attempts.
    #[error("{}", joined(.0))]
    All(Vec<DialFailure>),
}

/// The reason why a connection could not be opened through a node's tunnel.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    /// The node's agent refused to connect, because the requested address belongs neither to the node nor to one of its pods. Holds the
    /// agent's error message.
    #[error("{0}")]
    Forbidden(String),
    /// The node's agent could not connect to the address that was requested through its tunnel. Holds the agent's error message.
    #[error("{0}")]
    Unreachable(String),
    #[error("node {node:?} has no open tunnel to this server")]
    NoTunnel { node: String },
    #[error("the tunnel of node {node:?} broke: {source}")]
    Broken { node: String, source: hyper::Error },
}

fn go_message(error: &Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        ErrorKind::TimedOut => TIMED_OUT.to_owned(),
        _ => error.to_string(),
    }
}

fn joined(failures: &[DialFailure]) -> String {
    let messages: Vec<_> = failures.iter().map(ToString::to_string).collect();
    messages.join("; ")
}
