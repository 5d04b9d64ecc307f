//! What the agent and the DNS process say to each other: lines over a pair of sockets.
//!
//! The agent sends JSON; the process sends [`READY`] and its log. Both are always the same binary, so this is no stable format.

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use crate::services::{Change, Snapshot};

/// The line by which the process says that it reads from the sockets.
pub(super) const READY: &str = "ready";

/// One line from the agent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Update {
    Change(Change),
    /// All was sent: serve. Until Services are `known`, the cluster's names get a server failure.
    Serve {
        known: bool,
    },
}

/// The agent's end.
pub(super) struct Feed<W> {
    to: W,
    sent: Snapshot,
}

impl<W: AsyncWrite + Unpin> Feed<W> {
    pub(super) fn new(to: W) -> Feed<W> {
        let sent = Snapshot::default();
        Feed { to, sent }
    }

    /// Sends what has changed since the last call.
    pub(super) async fn send(&mut self, services: Option<Snapshot>) -> std::io::Result<()> {
        let known = services.is_some();
        let services = services.unwrap_or_default();
        let changes = services.changes_since(&self.sent).into_iter();
        let mut lines = Vec::new();
        for update in changes.map(Update::Change).chain([Update::Serve { known }]) {
            serde_json::to_writer(&mut lines, &update)?;
            lines.push(b'\n');
        }
        self.sent = services;
        self.to.write_all(&lines).await
    }
}
