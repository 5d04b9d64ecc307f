//! Measures how soon a machine's health checks report a lost quorum, a full disk or a lost link. The probe cannot tell that, because these
//! faults are healed within seconds, and the other machines may hide them from users.
//!
//! The health endpoint is queried on the machine itself, so that no network fault hides the response.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Kind;
use super::on_node::shell;
use crate::check::recovery::HEALTH_LIMIT;
use crate::cluster::{API_PORT, Cluster};
use crate::history::{Noticed, Symptom};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const AGENT_HEALTH: &str = "http://127.0.0.1:10248/healthz";

/// The expected symptoms of a fault: the machines that can detect it, and the health checks that should fail.
pub struct Expected {
    kind: Kind,
    /// The names of the health checks that can detect the fault. At least one of them must fail.
    checks: &'static [&'static str],
    hosts: Vec<usize>,
}

/// Returns the symptoms to expect of a fault, or `None` if it is left to the probe.
pub fn expect(cluster: &Cluster, kind: Kind, targets: &[usize]) -> Option<Expected> {
    let masters = cluster.members.len();
    let node = || vec![cluster.agent_host(targets[0])];
    let others = || (0..masters).filter(|m| !targets.contains(m)).collect();
    let (hosts, checks): (Vec<usize>, &[&str]) = match kind {
        Kind::Isolate | Kind::CutOff | Kind::OneWay if masters > 1 => (targets.into(), &["etcd"]),
        Kind::Kill | Kind::Pause if 2 * targets.len() >= masters => (others(), &["etcd"]),
        Kind::FullDisk | Kind::FullInodes => (targets.into(), &["disk", "store-space"]),
        Kind::NodeFullDisk | Kind::NodeFullInodes => (node(), &["disk"]),
        Kind::LinkFlap => (node(), &["routes", "api-server"]),
        _ => return None,
    };
    Some(Expected { kind, checks, hosts })
}

impl Expected {
    /// Observes how the machines react to the fault. Call it after injecting the fault, which must last until this returns.
    pub async fn observe(&self, cluster: &Cluster, at: Duration) -> Vec<Symptom> {
        let struck = Instant::now();
        let one = async |host: &usize| {
            let noticed = self.wait(cluster, *host, struck).await;
            let machine = cluster.members.iter().chain(&cluster.agents).nth(*host);
            Symptom {
                at,
                fault: self.kind.to_string(),
                machine: machine.map(|one| one.name.clone()).unwrap_or_default(),
                noticed,
            }
        };
        join_all(self.hosts.iter().map(one)).await
    }

    async fn wait(&self, cluster: &Cluster, host: usize, struck: Instant) -> Noticed {
        loop {
            let after = struck.elapsed();
            // A machine that another fault has stopped does not look healthy either.
            let Some(health) = health(cluster, host).await else {
                return Noticed::Shown(after);
            };
            // A lack of space that all masters share leaves them ready.
            let mark = |check: &str| if check == "store-space" { '!' } else { '-' };
            let fails = |check: &&str| health.contains(&format!("[{}]{check}", mark(check)));
            if self.checks.iter().any(fails) {
                return Noticed::Shown(after);
            }
            if after > HEALTH_LIMIT {
                return Noticed::Not { health };
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the response of a master's `/readyz` or an agent's `/healthz`, or `None` if the host does not respond.
async fn health(cluster: &Cluster, host: usize) -> Option<String> {
    let url = if host < cluster.members.len() {
        format!("https://{}:{API_PORT}/readyz?verbose", cluster.address(host))
    } else {
        AGENT_HEALTH.to_owned()
    };
    let script = format!("curl --silent --insecure --noproxy '*' --max-time 5 '{url}'");
    shell(cluster, host, &script).await.ok()
}
