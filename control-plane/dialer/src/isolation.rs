//! Isolates a restored copy of a cluster. The copy's objects name the original's webhooks, aggregated APIs and pods, which it must not call
//! (ADR 0098).

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use api_machinery::ObjectExt;

use crate::Dialer;

/// A callback that says whether network isolation is in effect. While it is, the dialer connects only to loopback and to the cluster's own
/// nodes.
#[derive(Clone)]
pub struct Isolation(Arc<dyn Fn() -> bool + Send + Sync>);

impl Isolation {
    /// Creates an isolation that calls `is_in_effect` for each new connection.
    pub fn when(is_in_effect: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(is_in_effect))
    }
}

impl fmt::Debug for Isolation {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_tuple("Isolation").field(&self.0()).finish()
    }
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this cluster is a restored copy, and connects only to its own nodes (docs/backups.md#test-a-backup)"
)]
pub(crate) struct Isolated;

impl Dialer {
    /// Installs the isolation. Must be called once, before the first connection.
    pub fn isolate(&self, isolation: Isolation) {
        self.isolation.get_or_init(|| isolation);
    }

    pub(crate) fn admit_host(&self, host: &str) -> Result<(), Isolated> {
        self.admit(|| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    }

    /// Checks that a connection to the Node `name` is allowed. If this cluster is an isolated copy that was restored from another one, it
    /// fails unless the Node has addresses. In such a copy, the Nodes of the original cluster have none.
    pub(crate) fn admit_node(&self, name: &str) -> Result<(), Isolated> {
        self.admit(|| {
            let node = self.reader.get("", "nodes", "", name);
            node.is_some_and(|node| !node.list(&["status", "addresses"]).is_empty())
        })
    }

    fn admit(&self, is_own: impl FnOnce() -> bool) -> Result<(), Isolated> {
        match self.isolation.get() {
            Some(isolation) if isolation.0() && !is_own() => Err(Isolated),
            _ => Ok(()),
        }
    }
}
