//! The part of the configuration that handlers read.

use std::net::{IpAddr, SocketAddr};

/// Facts about this server that handlers report.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port` under which clients reach this server, for `/api`.
    pub advertise_address: SocketAddr,
    /// Services' addresses: network and prefix length.
    pub service_cidr: (IpAddr, u8),
    /// `gitVersion` of `/version`.
    pub version: String,
    /// `gitCommit` of `/version`.
    pub commit: String,
}

/// Returns a document's current content.
pub type Document = Box<dyn Fn() -> serde_json::Value + Send + Sync>;
