//! Chooses loopback ports for the servers of tests and benchmarks.
//!
//! Binding port 0 and closing it again is not enough, because any connection or other test may get that port before the server does.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// The range from which ports are chosen: above the fixed ports of Kubernetes and SeaweedFS, and below NodePorts and the system's ephemeral
/// ports.
const PORTS: Range<u16> = 20_000..30_000;
const TRIES: usize = 1_000;

/// Returns a port on which nothing listens. No other call, in any process, gets the same port until this process ends.
pub fn free_port() -> io::Result<u16> {
    let random = || RandomState::new().hash_one(()) as usize % PORTS.len();
    let ports = std::iter::repeat_with(|| PORTS.start + random() as u16);
    let free = ports.take(TRIES).find(|port| reserve(*port).is_ok());
    free.ok_or_else(|| io::Error::other(format!("no port of {PORTS:?} is free")))
}

/// Reserves `port` against other callers. The lock is an abstract socket, which needs no file and belongs to the network namespace as the
/// port does.
fn reserve(port: u16) -> io::Result<()> {
    let name = SocketAddr::from_abstract_name(format!("xebec-test-port-{port}"))?;
    let lock = UnixListener::bind_addr(&name)?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    // The system takes it back.
    std::mem::forget(lock);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_handed_out_once_and_only_if_nothing_listens_on_it() -> io::Result<()> {
        let port = free_port()?;
        assert!(PORTS.contains(&port));
        assert!(reserve(port).is_err());
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        assert!(reserve(taken.local_addr()?.port()).is_err());
        Ok(())
    }
}
