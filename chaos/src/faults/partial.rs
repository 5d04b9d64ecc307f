//! Injects faults that leave a part of the cluster healthy, and records what a client of a load balancer's address sees meanwhile.
//!
//! Each fault is injected on the node that holds the address, while the Service's only pod is on another node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value as Json, json};
use testbed::{PacketLoss, output_async, until};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::Kind;
use crate::check::serving::{SERVING_LIMIT, STEADY};
use crate::cluster::{Api, Cluster, is_ready};
use crate::history::{PartialFailure, Sample};
use crate::volumes::asked;
use crate::{addresses, recovery};

const PODS: &str = "/api/v1/namespaces/kube-public/pods";
const INTERFACE: &str = "--network-interface=eth1";
const CALL_LIMIT: Duration = Duration::from_secs(5);
const SETUP_LIMIT: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the load balancer's address must be served without interruption, in tests of faults that must not move the address to another
/// node. It is longer than another node would need to notice the fault and take the address over, so an unwanted move would be seen.
const WITHOUT_MASTERS: Duration = Duration::from_secs(40);

impl Kind {
    pub(super) fn is_partial(self) -> bool {
        matches!(self, Self::NodeIsolate | Self::MastersDown) || self.needs_cable()
    }

    fn needs_cable(self) -> bool {
        matches!(self, Self::CableDown | Self::CablePeerOff)
    }
}

/// Injects a fault that leaves a part of the cluster healthy, records what a client of a load balancer address sees meanwhile, and then
/// reverts the fault.
pub async fn strike(cluster: &mut Cluster, kind: Kind) -> Result<PartialFailure> {
    ensure!(cluster.agents.len() > 1, "{kind} needs two nodes");
    if kind.needs_cable() {
        set_cable(cluster, true).await?;
    }
    let victim =
        until(SETUP_LIMIT, async || sample(cluster, 0).await.holder.context("no node holds the address")).await?;
    let healthy = usize::from(victim == 0);
    replace_pod(cluster, healthy).await?;
    until(SETUP_LIMIT, async || {
        let now = sample(cluster, healthy).await;
        ensure!(now.is_served && now.is_ready == Some(true), "before the fault: {now:?}");
        Ok(())
    })
    .await?;
    harm(cluster, kind, victim, healthy).await?;
    let must_stay = kind == Kind::MastersDown;
    let samples = watch(cluster, healthy, must_stay).await;
    cluster.network.hosts[cluster.agent_host(victim)].set_losses(&[])?;
    super::heal(cluster).await?;
    if kind.needs_cable() {
        set_cable(cluster, false).await?;
    }
    remove_pod(cluster).await?;
    Ok(PartialFailure { fault: kind.to_string(), must_stay, samples })
}

async fn harm(cluster: &mut Cluster, kind: Kind, victim: usize, healthy: usize) -> Result<()> {
    let host = cluster.agent_host(victim);
    if kind == Kind::MastersDown {
        for member in &mut cluster.members {
            member.kill().await?;
        }
    }
    if kind == Kind::NodeIsolate {
        let masters = (0..cluster.members.len()).map(|master| cluster.address(master));
        let drops = masters.chain([cluster.network.api_vip()]).map(|from| PacketLoss { from, percent: 100 });
        cluster.network.hosts[host].set_losses(&drops.collect::<Vec<_>>())?;
        // A rollout of which the holder does not hear.
        replace_pod(cluster, healthy).await?;
    }
    if kind == Kind::CablePeerOff {
        cluster.agents[victim].kill().await?;
        cluster.network.hosts[host].ip("link set eth0 down")?;
    }
    if kind.needs_cable() {
        cluster.network.hosts[cluster.agent_host(1 - healthy)].ip("link set eth1 down")?;
    }
    Ok(())
}

