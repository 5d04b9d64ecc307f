//! The chaos workload that tests volumes on real nodes. It runs database pods, which each have their own volume and acknowledge a write
//! after they have synced it, and short-lived pods with new volumes. Some volumes are bound to their node, and others can move to another
//! node with their pod.
//!
//! Each database is only a shell script that writes numbers, so that it runs anywhere. All nodes are on this machine, so the databases
//! append their actions to one shared file, in chronological order.

mod driver;
mod end;
mod objects;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bench::Kubeconfig;
use hyper::Method;
use nix::sys::signal::Signal;
use serde_json::{Value as Json, json};
use testbed::{Random, processes, until};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::baseline::{self, HostProperty};
use crate::cluster::{Api, Cluster};
use crate::failover::PODS;
use crate::history::{Did, VolumeUse};
use crate::load::pause;
use crate::recovery;

pub use end::{collect, nothing_is_mounted};
pub use objects::{IMAGE, databases};

const CALL_LIMIT: Duration = Duration::from_secs(5);
const CHANGE_EVERY: Duration = Duration::from_secs(4);
const MAX_SCRATCH: u64 = 3;
/// The timeout for provisioning a volume, which allows for a busy machine.
const PROVISION_LIMIT: Duration = Duration::from_secs(20);
const VOLUMES: &str = "/api/v1/persistentvolumes";
const NODES: &str = "/api/v1/nodes";
/// The timeout for a node to carry out a request, which allows for a busy node.
const NODE_LIMIT: Duration = Duration::from_secs(60);

pub struct Working {
    _driver: driver::Driver,
    host: HostProperty,
    clients: JoinSet<()>,
    stopping: Rc<Cell<bool>>,
}

pub async fn start(cluster: &Cluster, random: &Random) -> Result<Working> {
    let journal = journal(cluster)?;
    std::fs::create_dir(&journal)?;
    let driver = driver::start(cluster).await?;
    let host = HostProperty::create(cluster)?;
    baseline::record(cluster)?;
    objects::create(&mut cluster.api(0)?, &journal, &host.folder, cluster.agents.len()).await?;
    recovery::start(cluster).await?;
    let masters = (0..cluster.members.len()).map(|number| cluster.kubeconfig(number));
    let stopping = Rc::new(Cell::new(false));
    let mut clients = JoinSet::new();
    let masters = masters.collect::<Result<_>>()?;
    clients.spawn_local(come_and_go(masters, random.fork(1), stopping.clone()));
    Ok(Working { _driver: driver, host, clients, stopping })
}

/// Returns the folder in which the database pods of the volume test log what they do with their volumes.
fn journal(cluster: &Cluster) -> Result<PathBuf> {
    Ok(std::path::absolute(cluster.folder().join("journal"))?)
}

/// Keeps scaling the scratch Deployment, whose pods have ephemeral volumes, to random sizes.
async fn come_and_go(masters: Vec<Kubeconfig>, mut random: Random, stopping: Rc<Cell<bool>>) {
    while !stopping.get() {
        let mut api = Api::new(random.pick(&masters).clone());
        let replicas = random.between(0, MAX_SCRATCH);
        // Whether it was taken shows in the end.
        let _ = objects::scale_scratch(&mut api, replicas).await;
        pause(&mut random, CHANGE_EVERY).await;
    }
}

/// Creates a pod with a new claim, and returns as soon as this master shows a volume for that claim. The claim is then probably not bound
/// yet.
pub async fn provisioned(cluster: &Cluster, master: usize, name: &str) -> Result<()> {
    let mut api = cluster.api(master)?;
    let list: Json = serde_json::from_slice(&api.get(VOLUMES, CALL_LIMIT).await?)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a version")?;
    let path = format!("{VOLUMES}?watch=1&resourceVersion={version}");
    let mut lines = cluster.api(master)?.watch(&path, CALL_LIMIT).await?;
    let pod = objects::scratch(name).to_string();
    api.ok(Method::POST, PODS, &pod, CALL_LIMIT).await?;
    let claim = objects::claim_of(name);
    let made = async {
        loop {
            let line: Json = lines.next().await?.context("the stream ended")?;
            ensure!(line["type"] != "ERROR", "{line}");
            if line["object"]["spec"]["claimRef"]["name"] == *claim {
                return Ok(());
            }
        }
    };
    timeout(PROVISION_LIMIT, made).await.context("no volume was made")?
}

/// Cordons the node and deletes its pods.
pub async fn drain(cluster: &Cluster, node: usize) -> Result<()> {
    let name = &cluster.agents[node].name;
    let pods = format!("{PODS}?fieldSelector=spec.nodeName%3D{name}");
    asked(cluster, async |api| {
        cordon(api, name, true).await?;
        api.ok(Method::DELETE, &pods, "", CALL_LIMIT).await.map(drop)
    })
    .await
}

/// Uncordons every node.
pub async fn uncordon(cluster: &Cluster) -> Result<()> {
    asked(cluster, async |api| {
        for agent in &cluster.agents {
            cordon(api, &agent.name, false).await?;
        }
        Ok(())
    })
    .await
}

async fn cordon(api: &mut Api, node: &str, closed: bool) -> Result<()> {
    let patch = json!({"spec": {"unschedulable": closed}}).to_string();
    let path = format!("{NODES}/{node}");
    api.ok(Method::PATCH, &path, &patch, CALL_LIMIT).await.map(drop)
}

/// Calls `ask` with an API client for one master after the other, until a call succeeds or the timeout expires.
pub async fn asked(cluster: &Cluster, ask: impl AsyncFn(&mut Api) -> Result<()>) -> Result<()> {
    let mut masters = (0..cluster.members.len()).cycle();
    until(NODE_LIMIT, async || {
        let master = masters.next().context("there are masters")?;
        ask(&mut cluster.api(master)?).await
    })
    .await
}

/// Kills the database processes on one node with SIGKILL.
pub fn kill_databases(cluster: &Cluster, node: usize) -> Result<()> {
    let marks = objects::marks(&journal(cluster)?, &cluster.agents[node].name);
    for process in processes::with_variables(&marks) {
        process.signal(Signal::SIGKILL);
    }
    Ok(())
}

/// Deletes the volume test's short-lived pods, because restoring a snapshot brings back pods whose volumes no longer exist.
pub async fn delete_scratch(cluster: &Cluster) -> Result<()> {
    let pods = format!("{PODS}?labelSelector=app%3D{}", objects::SCRATCH);
    let delete = async |api: &mut Api| api.ok(Method::DELETE, &pods, "", CALL_LIMIT).await.map(drop);
    asked(cluster, delete).await
}

/// Parses the log in which the test's database pods record what they do with their volumes. Each line has an action, a node, a pod, a claim
/// and a value.
pub fn read(journal: &str) -> Result<Vec<VolumeUse>> {
    let step = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let [what, node, pod, volume, value] = words[..] else {
            return None;
        };
        let value = value.parse();
        let did = match what {
            "open" => Did::Open(value.ok()),
            "wrote" => Did::Acknowledge(value.ok()?),
            _ => return None,
        };
        Some(VolumeUse { volume: volume.to_owned(), node: node.to_owned(), pod: pod.to_owned(), did })
    };
    let steps = journal.lines();
    let steps = steps.map(|line| step(line).with_context(|| format!("the journal says {line:?}")));
    steps.collect()
}

fn journal_of(folder: &Path) -> PathBuf {
    folder.join("log")
}
