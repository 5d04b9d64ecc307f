//! The names of iptables chains. As in kube-proxy they contain a hash, since the kernel allows at most 28 characters.

use std::net::SocketAddr;

use sha2::{Digest, Sha256};

use crate::proxy::HostPort;
use crate::services::{ServiceInfo, ServicePort};

/// The alphabet of RFC 4648.
const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The names of the iptables chains of one Service port.
pub(super) struct Names {
    /// The human-readable name of the service port: `NAMESPACE/NAME:PORT`.
    pub(super) readable: String,
    protocol: &'static str,
}

impl Names {
    pub(super) fn new(service: &ServiceInfo, port: &ServicePort) -> Names {
        let colon = if port.name.is_empty() { "" } else { ":" };
        let (namespace, name) = (&service.namespace, &service.name);
        Names { readable: format!("{namespace}/{name}{colon}{}", port.name), protocol: port.protocol.lowercase() }
    }

    /// Returns the name of the service port's chain of a `kind`: `SVC` for all endpoints, `SVL` for local ones, `EXT` for external traffic,
    /// `FW` for load balancer traffic.
    pub(super) fn chain(&self, kind: &str) -> String {
        format!("KUBE-{kind}-{}", hash(&format!("{}{}", self.readable, self.protocol)))
    }

    pub(super) fn endpoint(&self, address: SocketAddr) -> String {
        format!("KUBE-SEP-{}", hash(&format!("{}{}{address}", self.readable, self.protocol)))
    }
}

/// Returns the name of the iptables chain for a host port.
pub(super) fn host_port(port: &HostPort) -> String {
    format!("KUBE-HP-{}", hash(&format!("{port:?}")))
}

/// Returns a 16-character hash of `text` for use in the name of an iptables chain. It is the first 10 bytes of the SHA-256 in base32.
fn hash(text: &str) -> String {
    let digest = Sha256::digest(text);
    let bits = digest.iter().take(10);
    let bits = bits.fold(0u128, |bits, byte| (bits << 8) | u128::from(*byte));
    let letter = |i: u32| char::from(BASE32[((bits >> (75 - 5 * i)) & 31) as usize]);
    (0..16).map(letter).collect()
}

#[cfg(test)]
mod tests {
    use super::hash;

    /// Checks the hashes in iptables chain names against those of a real kube-proxy. The expected values are those in kube-proxy's own
    /// tests.
    #[test]
    fn chain_names_match_those_of_kube_proxy() {
        assert_eq!(hash("ns1/svc1:p80tcp"), "XPGD46QRK7WJZT7O");
        assert_eq!(hash("ns1/svc1:p80tcp10.180.0.1:80"), "SXIVWICOYRO3J4NJ");
    }
}
