//! Benchmarks scheduling: creates many pods at once in a cluster of fake nodes, and measures the time until the last pod is bound.

mod workload;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value;

use super::api::{ApiArgs, Setting, delete_all};
use super::connection::Connection;
use super::measure::{Row, run_all, timed};
use super::watch_events::WatchEvents;
pub use workload::Workload;
use workload::{APPLICATIONS, Collection, PODS};

const NODES: &str = "/api/v1/nodes";
/// The lowest acceptable scheduling rate, in pods per second.
const SLOWEST: usize = 100;
/// The part of a run's timeout that does not depend on the number of pods.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn run(setting: &Setting) -> Result<Row> {
    let ApiArgs { nodes, pods, workload, .. } = setting.args;
    let needed = if workload == Workload::AntiAffinity { pods.div_ceil(APPLICATIONS).max(1) } else { 1 };
    ensure!(nodes >= needed, "--nodes must be at least {needed} for these pods");
    let slots = pods.div_ceil(nodes);
    run_all(&setting.connections, setting.args.workers, nodes, move |c, n| make_node(c, n, slots)).await?;
    let mut created = Vec::new();
    for collection in workload.prerequisites(nodes, pods) {
        created.push(collection.path);
        create_all(setting, collection).await?;
    }
    // Controllers write to new nodes.
    super::cpu::at_rest(&setting.args.pid).await?;
    let list: Value = serde_json::from_slice(&setting.connections[0].get(&format!("{PODS}?limit=1")).await?)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list has a resourceVersion")?;
    let watcher = Connection::open(&setting.config).await?;
    let path = format!("{PODS}?watch=1&labelSelector=app&resourceVersion={version}");
    let response = watcher.send(Method::GET, &path, "", Bytes::new()).await?;
    let work = async {
        let create = run_all(&setting.connections, setting.args.workers, pods, move |c, n| async move {
            c.post(PODS, workload.pod(n).to_string().into()).await.map(drop)
        });
        let bound = count_bound(response, pods);
        let both = async { tokio::try_join!(create, bound) };
        let limit = BASE_TIMEOUT + Duration::from_secs((pods / SLOWEST) as u64);
        tokio::time::timeout(limit, both).await.context("pods were not bound in time")?.map(drop)
    };
    let ((), elapsed, used) = timed(&setting.args.pid, work).await?;
    delete_all(setting, PODS, pods).await?;
    for path in created.iter().rev() {
        setting.connections[0].call(Method::DELETE, &format!("{path}?labelSelector=bench"), "", Bytes::new()).await?;
    }
    delete_all(setting, NODES, nodes).await?;
    let upstream_rate = if workload == Workload::Plain { 430.0 } else { 0.0 };
    Ok(Row { name: "schedule", operations: pods, elapsed, used, latency: None, reference: (upstream_rate, 0.0) })
}

/// The few fields of a watch event that the benchmark reads. Parsing the whole event would cost the client a tenth of the machine's CPU.
#[derive(Deserialize)]
struct Event {
    object: Pod,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

#[derive(Deserialize)]
struct Spec {
    #[serde(rename = "nodeName")]
    node_name: Option<String>,
}

/// Reads the watch until `pods` distinct pods are bound to a node.
async fn count_bound(response: hyper::Response<hyper::body::Incoming>, pods: usize) -> Result<()> {
    let mut bound = std::collections::HashSet::new();
    let mut events = WatchEvents::new(response);
    while let Some(Event { object: pod }) = events.next().await? {
        if pod.spec.node_name.is_some() {
            bound.insert(pod.metadata.name);
        }
        if bound.len() >= pods {
            return Ok(());
        }
    }
    bail!("the watch ended after {} of {pods} bindings", bound.len())
}

async fn make_node(connection: Connection, number: usize, slots: usize) -> Result<()> {
    let node = Bytes::from(workload::node(number, slots).to_string());
    connection.post(NODES, node.clone()).await?;
    let path = format!("{NODES}/{}/status", workload::name(number));
    // Without a resourceVersion, so that controllers may write to the node meanwhile.
    connection.call(Method::PUT, &path, "application/json", node).await.map(drop)
}

async fn create_all(setting: &Setting, Collection { path, objects }: Collection) -> Result<()> {
    let count = objects.len();
    let create = move |connection: Connection, number: usize| {
        let body = Bytes::from(objects[number].to_string());
        async move { connection.post(path, body).await.map(drop) }
    };
    run_all(&setting.connections, setting.args.workers, count, create).await.map(drop)
}
