//! Measures how soon a machine's health checks report a fault that it can detect, or how soon it repairs the damage.
//!
//! The health endpoint is queried on the machine itself, so that no network fault hides the response.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::Kind;
use super::on_node::{CONTAINERD, DNS, bridges, first_words, named, shell};
use crate::check::recovery::HEALTH_LIMIT;
use crate::cluster::{API_PORT, Cluster};
use crate::history::{Noticed, Symptom};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const AGENT_HEALTH: &str = "http://127.0.0.1:10248/healthz";

/// The expected symptoms of a fault: the machines that can detect it, the health checks that should fail, and the state before the fault.
pub struct Expected {
    kind: Kind,
    /// The names of the health checks that can detect the fault. At least one of them must fail.
    checks: &'static [&'static str],
    hosts: Vec<usize>,
    /// The node's state before the fault, as [`state`] lists it: the processes, routes or other items that the fault will remove. It is
    /// `None` unless the node can repair the fault by itself.
    before: Option<BTreeSet<String>>,
}

/// Returns the symptoms to expect of a fault, or `None` if no machine can detect it. Call it just before the fault is injected.
pub async fn expect(cluster: &Cluster, kind: Kind, targets: &[usize]) -> Result<Option<Expected>> {
    let masters = cluster.members.len();
    let node = || vec![cluster.agent_host(targets[0])];
    let others = || (0..masters).filter(|m| !targets.contains(m)).collect();
    let (hosts, checks): (Vec<usize>, &[&str]) = match kind {
        Kind::Isolate | Kind::CutOff | Kind::OneWay if masters > 1 => (targets.into(), &["etcd"]),
        Kind::Kill | Kind::Pause if 2 * targets.len() >= masters => (others(), &["etcd"]),
        Kind::FullDisk | Kind::FullInodes => (targets.into(), &["disk"]),
        Kind::NodeFullDisk | Kind::NodeFullInodes => (node(), &["disk"]),
        Kind::LinkFlap => (node(), &["routes", "api-server"]),
        Kind::FlushRoutes => (node(), &["routes", "peer-routes", "pod-network"]),
        Kind::FlushRules => (node(), &["proxy", "pod-network"]),
        Kind::DeleteBridge => (node(), &["pod-network"]),
        Kind::KillDns => (node(), &["dns"]),
        Kind::KillContainerd | Kind::PauseContainerd | Kind::ReplaceContainerd => (node(), &["runtime"]),
        _ => return Ok(None),
    };
    let before = state(cluster, kind, targets[0]).await?;
    Ok(Some(Expected { kind, checks, hosts, before }))
}

/// Returns the name of the process that a fault targets, if it targets one.
fn victim(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::KillDns => Some(DNS),
        Kind::KillContainerd | Kind::PauseContainerd | Kind::ReplaceContainerd => Some(CONTAINERD),
        _ => None,
    }
}

/// Lists the things on the node that a fault of this `kind` removes, such as processes, routes, bridges or nftables tables, as they are
/// now. Returns `None` for a fault that a node cannot repair.
async fn state(cluster: &Cluster, kind: Kind, node: usize) -> Result<Option<BTreeSet<String>>> {
    let host = cluster.agent_host(node);
    let things = match (kind, victim(kind)) {
        (_, Some(name)) => {
            let found = named(cluster, node, name).into_iter();
            found.map(|process| process.0.to_string()).collect()
        }
        (Kind::FlushRoutes, _) => first_words(&cluster.network.hosts[host].ip("route")?),
        (Kind::DeleteBridge, _) => bridges(cluster, host)?,
        (Kind::FlushRules, _) => {
            let script = "nft list tables && cat /proc/sys/net/ipv4/ip_forward";
            let listed = shell(cluster, host, script).await?;
            listed.lines().map(str::to_owned).collect()
        }
        _ => return Ok(None),
    };
    Ok(Some(things.into_iter().collect()))
}

impl Expected {
    /// Observes how the machines react to the fault. Call it after injecting the fault, which must last until this returns.
    pub async fn observe(&self, cluster: &Cluster, at: Duration) -> Result<Vec<Symptom>> {
        let struck = Instant::now();
        let one = async |host: &usize| {
            let noticed = self.wait(cluster, *host, struck).await?;
            let machine = cluster.members.iter().chain(&cluster.agents).nth(*host);
            anyhow::Ok(Symptom {
                at,
                fault: self.kind.to_string(),
                machine: machine.map(|one| one.name.clone()).unwrap_or_default(),
                noticed,
            })
        };
        try_join_all(self.hosts.iter().map(one)).await
    }

    async fn wait(&self, cluster: &Cluster, host: usize, struck: Instant) -> Result<Noticed> {
        loop {
            let after = struck.elapsed();
            if self.is_repaired(cluster, host).await? {
                return Ok(Noticed::Repaired(after));
            }
            // A machine that another fault has stopped does not look healthy either.
            let Some(health) = health(cluster, host).await else {
                return Ok(Noticed::Shown(after));
            };
            let fails = |check: &&str| health.contains(&format!("[-]{check}"));
            if self.checks.iter().any(fails) {
                return Ok(Noticed::Shown(after));
            }
            if after > HEALTH_LIMIT {
                return Ok(Noticed::Not { health });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn is_repaired(&self, cluster: &Cluster, host: usize) -> Result<bool> {
        let Some(before) = &self.before else {
            return Ok(false);
        };
        let now = state(cluster, self.kind, host - cluster.members.len()).await?;
        let now = now.unwrap_or_default();
        Ok(match victim(self.kind) {
            Some(_) => !now.is_subset(before),
            None => now.is_superset(before),
        })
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
