//! Benchmarks scheduling: creates many pods at once in a cluster of fake nodes, and measures the time until the last pod is bound.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Setting, delete_all};
use super::connection::Connection;
use super::measure::{Row, run_all, timed};
use super::watch_events::WatchEvents;

const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/namespaces/bench/pods";
/// The lowest acceptable scheduling rate, in pods per second.
const SLOWEST: usize = 100;
/// The part of a run's timeout that does not depend on the number of pods.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn run(setting: &Setting) -> Result<Row> {
    let (nodes, pods) = (setting.args.nodes, setting.args.pods);
    run_all(&setting.connections, setting.args.workers, nodes, |c, n| async move { make_node(&c, n).await }).await?;
    // Controllers write to new nodes.
    super::cpu::at_rest(&setting.args.pid).await?;
    let list: Value = serde_json::from_slice(&setting.connections[0].get(&format!("{PODS}?limit=1")).await?)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list has a resourceVersion")?;
    let watcher = Connection::open(&setting.config).await?;
    let path = format!("{PODS}?watch=1&resourceVersion={version}");
    let response = watcher.send(Method::GET, &path, "", Bytes::new()).await?;
    let work = async {
        let create = run_all(&setting.connections, setting.args.workers, pods, |c, n| async move {
            c.post(PODS, pod(n).to_string().into()).await.map(drop)
        });
        let bound = count_bound(response, pods);
        let both = async { tokio::try_join!(create, bound) };
        let limit = BASE_TIMEOUT + Duration::from_secs((pods / SLOWEST) as u64);
        tokio::time::timeout(limit, both).await.context("pods were not bound in time")?.map(drop)
    };
    let ((), elapsed, used) = timed(&setting.args.pid, work).await?;
    delete_all(setting, PODS, pods).await?;
    delete_all(setting, NODES, nodes).await?;
    Ok(Row { name: "schedule", operations: pods, elapsed, used, latency: None, reference: (430.0, 0.0) })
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

async fn make_node(connection: &Connection, number: usize) -> Result<()> {
    let resources = json!({"cpu": "64", "memory": "256Gi", "pods": "1000"});
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": format!("b{number}"), "labels": {"kubernetes.io/hostname": format!("b{number}")}},
        "status": {
            "capacity": resources, "allocatable": resources,
            "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}],
        },
    });
    connection.post(NODES, node.to_string().into()).await?;
    let path = format!("{NODES}/b{number}/status");
    // Without a resourceVersion, so that controllers may write to the node meanwhile.
    connection.call(Method::PUT, &path, "application/json", node.to_string().into()).await.map(drop)
}

fn pod(number: usize) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("b{number}"), "labels": {"app": "bench"}},
        "spec": {
            "automountServiceAccountToken": false,
            // Fake nodes have no agent: whatever taints they get must not matter.
            "tolerations": [{"operator": "Exists"}],
            "containers": [{
                "name": "c", "image": "none",
                "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}},
            }],
        },
    })
}
