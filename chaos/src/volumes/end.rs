//! The final checks of the volume workload: all pods run again, and nothing is left once they are deleted.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::Value as Json;
use testbed::until;

use super::objects::{DEPLOYMENTS, STATEFUL_SETS};
use super::{CALL_LIMIT, VOLUMES, Working, journal, journal_of, read};
use crate::cluster::{Api, Cluster, Member};
use crate::failover::PODS;
use crate::history::{History, MemberEnd};
use crate::{baseline, recovery};

const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
/// The time after the last fault within which the cluster must converge. It allows for the 40 s that the cluster needs to react to a lost
/// node.
const CONVERGE_LIMIT: Duration = Duration::from_secs(120);

pub async fn collect(cluster: &mut Cluster, mut working: Working) -> Result<History> {
    let mut members = Vec::new();
    for number in 0..cluster.members.len() {
        let back = cluster.await_response(number, CONVERGE_LIMIT).await;
        members.push(MemberEnd::of(&cluster.members[number].name, back));
    }
    members.push(MemberEnd::of("every node", cluster.await_nodes().await));
    working.stopping.set(true);
    while let Some(ended) = working.clients.join_next().await {
        ended?;
    }
    let mut api = cluster.api(0)?;
    let run = until(CONVERGE_LIMIT, async || all_run(&mut api, &cluster.agents).await).await;
    members.push(MemberEnd::of("every pod", run));
    let told = std::fs::read_to_string(journal_of(&journal(cluster)?))?;

    working.host.add_disk()?;
    for path in [STATEFUL_SETS, DEPLOYMENTS, PODS, CLAIMS, recovery::OBJECTS] {
        api.ok(Method::DELETE, path, "", CALL_LIMIT).await?;
    }
    let gone = until(CONVERGE_LIMIT, async || nothing_is_left(&mut api).await).await;
    members.push(MemberEnd::of("the end of every claim and volume", gone));
    for agent in &cluster.agents {
        let left = until(CONVERGE_LIMIT, async || nothing_is_mounted(&agent.data())).await;
        members.push(MemberEnd::of(format!("{} without mounts", agent.name), left));
    }
    let restored = until(CONVERGE_LIMIT, async || baseline::is_restored(cluster)).await;
    members.push(MemberEnd::of("the machine's baseline", restored));
    members.push(MemberEnd::of("what is the host's", working.host.is_intact()));
    Ok(History { members, volumes: read(&told)?, ..History::default() })
}

async fn items(api: &mut Api, path: &str) -> Result<Vec<Json>> {
    let list: Json = serde_json::from_slice(&api.get(path, CALL_LIMIT).await?)?;
    Ok(list["items"].as_array().context("items")?.clone())
}

/// Checks that every desired pod is running, that every claim is bound, and that no volume exists without a claim.
async fn all_run(api: &mut Api, agents: &[Member]) -> Result<()> {
    for path in [STATEFUL_SETS, DEPLOYMENTS] {
        for object in items(api, path).await? {
            let wanted = object["spec"]["replicas"].as_u64();
            let ready = object["status"]["readyReplicas"].as_u64();
            let name = &object["metadata"]["name"];
            ensure!(ready.unwrap_or(0) == wanted.unwrap_or(1), "{name}: {}", object["status"]);
        }
    }
    for (path, phase) in [(PODS, "Running"), (CLAIMS, "Bound"), (VOLUMES, "Bound")] {
        for object in items(api, path).await? {
            let (meta, status) = (&object["metadata"], &object["status"]);
            let stays = meta["deletionTimestamp"].is_null();
            let is_settled = status["phase"] == phase || recovery::was_rejected(&object, agents);
            ensure!(stays && is_settled, "{}: {status}", meta["name"]);
        }
    }
    Ok(())
}

async fn nothing_is_left(api: &mut Api) -> Result<()> {
    for path in [PODS, CLAIMS, VOLUMES] {
        let left = items(api, path).await?;
        let names: Vec<&Json> = left.iter().map(|item| &item["metadata"]["name"]).collect();
        ensure!(names.is_empty(), "{path}: {names:?}");
    }
    Ok(())
}

/// Checks that no pod volume is mounted, and that no loop device uses a file of this agent.
pub fn nothing_is_mounted(data: &Path) -> Result<()> {
    let data = data.display().to_string();
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let left: Vec<&str> = places.filter(|place| place.starts_with(&data) && place.contains("/volumes/")).collect();
    ensure!(left.is_empty(), "mounted: {left:?}");
    for device in std::fs::read_dir("/sys/block")? {
        let file = device?.path().join("loop/backing_file");
        // Other devices have none.
        let file = std::fs::read_to_string(file).unwrap_or_default();
        ensure!(!file.starts_with(&data), "a loop device has {file}");
    }
    Ok(())
}
