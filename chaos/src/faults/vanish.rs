//! Makes a member vanish without closing its connections, and checks that the others return to their resting size.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testbed::{output_async, until};

use crate::cluster::{Cluster, Level, Member, PEER_PORT};
use crate::failover::LIMIT;

const POWER_CUTS: usize = 4;
/// The time within which the kernel ends an idle connection whose peer has vanished, and a margin.
const KEEPALIVE_LIMIT: Duration = Duration::from_secs(170);
/// How much a member's descriptors and threads vary with its clients, files and blocking work.
const SPARE_DESCRIPTORS: usize = 48;
const SPARE_THREADS: usize = 24;
/// The most that a log holds between checkpoints, with its kept and spare segments.
const LOG_BYTES: u64 = 128 << 20;

/// What a member's process holds.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    /// The connections that it has accepted at its peer port. Each has a task of its own.
    peer_connections: usize,
    descriptors: usize,
    threads: usize,
    log_bytes: u64,
}

impl Size {
    fn of(member: &Member, log: &Path) -> Result<Self> {
        let process = Path::new("/proc").join(member.pid().context("the member does not run")?.to_string());
        let count = |folder| anyhow::Ok(std::fs::read_dir(process.join(folder))?.count());
        let port = format!(":{PEER_PORT:04X}");
        let is_accepted = |line: &&str| matches!(Vec::from_iter(line.split_whitespace())[..], [_, local, _, "01", ..] if local.ends_with(&port));
        Ok(Self {
            peer_connections: std::fs::read_to_string(process.join("net/tcp"))?.lines().filter(is_accepted).count(),
            descriptors: count("fd")?,
            threads: count("task")?,
            log_bytes: std::fs::read_dir(log)?.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum(),
        })
    }

    /// Returns whether this is the size of a member at rest, which had the size `before` earlier and has `peers` other members.
    fn rests(self, before: Self, peers: usize) -> bool {
        self.peer_connections <= 2 * peers
            && self.descriptors <= before.descriptors + SPARE_DESCRIPTORS
            && self.threads <= before.threads + SPARE_THREADS
            && self.log_bytes <= LOG_BYTES
    }
}

/// Cuts the link and the power of `target` several times. Fails unless the other members return to their resting size.
pub async fn strike(cluster: &mut Cluster, target: usize) -> Result<()> {
    let count = cluster.members.len();
    for number in 0..count {
        cluster.await_response(number, LIMIT).await?;
    }
    let size = |cluster: &Cluster, number: usize| {
        let member = &cluster.members[number];
        let store = match cluster.level() {
            Level::Store => "",
            _ if cluster.is_witness(number) => "witness/store",
            _ => "server/store",
        };
        Size::of(member, &member.data().join(store).join("log"))
    };
    let others = Vec::from_iter((0..count).filter(|number| *number != target));
    let before = others.iter().map(|number| size(cluster, *number)).collect::<Result<Vec<_>>>()?;
    for _ in 0..POWER_CUTS {
        cut_power(cluster, target).await?;
        cluster.start_member(target)?;
        cluster.await_response(target, LIMIT).await?;
    }
    for (number, before) in others.into_iter().zip(before) {
        until(KEEPALIVE_LIMIT, async || {
            let now = size(cluster, number)?;
            ensure!(
                now.rests(before, count - 1),
                "m{number} has not returned to its resting size: {before:?}, then {now:?}"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Kills a member without a link, and restores the link only once its host has given up closing the connections.
async fn cut_power(cluster: &mut Cluster, target: usize) -> Result<()> {
    let host = &cluster.network.hosts[target];
    let shell = async |line| output_async(tokio::process::Command::from(host.command("sh")).args(["-c", line])).await;
    shell("echo 1 >/proc/sys/net/ipv4/tcp_orphan_retries").await?;
    host.set_plugged(false)?;
    cluster.members[target].kill().await?;
    until(LIMIT, async || {
        let closing = shell("ss -Htn state fin-wait-1 state last-ack state closing").await?;
        ensure!(closing.trim().is_empty(), "still closing: {closing}");
        Ok(())
    })
    .await?;
    host.set_plugged(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_rests_only_if_nothing_has_piled_up() {
        let before = Size { peer_connections: 4, descriptors: 100, threads: 20, log_bytes: 8 << 20 };
        assert!(Size { descriptors: 110, threads: 24, ..before }.rests(before, 2));
        for grown in [
            Size { peer_connections: 5, ..before },
            Size { descriptors: 200, ..before },
            Size { threads: 60, ..before },
            Size { log_bytes: 1 << 30, ..before },
        ] {
            assert!(!grown.rests(before, 2), "{grown:?}");
        }
    }
}
