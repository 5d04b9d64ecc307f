//! The UDP ports that all nodes of a cluster use for the pod network. They are the same in every version.

use crate::NetworkBackend;

/// The port that Linux gives VXLAN by default.
pub const VXLAN: u16 = 8472;
/// The port on which nodes send each other connectivity probes and answer them.
pub const PROBES: u16 = 8473;
/// WireGuard's usual port.
pub const WIREGUARD: u16 = 51820;

impl NetworkBackend {
    /// Returns the UDP port of the tunnel that this pod network backend uses, or `None` if it uses no tunnel. The port must be open between
    /// the nodes' own addresses.
    pub fn tunnel_port(self) -> Option<u16> {
        match self {
            Self::Auto | Self::Vxlan => Some(VXLAN),
            Self::WireGuard => Some(WIREGUARD),
            Self::Routes | Self::None => None,
        }
    }
}
