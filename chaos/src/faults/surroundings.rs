//! Faults of a cluster's surroundings, which leave all its processes running. No symptom is expected: the cluster may cope with such a
//! fault or report it, and the fault lasts until the probe can tell that it does neither.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use hyper::Method;
use serde_json::json;
use testbed::probe::{NAMESPACE, Prober, UNREPORTED_LIMIT};
use testbed::run;
use tokio::time::sleep;

use super::{Kind, partial};
use crate::cluster::{Api, Cluster};
use crate::volumes::asked;
use crate::{probe, recovery};

/// The minimum duration of a fault.
const HOLD: Duration = UNREPORTED_LIMIT.saturating_add(Duration::from_secs(15));
const CALL_LIMIT: Duration = Duration::from_secs(5);
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
/// The rules of a cloud's network, which carries no packets with pods' addresses, and whose firewall lacks the port of VXLAN.
const BLOCKED_TUNNEL: &str = "ip saddr 10.42.0.0/16 drop; ip daddr 10.42.0.0/16 drop; udp dport 8472 drop";
const PATH_MTU: u32 = 1300;
const DEFAULT_GSO_SEGMENTS: u32 = 65535;
/// The commands that give a machine an interface like Vagrant's first one: it has the default route, and the same address everywhere.
const SECOND_INTERFACE: [&str; 4] = [
    "link add eth1 up type veth peer name wan",
    "link set wan up",
    "addr add 10.0.2.15/24 dev eth1",
    "route replace default via 10.0.2.2",
];
/// How long the cables are out, so that another cluster finds the addresses unused.
const UNPLUGGED: Duration = Duration::from_secs(5);

impl Kind {
    pub fn is_of_surroundings(self) -> bool {
        matches!(
            self,
            Self::BlockedTunnel | Self::WrongMtu | Self::SecondInterface | Self::DeadWebhook | Self::SecondCluster
        )
    }
}

/// Injects a fault, holds it, and reverts it.
pub async fn strike(cluster: &mut Cluster, kind: Kind, prober: &Prober) -> Result<()> {
    match kind {
        Kind::BlockedTunnel => filter_lan(cluster, prober, BLOCKED_TUNNEL).await,
        Kind::WrongMtu => wrong_mtu(cluster, prober).await,
        Kind::SecondInterface => second_interface(cluster, prober).await,
        Kind::DeadWebhook => dead_webhook(cluster, prober).await,
        Kind::SecondCluster => second_cluster(cluster, prober).await,
        other => bail!("{other} is no fault of the surroundings"),
    }
}

async fn hold(cluster: &mut Cluster, prober: &Prober) -> Result<()> {
    sleep(HOLD).await;
    probe::verdict(cluster, prober).await.map(drop)
}

/// Holds nftables `rules` in the LAN's bridge, where no machine sees them. A run with nodes has that bridge in a sandbox.
async fn filter_lan(cluster: &mut Cluster, prober: &Prober, rules: &str) -> Result<()> {
    let nft = |input: &str| run(Command::new("nft").args(["-f", "-"]), input)?.ok().map(drop);
    nft(&format!("table bridge lan {{ chain pass {{ type filter hook forward priority 0; {rules}; }}; }}\n"))?;
    hold(cluster, prober).await?;
    nft("delete table bridge lan\n")
}

async fn wrong_mtu(cluster: &mut Cluster, prober: &Prober) -> Result<()> {
    let masters = (0..cluster.members.len()).map(|master| cluster.address(master));
    let spared =
        Vec::from_iter(masters.chain([cluster.network.api_vip()]).map(|address| address.to_string())).join(",");
    // With offloading, the bridge would see many small packets as a large one.
    on_nodes(cluster, "link set eth0 gso_max_segs 1")?;
    let rule = format!("ip saddr != {{ {spared} }} ip daddr != {{ {spared} }} ip length > {PATH_MTU} drop");
    filter_lan(cluster, prober, &rule).await?;
    on_nodes(cluster, &format!("link set eth0 gso_max_segs {DEFAULT_GSO_SEGMENTS}"))
}

async fn second_interface(cluster: &mut Cluster, prober: &Prober) -> Result<()> {
    SECOND_INTERFACE.iter().try_for_each(|arguments| on_nodes(cluster, arguments))?;
    let before = Vec::from_iter(cluster.agents.iter().map(|agent| agent.arguments.clone()));
    for agent in &mut cluster.agents {
        agent.kill().await?;
        agent.arguments.retain(|argument| !argument.starts_with("--node-ip="));
    }
    cluster.start_all()?;
    hold(cluster, prober).await?;
    for (agent, arguments) in cluster.agents.iter_mut().zip(before) {
        agent.kill().await?;
        agent.arguments = arguments;
    }
    on_nodes(cluster, "link del eth1")
}

/// Runs `ip` on every node.
fn on_nodes(cluster: &Cluster, arguments: &str) -> Result<()> {
    (0..cluster.agents.len())
        .try_for_each(|node| cluster.network.hosts[cluster.agent_host(node)].ip(arguments).map(drop))
}

async fn dead_webhook(cluster: &mut Cluster, prober: &Prober) -> Result<()> {
    let configuration = json!({
        "metadata": {"name": "dead"},
        "webhooks": [{
            "name": "dead.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {"service": {"namespace": NAMESPACE, "name": "uninstalled"}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
            // The controllers of other workloads would back off for longer than their checkers wait.
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
        }],
    });
    asked(cluster, async |api: &mut Api| recovery::create(api, WEBHOOKS, &configuration).await).await?;
    hold(cluster, prober).await?;
    asked(cluster, async |api: &mut Api| api.ok(Method::DELETE, WEBHOOKS, "", CALL_LIMIT).await.map(drop)).await
}

async fn second_cluster(cluster: &mut Cluster, prober: &Prober) -> Result<()> {
    let mut holders = cluster.serving();
    if !cluster.agents.is_empty() {
        holders = cluster.agent_host(0)..cluster.agent_host(cluster.agents.len());
        partial::replace_pod(cluster, 0).await?;
        prober.set_load_balancer(Some(format!("http://{}", cluster.network.pool_address())));
    }
    let neighbour = cluster.start_neighbour().await?;
    cluster.network.hosts[holders.clone()].iter().try_for_each(|host| host.set_plugged(false))?;
    sleep(UNPLUGGED).await;
    cluster.network.hosts[holders].iter().try_for_each(|host| host.set_plugged(true))?;
    hold(cluster, prober).await?;
    cluster.remove_neighbour(neighbour).await?;
    // The load balancer must come back too.
    probe::settles(cluster, prober).await?;
    prober.set_load_balancer(None);
    partial::remove_pod(cluster).await
}
