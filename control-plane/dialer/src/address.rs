//! Restricts the addresses to which the API server connects on behalf of clients.
//!
//! The addresses come from objects that nodes and users write. Services on the server's own loopback or link trust whoever reaches them, so
//! they must not be reachable through the API.

use std::net::IpAddr;

use api_machinery::Status;

/// An IP address that has been validated as one to which the API server may connect on behalf of a client.
#[derive(Clone, Copy, Debug)]
pub struct AllowedAddress(IpAddr);

impl AllowedAddress {
    /// Validates the target address of a proxy request, which can send anything to whatever listens there.
    ///
    /// # Errors
    ///
    /// Returns 400 for addresses that do not belong to another machine: loopback, link-local, multicast and the like.
    pub fn for_proxy(address: &str) -> Result<Self, Status> {
        let address = address.parse().ok().map(|ip: IpAddr| ip.to_canonical());
        let address = address.filter(|ip| Self::is_for_proxy(*ip));
        address.map(Self).ok_or_else(not_allowed)
    }

    /// Returns whether the API server's proxies may connect to `address`. It must be a unicast address other than loopback.
    pub fn is_for_proxy(address: IpAddr) -> bool {
        let address = address.to_canonical();
        !address.is_loopback() && is_unicast(address)
    }

    /// Validates the address of a node's agent. Loopback is allowed for single-machine clusters, because the agent must present a cluster
    /// certificate for the address.
    ///
    /// # Errors
    ///
    /// Returns 400 for addresses that no agent can have.
    pub fn for_agent(address: IpAddr) -> Result<Self, Status> {
        let address = Some(address.to_canonical()).filter(|ip| is_unicast(*ip));
        address.map(Self).ok_or_else(not_allowed)
    }

    pub fn ip(self) -> IpAddr {
        self.0
    }
}

fn not_allowed() -> Status {
    Status::bad_request("address not allowed")
}

/// Returns whether the address is a unicast address that is valid beyond one link.
fn is_unicast(address: IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !link_local && !address.is_unspecified() && !address.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_targets_must_not_be_loopback_link_local_unspecified_or_multicast_addresses() {
        for address in ["10.42.0.7", "192.168.1.1", "203.0.113.9", "fd00::1", "2001:db8::1"] {
            assert!(AllowedAddress::for_proxy(address).is_ok(), "{address}");
        }
        let refused = [
            "",
            "localhost",
            "127.0.0.1",
            "127.8.8.8",
            "::1",
            "::ffff:127.0.0.1",
            "0.0.0.0",
            "::",
            "169.254.169.254",
            "::ffff:169.254.169.254",
            "fe80::1",
            "224.0.0.1",
            "ff02::1",
            "255.255.255.255",
        ];
        for address in refused {
            let status = AllowedAddress::for_proxy(address).expect_err(address);
            assert_eq!((status.code, status.message.as_str()), (400, "address not allowed"));
            let for_agent = address.parse().map(AllowedAddress::for_agent);
            let is_loopback = address.contains("127.") || address == "::1";
            assert!(for_agent.is_err() || for_agent.is_ok_and(|a| a.is_ok() == is_loopback));
        }
    }
}
