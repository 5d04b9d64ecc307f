//! Opens TCP listeners that serve both IP families at a wildcard address, as Go's do.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

/// The listen backlog: the number of connections that may wait in the kernel to be accepted.
const BACKLOG: u32 = 1024;

/// Returns the wildcard address of both IP families with `port`, for [`tcp`]. It is IPv4 only if the kernel has no IPv6.
pub fn all_addresses(port: u16) -> SocketAddr {
    match TcpSocket::new_v6() {
        Ok(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
        Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

/// Opens a TCP listener. On `::` it also accepts IPv4, regardless of `net.ipv6.bindv6only`.
///
/// # Errors
///
/// Returns the errors of [`TcpListener::bind`].
pub async fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(address).await;
    }
    let socket = TcpSocket::new_v6()?;
    SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Listens at all addresses on the port of `wildcard`, which is `0.0.0.0` or `::`. If that fails, as when another program has the port in
/// the other IP family, it listens at `wildcard` itself.
///
/// # Errors
///
/// Returns the errors of [`TcpListener::bind`] for `wildcard`.
pub async fn dual_stack(wildcard: SocketAddr) -> io::Result<TcpListener> {
    match tcp(all_addresses(wildcard.port())).await {
        Ok(listener) => Ok(listener),
        Err(error) => {
            let listener = TcpListener::bind(wildcard).await?;
            tracing::warn!(address = %wildcard, %error, "listening in one IP family only");
            Ok(listener)
        }
    }
}
