//! The health check `dns-from-pods`. A probe pod sends a query to the cluster DNS, because a firewall can block or divert
//! that for pods while the node's own queries pass.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use health::Check;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::probes::FAILURE_THRESHOLD;

const TIMEOUT: Duration = Duration::from_secs(2);
const OTHER_FIXES: &str = "Otherwise, reboot if k3s or kube-proxy has left rules here; if Docker publishes port 53, publish it at one address; \
     if the Service kube-dns selects pods, check those, and let their NetworkPolicies admit the cluster CIDR";

pub(super) struct DnsProbe {
    check: Check,
    fix: String,
    query: Vec<u8>,
    failures: u32,
}

impl DnsProbe {
    /// `rules` is the advice for the host's firewall.
    pub(super) fn new(check: Check, cluster_domain: &str, rules: &str) -> DnsProbe {
        // The DNS neither forwards nor counts this query.
        let zone = Name::from_ascii(format!("{cluster_domain}.")).unwrap_or_else(|_| Name::root());
        let mut query = Message::query();
        query.add_query(Query::query(zone, RecordType::SOA));
        check.pass();
        DnsProbe {
            check,
            fix: format!("{rules}. {OTHER_FIXES}"),
            query: query.to_vec().unwrap_or_default(),
            failures: 0,
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn pass(&mut self) {
        self.failures = 0;
        self.check.pass();
    }

    /// Sends one query from `socket`, and updates the check.
    pub(super) async fn run(&mut self, socket: std::net::UdpSocket, server: SocketAddr) {
        let Err(error) = self.ask(socket, server).await else {
            return self.pass();
        };
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURE_THRESHOLD {
            let cause = format!("pods get no response from the cluster DNS at {server}: {error}");
            self.check.fail_with_fix(cause, &self.fix);
        }
    }

    async fn ask(&self, socket: std::net::UdpSocket, server: SocketAddr) -> io::Result<()> {
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(server).await?;
        socket.send(&self.query).await?;
        let mut response = [0; 512];
        let length = timeout(TIMEOUT, socket.recv(&mut response)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        // SERVFAIL passes, because the cluster DNS responds so until it knows the Services.
        match Message::from_vec(&response[..length]).map(|message| message.metadata.response_code) {
            Ok(ResponseCode::NXDomain | ResponseCode::Refused) => {
                Err(io::Error::other("another server responds, which does not know the cluster's domain"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::OpCode;

    use super::*;

    #[tokio::test]
    async fn probe_fails_if_the_server_does_not_know_the_clusters_domain() {
        let health = health::Health::default();
        let mut probe = DnsProbe::new(health.check("dns-from-pods", ""), "cluster.local", "");
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for (code, fails) in [
            (ResponseCode::NXDomain, true),
            (ResponseCode::NoError, false),
            (ResponseCode::Refused, true),
            (ResponseCode::ServFail, false),
        ] {
            let responding = async {
                let (_, client) = server.recv_from(&mut [0; 512]).await.unwrap();
                let mut message = Message::response(0, OpCode::Query);
                message.metadata.response_code = code;
                server.send_to(&message.to_vec().unwrap(), client).await.unwrap();
            };
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            tokio::join!(probe.run(socket, server.local_addr().unwrap()), responding);
            assert_eq!(probe.is_failing(), fails, "{code:?}");
        }
    }
}
