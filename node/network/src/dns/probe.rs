//! Asks the cluster DNS as a pod would, to see whether it responds.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::time::timeout;

/// How long one query may take, and how many are sent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 4;

/// Why a probe failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("the node does not have the address {}: {source}", address.ip())]
    NoAddress {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error("no response from {0} within {limit:?}", limit = PROBE_TIMEOUT * ATTEMPTS)]
    Silent(SocketAddr),
}

/// A socket from the loopback address to the server. Fails while that address is not this node's, so nothing leaves the node.
pub(super) fn connect(server: SocketAddr) -> std::io::Result<UdpSocket> {
    UdpSocket::bind((server.ip(), 0))?;
    let socket = UdpSocket::bind((crate::IpFamily::of(server.ip()).loopback(), 0))?;
    socket.connect(server)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Any response counts.
pub(super) async fn probe(address: SocketAddr, zone: &Name) -> Result<(), ProbeError> {
    let socket = connect(address).and_then(tokio::net::UdpSocket::from_std);
    let socket = socket.map_err(|source| ProbeError::NoAddress { address, source })?;
    let mut query = Message::query();
    query.add_query(Query::query(zone.clone(), RecordType::SOA));
    let query = query.to_vec().unwrap_or_default();
    for _ in 0..ATTEMPTS {
        let _ = socket.send(&query).await;
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, socket.recv(&mut [0; 512])).await {
            return Ok(());
        }
    }
    // The address may have gone meanwhile.
    connect(address).map_err(|source| ProbeError::NoAddress { address, source })?;
    Err(ProbeError::Silent(address))
}
