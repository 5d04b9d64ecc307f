//! The addresses of the probe pods that accept connections: this node's, and those that other nodes have named (ADR 0167).
//!
//! Nodes name them in their answers to the probes of paths. So a node whose agent is down has none.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::family::IpFamily;

/// An address of another node's probe pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) address: IpAddr,
    /// When its node has last named it.
    pub(crate) at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct ProbeDirectory {
    pub(crate) own: Mutex<Vec<IpAddr>>,
    /// The probe pods of the Ready nodes that answer, by node.
    pub(crate) others: Mutex<BTreeMap<(String, IpFamily), Named>>,
}

impl ProbeDirectory {
    /// Records what a node has said about its probe pod in one IP family.
    pub(crate) fn record(&self, node: &str, family: IpFamily, address: Option<IpAddr>) {
        let (mut others, key) = (self.others.lock(), (node.to_owned(), family));
        match address {
            Some(address) => others.insert(key, Named { address, at: Instant::now() }),
            None => others.remove(&key),
        };
    }
}
