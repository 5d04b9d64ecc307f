//! The health check `dns-from-pods`. The probe of the API also sends one query to the cluster DNS, because a firewall can block that for
//! pods while the node's own queries pass.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use health::Check;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of unanswered queries in a row after which the check fails.
const FAILURE_THRESHOLD: u32 = 5;

pub(crate) struct DnsProbe {
    check: Check,
    query: Vec<u8>,
    failures: u32,
}

impl DnsProbe {
    pub(crate) fn new(check: Check, cluster_domain: &str) -> DnsProbe {
        // The DNS neither forwards nor counts this query.
        let zone = Name::from_ascii(format!("{cluster_domain}.")).unwrap_or_else(|_| Name::root());
        let mut query = Message::query();
        query.add_query(Query::query(zone, RecordType::SOA));
        check.pass();
        DnsProbe { check, query: query.to_vec().unwrap_or_default(), failures: 0 }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn pass(&mut self) {
        self.failures = 0;
        self.check.pass();
    }

    /// Sends one query from `socket`, and updates the check. Any response counts.
    pub(super) async fn run(&mut self, socket: std::net::UdpSocket, server: SocketAddr) {
        let Err(error) = self.ask(socket, server).await else {
            return self.pass();
        };
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURE_THRESHOLD {
            self.check.fail(format!("pods get no response from the cluster DNS at {server}: {error}"));
        }
    }

    async fn ask(&self, socket: std::net::UdpSocket, server: SocketAddr) -> io::Result<usize> {
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(server).await?;
        socket.send(&self.query).await?;
        let mut response = [0; 512];
        timeout(TIMEOUT, socket.recv(&mut response)).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}
