//! The invariants of the fleet benchmark: Deployments complete, no node is marked as lost, and every dropped Event is counted.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use testbed::until;

use super::REPLICAS;
use super::client::Client;
use super::objects::{DEPLOYMENTS, NAMESPACE};
use crate::Connection;

const PAGE: usize = 5000;
/// How long to wait for Events, which are written later than the work that they report.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(120);
const DROPPED_EVENTS: &str = "xebec_events_dropped";

#[derive(Deserialize)]
struct Page<T> {
    metadata: Value,
    items: Vec<T>,
}

#[derive(Deserialize)]
struct Object {
    status: Value,
}

/// Lists objects, and returns the number for which `counts` returns true.
async fn count<T: DeserializeOwned>(
    connection: &Connection,
    path: &str,
    fields: &str,
    counts: impl Fn(&T) -> bool,
) -> Result<usize> {
    let (mut count, mut next) = (0, String::new());
    loop {
        let page = connection.get(&format!("{path}?fieldSelector={fields}&limit={PAGE}&continue={next}")).await?;
        let page: Page<T> = serde_json::from_slice(&page)?;
        count += page.items.iter().filter(|item| counts(item)).count();
        next = page.metadata["continue"].as_str().unwrap_or_default().into();
        if next.is_empty() {
            return Ok(count);
        }
    }
}

pub async fn complete_deployments(connection: &Connection, generation: usize) -> Result<usize> {
    count(connection, DEPLOYMENTS, "", |Object { status }| {
        let replicas = ["replicas", "updatedReplicas", "availableReplicas"];
        status["observedGeneration"] == generation && replicas.iter().all(|field| status[field] == REPLICAS)
    })
    .await
}

/// Checks that no node was ever marked as lost. The simulated kubelets write their status only once, so such a node would still show it.
pub async fn nodes(connection: &Connection, nodes: usize) -> Result<()> {
    let ready = count(connection, "/api/v1/nodes", "", |Object { status }| {
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        conditions.any(|one| one["type"] == "Ready" && one["status"] == "True")
    })
    .await?;
    ensure!(ready == nodes, "only {ready} of {nodes} nodes stayed Ready");
    println!("  all {nodes} nodes stayed Ready");
    Ok(())
}

/// Checks that each pod has its `Scheduled` Event, or that the masters have counted the missing Events as dropped. A server without that
/// metric may lose Events.
pub async fn events(client: &Client, masters: usize, pods: usize) -> Result<()> {
    let path = format!("{NAMESPACE}/events");
    until(EVENTS_TIMEOUT, async || {
        let stored = count(client.connection(0), &path, "reason%3DScheduled", |_: &IgnoredAny| true).await?;
        let mut metrics = String::new();
        for master in 0..masters {
            metrics += &String::from_utf8_lossy(&client.connection(master).get("/metrics").await?);
        }
        let series = metrics.lines().filter(|line| line.starts_with(DROPPED_EVENTS));
        let dropped: usize = series.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum();
        let found = format!(
            "{stored} of {pods} pods have their Event Scheduled; {dropped} Events of any kind are counted as dropped"
        );
        ensure!(stored + dropped >= pods || !metrics.contains(DROPPED_EVENTS), "{found}");
        println!("  {found}");
        Ok(())
    })
    .await
}
