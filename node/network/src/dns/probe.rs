//! Asks the cluster DNS as a pod would, to see whether it responds.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::future::select_ok;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The timeout of one probe query. Up to `ATTEMPTS` queries are sent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS: u32 = 4;

/// The reason why the agent's test query to the cluster DNS failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("the node does not have the address {}: {source}", address.ip())]
    NoAddress { address: SocketAddr, source: std::io::Error },
    #[error("the node rejects or redirects queries to {address}: {source}")]
    Diverted { address: SocketAddr, source: std::io::Error },
    #[error("no response from {0} within {limit:?}", limit = PROBE_TIMEOUT * ATTEMPTS)]
    Silent(SocketAddr),
}

impl ProbeError {
    fn of_socket(address: SocketAddr, source: std::io::Error) -> Self {
        match source.kind() {
            // The address is there, but a route or an eBPF program has failed the `connect`.
            ErrorKind::InvalidInput | ErrorKind::PermissionDenied => Self::Diverted { address, source },
            _ => Self::NoAddress { address, source },
        }
    }

    pub(super) fn fix(&self) -> &'static str {
        match self {
            Self::Diverted { .. } => {
                "if a pod has `hostPort: 53`, give it a hostIP, or use `--disable coredns` and run CoreDNS's pods"
            }
            Self::NoAddress { .. } | Self::Silent(_) => "see the check pod-network, and whether the Node has a podCIDR",
        }
    }
}

/// Opens a UDP socket for probing the cluster DNS at `server`, with the same IP address as its source. It fails while that address is not
/// assigned to this node, so no probe leaves the node.
pub(super) fn connect(server: SocketAddr) -> std::io::Result<UdpSocket> {
    connect_from(server.ip(), server)
}

fn connect_from(source: IpAddr, server: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind((source, 0))?;
    socket.connect(server)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

async fn ask(socket: &tokio::net::UdpSocket, query: &[u8]) -> std::io::Result<usize> {
    let _ = socket.send(query).await;
    socket.recv(&mut [0; 512]).await
}

/// Sends probe queries to the cluster DNS, and succeeds on any response. The queries are sent both from loopback and from the server's own
/// address, because kube-proxy's rules can block either. Its iptables mode drops the responses to queries from loopback that conntrack does
/// not track, and its nftables mode drops tracked queries from the server's own address.
pub(super) async fn probe(address: SocketAddr, zone: &Name) -> Result<(), ProbeError> {
    let open = |source: IpAddr| {
        let socket = connect_from(source, address).and_then(tokio::net::UdpSocket::from_std);
        socket.map_err(|source| ProbeError::of_socket(address, source))
    };
    let own = open(address.ip())?;
    let loopback = open(net_util::loopback_of(address.ip()))?;
    let mut query = Message::query();
    query.add_query(Query::query(zone.clone(), RecordType::SOA));
    let query = query.to_vec().unwrap_or_default();
    for _ in 0..ATTEMPTS {
        let either = select_ok([Box::pin(ask(&own, &query)), Box::pin(ask(&loopback, &query))]);
        let deadline = Instant::now() + PROBE_TIMEOUT;
        if let Ok(Ok(_)) = timeout_at(deadline, either).await {
            return Ok(());
        }
        // A rejection comes at once, from a Service's rule that may be about to change. The process gets the whole time.
        sleep_until(deadline).await;
    }
    // The address may have gone meanwhile.
    connect(address).map_err(|source| ProbeError::of_socket(address, source))?;
    Err(ProbeError::Silent(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejected_connect_is_not_reported_as_a_missing_address() {
        // The kernel lets a socket bind to the broadcast address of loopback, but not connect to it.
        let error = probe("127.255.255.255:53".parse().unwrap(), &Name::root()).await.unwrap_err();
        assert!(matches!(error, ProbeError::Diverted { .. }), "{error}");
    }
}