/// Restarts the first two nodes. If `is_plugged` is true, they are first connected by a direct link (a veth pair) that carries their pods'
/// traffic. Otherwise that link is removed.
async fn set_cable(cluster: &mut Cluster, is_plugged: bool) -> Result<()> {
    let hosts = [0, 1].map(|node| cluster.agent_host(node));
    for agent in &mut cluster.agents[..2] {
        agent.kill().await?;
        agent.arguments.retain(|argument| argument != INTERFACE);
        agent.arguments.extend(is_plugged.then(|| INTERFACE.to_owned()));
    }
    let network = &cluster.network;
    if !is_plugged {
        network.hosts[hosts[0]].ip("link del eth1")?;
        return cluster.start_all();
    }
    let other = network.hosts[hosts[1]].namespace().context("a namespace")?;
    network.hosts[hosts[0]].ip(&format!("link add eth1 type veth peer name eth1 netns {}", other.display()))?;
    for host in hosts {
        network.hosts[host].ip(&format!("addr add 192.0.2.{host}/24 dev eth1"))?;
        network.hosts[host].ip("link set eth1 up")?;
    }
    cluster.start_all()?;
    until(SETUP_LIMIT, async || {
        for host in hosts {
            let routes = cluster.network.hosts[host].ip("route")?;
            ensure!(routes.contains("via 192.0.2."), "the cable is not used: {routes}");
        }
        // The client's cache still has the holder of before the restart.
        let address = cluster.network.pool_address().to_string();
        output_async(Command::new("ip").args(["neigh", "flush", "to", &address])).await.map(drop)
    })
    .await
}

pub async fn remove_pod(cluster: &Cluster) -> Result<()> {
    asked(cluster, async |api: &mut Api| {
        api.ok(Method::DELETE, PODS, "", CALL_LIMIT).await?;
        let left: Json = serde_json::from_slice(&api.get(PODS, CALL_LIMIT).await?)?;
        ensure!(left["items"][0].is_null(), "the pod is still there");
        Ok(())
    })
    .await
}

/// Gives the load balancer a new pod on `node` as its only one.
pub async fn replace_pod(cluster: &Cluster, node: usize) -> Result<()> {
    remove_pod(cluster).await?;
    let mut pod = recovery::pod(addresses::SERVICE);
    pod["metadata"]["name"] = json!(addresses::SERVICE);
    pod["spec"]["nodeName"] = json!(cluster.agents[node].name);
    asked(cluster, async |api: &mut Api| recovery::create(api, PODS, &pod).await).await
}

/// Sends requests to the load balancer's address until they have succeeded without a failure for long enough, or until they still fail
/// after `SERVING_LIMIT`. Returns one sample for each request.
async fn watch(cluster: &Cluster, healthy: usize, must_stay: bool) -> Vec<Sample> {
    let (struck, mut failed, mut samples) = (Instant::now(), Duration::ZERO, Vec::new());
    loop {
        let after = struck.elapsed();
        let now = Sample { after, ..sample(cluster, healthy).await };
        if !now.is_served {
            failed = after;
        }
        samples.push(now);
        let steady = if must_stay { WITHOUT_MASTERS } else { STEADY };
        if after - failed >= steady || failed > SERVING_LIMIT {
            return samples;
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

async fn sample(cluster: &Cluster, healthy: usize) -> Sample {
    let address = cluster.network.pool_address().to_string();
    let arguments = ["--silent", "--fail", "--noproxy", "*", "--max-time", "4", &address];
    let is_served = output_async(Command::new("curl").args(arguments)).await.is_ok();
    let cached = output_async(Command::new("ip").args(["neigh", "show", &address])).await.unwrap_or_default();
    let mac = cached.split(' ').skip_while(|word| *word != "lladdr").nth(1);
    let has_mac = |node: &usize| {
        let link = cluster.network.hosts[cluster.agent_host(*node)].ip("link show eth0");
        link.ok().zip(mac).is_some_and(|(link, mac)| link.contains(mac))
    };
    let node = async {
        let path = format!("/api/v1/nodes/{}", cluster.agents[healthy].name);
        anyhow::Ok(serde_json::from_slice(&cluster.api(0)?.get(&path, CALL_LIMIT).await?)?)
    };
    Sample {
        after: Duration::ZERO,
        is_served,
        holder: (0..cluster.agents.len()).find(has_mac),
        is_ready: node.await.ok().as_ref().map(is_ready),
    }
}
