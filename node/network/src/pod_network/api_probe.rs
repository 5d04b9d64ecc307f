//! The health check `api-from-pods`. It connects to the Service `kubernetes` from a probe pod.
//!
//! Inspecting firewall rules can give a wrong result, and a firewall drops packets silently, so the check makes a real connection. It fails
//! only while the agent reaches a master, because another check reports when it does not.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use health::Check;
use tokio::net::TcpSocket;
use tokio::time::Instant;

use super::firewall::{INPUT, advice};
use super::plan::Subnet;
use super::probe_pod::{socket, try_connection};
use super::probes::FAILURE_THRESHOLD;

/// The number of connections that a probe of the API opens if the previous probe has failed. Several are needed because the connections are
/// spread over the masters, and a firewall may block only the master that runs on this node's machine.
const CONNECTIONS_AFTER_FAILURE: u32 = 12;
/// How long the node itself must have failed to connect to the Service before that is reported. The Service keeps a master that has died
/// for a while.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(20);

/// The probes that have failed in a row.
#[derive(Default)]
struct Failures {
    count: u32,
    /// How many of the latest ones failed although the node itself could connect.
    of_pods_alone: u32,
    since: Option<Instant>,
}

/// Why pods do not reach the API.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    PodNetwork,
    Endpoints,
}

impl Failures {
    /// Returns the number of connections that the next probe opens.
    fn connections(&self) -> u32 {
        if self.count == 0 { 1 } else { CONNECTIONS_AFTER_FAILURE }
    }

    /// Counts a failed probe, and returns the cause once it is not a passing one.
    fn add(&mut self, node_connects: bool, now: Instant) -> Option<Verdict> {
        self.count = self.count.saturating_add(1);
        self.of_pods_alone = if node_connects { self.of_pods_alone.saturating_add(1) } else { 0 };
        let since = *self.since.get_or_insert(now);
        if self.of_pods_alone >= FAILURE_THRESHOLD {
            Some(Verdict::PodNetwork)
        } else if self.count >= FAILURE_THRESHOLD && now - since >= ENDPOINTS_TIMEOUT {
            Some(Verdict::Endpoints)
        } else {
            None
        }
    }
}

impl Verdict {
    fn cause_and_fix(&self, target: SocketAddr, subnet: &Subnet, error: &io::Error) -> (String, String) {
        match self {
            Self::PodNetwork => (
                format!("pods cannot connect to the Service kubernetes at {target}, although the node can: {error}"),
                advice(INPUT, &[subnet.cluster_cidr]),
            ),
            Self::Endpoints => (
                format!("neither pods nor the node can connect to the Service kubernetes at {target}: {error}"),
                "let this node reach every address that `kubectl get endpoints kubernetes` lists, or correct the masters' \
                 --advertise-address; check that a service proxy runs"
                    .to_owned(),
            ),
        }
    }
}

pub(super) struct ApiProbe {
    check: Check,
    /// The address of the Service `kubernetes`.
    target: SocketAddr,
    failures: Failures,
}

impl ApiProbe {
    pub(super) fn new(check: Check, target: SocketAddr) -> ApiProbe {
        check.pass();
        ApiProbe { check, target, failures: Failures::default() }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures.count > 0
    }

    pub(super) fn pass(&mut self) {
        self.failures = Failures::default();
        self.check.pass();
    }

    /// Opens the sockets for one probe, in the caller's network namespace.
    pub(super) fn sockets(&self) -> io::Result<Vec<TcpSocket>> {
        (0..self.failures.connections()).map(|_| socket(self.target)).collect()
    }

    /// Connects the `sockets` of a pod in `subnet`, and updates the check. Returns a message if the check has begun to fail.
    pub(super) async fn run(
        &mut self,
        sockets: Vec<TcpSocket>,
        subnet: &Subnet,
        reaches_master: impl Fn() -> bool,
    ) -> Option<String> {
        let Some(error) = self.connect_all(sockets).await.err().filter(|_| reaches_master()) else {
            self.pass();
            return None;
        };
        let node_connects = async { self.connect_all(self.sockets()?).await }.await.is_ok();
        let (cause, fix) = self.failures.add(node_connects, Instant::now())?.cause_and_fix(self.target, subnet, &error);
        let message = self.check.passes().then(|| format!("{cause}. Fix: {fix}"));
        self.check.fail_with_fix(cause, fix);
        message
    }

    /// Connects one socket after the other, and fails with the first that cannot connect.
    async fn connect_all(&self, sockets: Vec<TcpSocket>) -> io::Result<()> {
        for socket in sockets {
            try_connection(socket, self.target).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::probes::RETRY;
    use super::*;

    #[test]
    fn firewall_that_blocks_one_of_several_masters_is_reported() {
        for masters in [2, 3, 5] {
            // The Service gives each connection to the next master, and the first master is blocked.
            let mut connects = (0..masters).cycle().map(|master| master != 0);
            let mut failures = Failures::default();
            let verdict = (0..FAILURE_THRESHOLD).find_map(|_| {
                let passes = (0..failures.connections()).all(|_| connects.next() == Some(true));
                assert!(!passes, "a probe has missed the blocked one of {masters} masters, which resets the count");
                failures.add(true, Instant::now())
            });
            assert_eq!(verdict, Some(Verdict::PodNetwork));
        }
    }

    #[test]
    fn lasting_failure_of_pods_is_reported_also_if_the_node_cannot_connect_either() {
        for (node_connects, first_reported, expected) in
            [(true, 4, Verdict::PodNetwork), (false, 10, Verdict::Endpoints)]
        {
            let mut failures = Failures::default();
            let start = Instant::now();
            let mut verdicts =
                (0..30).filter_map(|round| Some((round, failures.add(node_connects, start + RETRY * round)?)));
            assert_eq!(verdicts.next(), Some((first_reported, expected)));
        }
    }
}
