//! Faults that hit one node with real containers.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use nix::sys::signal::Signal;
use testbed::{ProcessId, Random, Resource, output_async};
use tokio::time::{sleep, timeout};

use super::Kind;
use super::act::{FLAP_EVERY, LARGE_CLOCK_STEPS};
use crate::cluster::Cluster;
use crate::volumes;

/// The process name of containerd.
const CONTAINERD: &str = "containerd";
const DNS: &str = "xebec-dns";
const REFILL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn strike(cluster: &mut Cluster, kind: Kind, node: usize, mut random: Random) -> Result<()> {
    cluster.agents[node].had_full_disk |= matches!(kind, Kind::NodeFullDisk | Kind::NodeFullInodes);
    let host = cluster.agent_host(node);
    let signal = |name, signal| named(cluster, node, name).iter().for_each(|one| one.signal(signal));
    match kind {
        Kind::Agent => cluster.agents[node].kill().await?,
        Kind::Containers => volumes::kill_databases(cluster, node)?,
        Kind::Reboot => cluster.halt_node(node).await?,
        Kind::PowerCut => cluster.cut_power(node).await?,
        Kind::Drain => volumes::drain(cluster, node).await?,
        Kind::LinkFlap => flap(cluster, host, random.between(0, 2)).await?,
        Kind::FlushRoutes => {
            cluster.network.hosts[host].ip("route flush table main")?;
            cluster.network.hosts[host].link_up()?;
        }
        Kind::FlushRules => {
            let script = "nft flush ruleset && echo 0 >/proc/sys/net/ipv4/ip_forward";
            shell(cluster, host, script).await?;
        }
        Kind::DeleteBridge => {
            for bridge in bridges(cluster, host)? {
                cluster.network.hosts[host].ip(&format!("link del {bridge}"))?;
            }
        }
        Kind::KillDns => signal(DNS, Signal::SIGKILL),
        Kind::KillContainerd => signal(CONTAINERD, Signal::SIGKILL),
        Kind::PauseContainerd => signal(CONTAINERD, Signal::SIGSTOP),
        Kind::ReplaceContainerd => cluster.replace_containerd(node)?,
        Kind::NodeFullDisk => cluster.agents[node].disk().fill(Resource::Bytes),
        Kind::NodeFullInodes => cluster.agents[node].disk().fill(Resource::Inodes),
        Kind::NodeClock => cluster.agents[node].preload().set_clock(*random.pick(&LARGE_CLOCK_STEPS))?,
        other => bail!("{other} is no fault of a node"),
    }
    Ok(())
}

/// Runs `work`, and meanwhile keeps the node's disk full if the fault has filled it. Each pod that ends frees its volume and its files,
/// which would heal the fault before the node has looked at its disk.
pub async fn sustain<T>(cluster: &Cluster, kind: Kind, node: usize, work: impl Future<Output = T>) -> T {
    let resource = match kind {
        Kind::NodeFullDisk => Resource::Bytes,
        Kind::NodeFullInodes => Resource::Inodes,
        _ => return work.await,
    };
    let mut work = std::pin::pin!(work);
    loop {
        match timeout(REFILL_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_) => cluster.agents[node].disk().fill(resource),
        }
    }
}

/// Reverts the faults that a node cannot repair by itself.
pub fn heal(cluster: &Cluster, node: usize) -> Result<()> {
    let agent = &cluster.agents[node];
    agent.disk().empty();
    agent.preload().reset()?;
    cluster.network.hosts[cluster.agent_host(node)].link_up()
}

async fn flap(cluster: &Cluster, host: usize, times: u64) -> Result<()> {
    let down = || cluster.network.hosts[host].ip("link set eth0 down").map(drop);
    for _ in 0..times {
        down()?;
        sleep(FLAP_EVERY).await;
        cluster.network.hosts[host].link_up()?;
        sleep(FLAP_EVERY).await;
    }
    down()
}

/// The node's processes of this name.
fn named(cluster: &Cluster, node: usize, name: &str) -> Vec<ProcessId> {
    let all = cluster.node_processes(node).into_iter();
    all.filter(|process| process.is_named(name)).collect()
}

fn bridges(cluster: &Cluster, host: usize) -> Result<Vec<String>> {
    let listed = cluster.network.hosts[host].ip("-brief link show type bridge")?;
    Ok(listed.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect())
}

/// Runs a shell script on the host, and returns its output.
pub async fn shell(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    let mut command = cluster.network.command(host, Path::new("sh"));
    output_async(command.args(["-c", script])).await
}
