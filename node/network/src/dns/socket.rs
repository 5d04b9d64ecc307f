//! The UDP and TCP sockets on which the cluster DNS listens. They may be bound before their address is assigned to the node.
//!
//! That address is assigned together with the pod network, whose range the control plane allocates after the agent has started. This module
//! must not depend on what is served on the sockets.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, sockopt};

use super::DnsError;

/// How many TCP connections may wait to be accepted.
const BACKLOG: i32 = 256;

/// The UDP socket and the TCP listener of the cluster DNS. Both are non-blocking.
pub(super) struct Sockets {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
}

impl Sockets {
    /// Binds the UDP and TCP sockets. If another program uses the port, other ports are chosen.
    pub(super) fn bind(address: SocketAddr) -> Result<Sockets, DnsError> {
        let failed = |protocol| move |source| DnsError::Listen { address, protocol, source };
        Ok(Sockets {
            udp: or_elsewhere(address, udp).map_err(failed("UDP"))?,
            tcp: or_elsewhere(address, tcp).map_err(failed("TCP"))?,
        })
    }

    /// Returns the local ports of the cluster DNS's UDP socket and TCP listener.
    pub(super) fn ports(&self) -> std::io::Result<(u16, u16)> {
        Ok((self.udp.local_addr()?.port(), self.tcp.local_addr()?.port()))
    }
}

/// Opens a socket at `address` with `open`. If another program already uses that port, for example by listening on all addresses of the
/// machine, it opens the socket at a free port of the same IP address instead.
fn or_elsewhere<T>(address: SocketAddr, open: fn(SocketAddr) -> std::io::Result<T>) -> std::io::Result<T> {
    match open(address) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => open(SocketAddr::new(address.ip(), 0)),
        other => other,
    }
}

fn bound(address: SocketAddr, kind: SockType) -> std::io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let fd = socket::socket(family, kind, flags, None)?;
    socket::setsockopt(&fd, sockopt::IpFreebind, &true)?;
    // Connections of a former run that still linger must not keep the port.
    socket::setsockopt(&fd, sockopt::ReuseAddr, &(kind == SockType::Stream))?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(fd)
}

fn udp(address: SocketAddr) -> std::io::Result<UdpSocket> {
    Ok(bound(address, SockType::Datagram)?.into())
}

fn tcp(address: SocketAddr) -> std::io::Result<TcpListener> {
    let fd = bound(address, SockType::Stream)?;
    socket::listen(&fd, Backlog::new(BACKLOG)?)?;
    Ok(fd.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testbed::{Namespace, missing};

    #[test]
    fn another_port_is_bound_if_the_dns_port_is_in_use() {
        if let Some(why) = missing(&["ip"]) {
            testbed_core::skip::because(why);
            return;
        }
        Namespace::new().run(bind_beside_another_program);
    }

    fn bind_beside_another_program() {
        let everywhere = std::net::UdpSocket::bind("0.0.0.0:0").expect("a port");
        let taken = everywhere.local_addr().expect("its address").port();
        let preferred = SocketAddr::from(([127, 0, 0, 1], taken));
        let found = or_elsewhere(preferred, udp).expect("another port");
        let found = found.local_addr().expect("its address");
        assert!(found.ip() == preferred.ip() && found.port() != taken, "{found}");
        drop(everywhere);
        let found = or_elsewhere(preferred, udp).expect("the port");
        assert_eq!(found.local_addr().expect("its address"), preferred);
    }
}
