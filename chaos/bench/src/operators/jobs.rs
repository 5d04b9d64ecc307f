//! Jobs that run on simulated nodes, and that are removed as soon as they have finished.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hyper::Method;
use jiff::Timestamp;
use serde_json::{Value, json};
use testbed::until;
use tokio::time::{sleep, timeout};

use crate::WatchEvents;
use crate::fleet::{Client, Kubelets, Verb};
use crate::load::kinds::SHARDS;
use crate::load::objects::core;
use crate::load::{NAMESPACE, Session};

const NODES: usize = 3;
/// How long each pod of a Job runs. It is longer than the period for which a Job controller batches its work, so the controller sees every
/// state of the pod.
const RUN_TIME: Duration = Duration::from_secs(2);
/// The maximum time that the benchmark waits for the next change of any pod. It also limits the time between the removal of the last pod
/// and that of the last Job.
const STALL_LIMIT: Duration = Duration::from_secs(180);

/// Simulated nodes, which stop when this is dropped.
pub struct Nodes(Arc<Kubelets>);

impl Drop for Nodes {
    fn drop(&mut self) {
        self.0.stop.cancel();
    }
}

impl Nodes {
    pub async fn join(session: &Session) -> Result<Self> {
        let nodes = Self(Kubelets::new(Client::connect(&session.masters, NODES).await?));
        for number in 0..NODES {
            nodes.0.join(number).await?;
        }
        Ok(nodes)
    }

    /// Creates Jobs, and returns when all of them and their pods are gone.
    pub async fn run_jobs(&self, session: &Session, count: usize) -> Result<()> {
        let jobs = format!("/apis/batch/v1/namespaces/{NAMESPACE}/jobs");
        let watch = format!("{}?watch=true&resourceVersion=0", core("pods"));
        let pods = session.connection(0).send(Method::GET, &watch, "", Bytes::new()).await?;
        ensure!(pods.status().is_success(), "{watch}: {}", pods.status());
        let create =
            session.paced(count, 15.0, async |n| session.typed("cloudnative-pg", n).create(&jobs, &job(n)).await);
        let finished = tokio::try_join!(create, self.finish_pods(WatchEvents::new(pods), count));
        self.0.check()?;
        finished?;
        until(STALL_LIMIT, async || {
            let left: Value = serde_json::from_slice(&session.connection(0).get(&format!("{jobs}?limit=1")).await?)?;
            ensure!(left["items"][0].is_null(), "a finished Job is not removed");
            Ok(())
        })
        .await
    }

    /// Lets each running pod succeed, until `count` pods have been deleted.
    async fn finish_pods(&self, mut events: WatchEvents, count: usize) -> Result<()> {
        let (mut running, mut deleted) = (HashSet::new(), 0);
        while deleted < count {
            let event = timeout(STALL_LIMIT, events.next::<Value>()).await;
            let event = event.with_context(|| format!("only {deleted} of {count} Jobs have finished"))??;
            let event = event.context("the server ended the watch of pods")?;
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
            if event["type"] == "DELETED" {
                deleted += 1;
            } else if event["object"]["status"]["phase"] == "Running" && running.insert(name.to_owned()) {
                let (kubelets, path) = (self.0.clone(), core(&format!("pods/{name}/status")));
                self.0.spawn(async move {
                    sleep(RUN_TIME).await;
                    kubelets.client.write(0, Verb::StrategicPatch, &path, succeeded()).await
                });
            }
        }
        Ok(())
    }
}

fn job(number: usize) -> Value {
    let labels = json!({"shard": format!("s{}", number % SHARDS)});
    let container = json!({
        "name": "c", "image": "app:1", "args": ["dump", "--compress"], "env": [{"name": "BUCKET", "value": "s3://dumps"}],
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": format!("dump-{number}"), "labels": labels},
        "spec": {
            "ttlSecondsAfterFinished": 0,
            "template": {"metadata": {"labels": labels}, "spec": {"restartPolicy": "Never", "containers": [container]}},
        },
    })
}

fn succeeded() -> String {
    let now = format!("{:.0}", Timestamp::now());
    let conditions =
        ["ContainersReady", "Ready"].map(|name| json!({"type": name, "status": "False", "reason": "PodCompleted"}));
    let container = json!({
        "name": "c", "image": "app", "imageID": format!("sha256:{:064}", 1), "ready": false, "started": false, "restartCount": 0,
        "state": {"terminated": {"exitCode": 0, "reason": "Completed", "startedAt": now, "finishedAt": now}},
    });
    json!({"status": {"phase": "Succeeded", "conditions": conditions, "containerStatuses": [container]}}).to_string()
}
