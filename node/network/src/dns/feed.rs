//! The line-based protocol between the agent and the DNS process, over a pair of sockets.
//!
//! The agent sends lines of JSON, beginning with [`Settings`]. The DNS process sends [`READY`], [`METRICS`], [`LOOPS`], [`RESOLVERS`],
//! [`FULL`] and its
//! log lines. Both sides always run the same binary, so the format need not be stable.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::custom::Files;
use super::node_names::NodeAddresses;
use crate::services::{Change, Snapshot};

/// The line with which the DNS process tells the agent that it has begun reading from the sockets.
pub(super) const READY: &str = "ready";

/// The first word of a line that carries the DNS process's metrics.
pub(super) const METRICS: &str = "metrics";

/// The first word of a line that lists, in JSON, the resolvers that are in a forwarding loop.
pub(super) const LOOPS: &str = "loops";
/// The first word of a line with the states of the host's resolvers.
pub(super) const RESOLVERS: &str = "resolvers";

/// The first word of a line that says, with `true` or `false`, whether new TCP connections are being closed because there are too many.
pub(super) const FULL: &str = "full";

/// The number of bytes that are written to the DNS process at once. The Services of a large cluster take megabytes.
const CHUNK_BYTES: usize = 32 * 1024;

/// The settings of the DNS process, which are the first line that the agent sends.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    /// All addresses of the cluster DNS.
    pub(super) addresses: Vec<IpAddr>,
    /// The `resolv.conf` that lists the upstream resolvers.
    pub(super) resolv_conf: PathBuf,
}

/// A message that the agent sends to the DNS process, as one line of JSON. These messages follow the first line, which holds the DNS
/// settings.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Update {
    Change(Change),
    /// The data of the ConfigMap `coredns-custom`. Until it arrives, names outside the cluster get SERVFAIL, since it may protect them.
    Custom(Files),
    Nodes(NodeAddresses),
    /// Tells the DNS process that the agent has sent all state, and that it should start serving. While `known` is false, the Services are
    /// not known yet, and queries for cluster names get SERVFAIL.
    Serve {
        known: bool,
    },
}

/// The agent's end of the connection to the DNS process.
pub(super) struct Feed<W> {
    to: W,
    sent: Snapshot,
}

impl<W: AsyncWrite + Unpin> Feed<W> {
    pub(super) fn new(to: W) -> Feed<W> {
        let sent = Snapshot::default();
        Feed { to, sent }
    }

    pub(super) async fn send_line(&mut self, value: &impl Serialize) -> std::io::Result<()> {
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.to.write_all(&line).await
    }

    /// Sends the DNS process the changes of the Services since the last call. `services` is their current state, or `None` if they are not
    /// known yet.
    pub(super) async fn send(&mut self, services: Option<Snapshot>) -> std::io::Result<()> {
        let known = services.is_some();
        let services = services.unwrap_or_default();
        let changes = services.changes_since(&self.sent).into_iter();
        let mut lines = Vec::new();
        for update in changes.map(Update::Change).chain([Update::Serve { known }]) {
            serde_json::to_writer(&mut lines, &update)?;
            lines.push(b'\n');
            if lines.len() >= CHUNK_BYTES {
                self.to.write_all(&lines).await?;
                lines.clear();
            }
        }
        self.sent = services;
        self.to.write_all(&lines).await
    }
}
