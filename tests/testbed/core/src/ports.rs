//! Chooses ports of loopback for the servers of tests and benchmarks.
//!
//! A port that was bound as port 0 and closed again will not do: any connection or other test may get it before the server does.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// Above the ports of Kubernetes, and below NodePorts and those that the system gives to connections.
const PORTS: Range<u16> = 11_000..30_000;
const TRIES: usize = 1_000;

/// A port on which nobody listens. No other call, in any process, gets it until this process ends.
pub fn free_port() -> io::Result<u16> {
    let random = || RandomState::new().hash_one(()) as usize % PORTS.len();
    let ports = std::iter::repeat_with(|| PORTS.start + random() as u16);
    let free = ports.take(TRIES).find(|port| reserve(*port).is_ok());
    free.ok_or_else(|| io::Error::other(format!("no port of {PORTS:?} is free")))
}

/// The lock is an abstract socket: it needs no file, and belongs to the network namespace as the port does.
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
    fn a_port_is_given_once_and_only_if_nobody_listens() -> io::Result<()> {
        let port = free_port()?;
        assert!(PORTS.contains(&port));
        assert!(reserve(port).is_err());
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        assert!(reserve(taken.local_addr()?.port()).is_err());
        Ok(())
    }
}
