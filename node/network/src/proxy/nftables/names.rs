//! The names of the proxy's nftables chains and sets.

use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::services::{ServiceInfo, ServicePort};

/// The maximum length of the name of a service proxy chain in nftables, in bytes. A hash in the name keeps truncated names distinct.
pub(super) const MAX_NAME_BYTES: usize = 100;
/// The number of hash digits in the name of an nftables chain.
const HASH_DIGITS: usize = 10;

/// The parts from which the names of a Service port's nftables chains are built, so that they are readable, unique and short enough.
pub(super) struct Names {
    hash: String,
    readable: String,
}

impl Names {
    pub(super) fn new(service: &ServiceInfo, port: &ServicePort) -> Names {
        let ServiceInfo { namespace, name, .. } = service;
        let readable = format!("{namespace}/{name}/{}/{}", port.protocol.lowercase(), port.port);
        let mut hash = hex::encode(Sha256::digest(&readable));
        hash.truncate(HASH_DIGITS);
        Names { hash, readable }
    }

    pub(super) fn chain(&self, prefix: &str) -> String {
        cut(format!("{prefix}-{}-{}", self.hash, self.readable))
    }

    pub(super) fn endpoint(&self, prefix: &str, endpoint_id: &str) -> String {
        cut(format!("{prefix}-{}-{endpoint_id}-{}", self.hash, self.readable))
    }
}

/// Formats an IP address for use in an nftables name. Colons are replaced by dots, because a name may not contain them.
pub(super) fn identifier(ip: IpAddr) -> String {
    ip.to_string().replace(':', ".")
}

fn cut(mut name: String) -> String {
    name.truncate(MAX_NAME_BYTES);
    name
}
