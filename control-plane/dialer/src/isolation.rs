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
    /// Creates the setting that isolates a restored copy of a cluster from the original's servers. `is_in_effect` is called for each new
    /// connection. While it returns true, the dialer connects only to loopback and to the cluster's own nodes.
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
#[error("this cluster is a restored copy, and connects only to its own nodes (docs/backups.md#test-a-backup)")]
pub(crate) struct Isolated;

impl Dialer {
    /// Sets the callback that says whether the dialer may connect only to loopback and to the cluster's own nodes, as in a restored copy of
    /// a cluster. Must be called once, before the first connection.
    pub fn isolate(&self, isolation: Isolation) {
        self.isolation.get_or_init(|| isolation);
    }

    pub(crate) fn admit_host(&self, host: &str) -> Result<(), Isolated> {
        self.admit(|| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
    }

    /// Checks that a connection to the Node `name` is allowed. In an isolated copy of a cluster, restored from another cluster's backup,
    /// the connection is allowed only if the Node has addresses. The Nodes of the original cluster have none in such a copy, so they are
    /// never contacted.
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
