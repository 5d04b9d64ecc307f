//! Brings a new control plane into the state of one that has run for long, and verifies that it is in that state.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use testbed::Random;

use crate::Connection;
use crate::measure::run_all;

const MERGE_PATCH: &str = "application/merge-patch+json";
const MAPS: &str = "/api/v1/namespaces/journal/configmaps";
const FIRST_CHANGE: &str = "/apis/history.xebec.io/v1/namespaces/journal/changes?resource=configmaps&name=first";
const MAP_COUNT: usize = 500;
const WORKERS: usize = 50;
/// The number of changes that are written between two checks of whether the server's change journal is full.
const BATCH: usize = 4000;
const MOST_BATCHES: usize = 250;
/// The API path of the Events that the warm-up and the disk check write. They use Events because the change journal does not record those.
const EVENTS: &str = "/api/v1/namespaces/default/events";
const WARM_UP_VALUE_BYTES: usize = 200_000;

/// Writes changes until the server's change journal is full and drops the first of these changes. The changes are small, so that the
/// journal has as many entries as it can hold.
pub async fn fill_journal(to: &Connection) -> Result<()> {
    let named = |name: &str| Bytes::from(json!({"metadata": {"name": name}}).to_string());
    to.post("/api/v1/namespaces", named("journal")).await?;
    to.post(MAPS, named("first")).await?;
    let Some(is_recorded) = has_first_change(to).await? else {
        println!("  this server has no journal");
        return Ok(());
    };
    ensure!(is_recorded, "--full-journal: the server's journal records nothing");
    let connections = std::slice::from_ref(to);
    let create = move |to: Connection, n: usize| async move { to.post(MAPS, named(&format!("m{n}"))).await.map(drop) };
    run_all(connections, WORKERS, MAP_COUNT, create).await?;
    for batch in 1..=MOST_BATCHES {
        let change = move |to: Connection, n: usize| async move {
            let (path, patch) =
                (format!("{MAPS}/m{}", n % MAP_COUNT), json!({"data": {"change": format!("{batch}.{n}")}}));
            to.call(Method::PATCH, &path, MERGE_PATCH, patch.to_string().into()).await.map(drop)
        };
        run_all(connections, WORKERS, BATCH, change).await?;
        if has_first_change(to).await? == Some(false) {
            println!("  the journal is full after {} changes", batch * BATCH);
            return Ok(());
        }
    }
    bail!("--full-journal: the journal is not full after {} changes; lower --history-max-size", MOST_BATCHES * BATCH)
}

/// Returns whether the server's change journal still has an entry for the benchmark's ConfigMap `first`, or `None` if the server has no
/// journal.
async fn has_first_change(from: &Connection) -> Result<Option<bool>> {
    let response = from.send(Method::GET, FIRST_CHANGE, "", Bytes::new()).await?;
    let status = response.status();
    let body = response.into_body().collect().await?.to_bytes();
    if status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    ensure!(status.is_success(), "{FIRST_CHANGE}: {status}: {}", String::from_utf8_lossy(&body));
    let list: Value = serde_json::from_slice(&body)?;
    Ok(Some(!list["items"].as_array().context("the journal's response has no items")?.is_empty()))
}

/// Warms up the server by writing `megabytes` of values that neither compression nor delta encoding makes much smaller.
pub async fn warm_up(to: &Connection, megabytes: usize) -> Result<()> {
    let mut random = Random::new(0);
    let values = (0..megabytes * 1_000_000 / WARM_UP_VALUE_BYTES).map(|_| {
        let words = (0..WARM_UP_VALUE_BYTES * 3 / 4 / 8).flat_map(|_| random.next_u64().to_le_bytes());
        STANDARD.encode(words.collect::<Vec<u8>>())
    });
    rewrite_event(to, values).await.map(drop)
}

/// Fails unless the server's writes take at least the injected disk `delay`. The delay is injected by a preloaded library, which has no
/// effect on statically linked binaries and Go programs.
pub async fn verify_slow_disk(to: &Connection, delay: Duration) -> Result<()> {
    let fastest = rewrite_event(to, (0..20).map(|number| number.to_string())).await?;
    ensure!(
        fastest >= delay,
        "--sync-ms has no effect on this server: a write took {fastest:.1?}. It needs a dynamically linked Xebec, such as that of `make build`"
    );
    Ok(())
}

/// Creates an Event, patches one of its annotations to each of `values` in turn, and deletes the Event. Returns the duration of the fastest
/// patch.
async fn rewrite_event(to: &Connection, values: impl Iterator<Item = String>) -> Result<Duration> {
    let event = json!({"metadata": {"name": "bench"}, "involvedObject": {"kind": "ConfigMap", "namespace": "default", "name": "bench"}});
    to.post(EVENTS, event.to_string().into()).await?;
    let (path, mut fastest) = (format!("{EVENTS}/bench"), Duration::MAX);
    for value in values {
        let patch = format!(r#"{{"metadata":{{"annotations":{{"value":"{value}"}}}}}}"#);
        let start = Instant::now();
        to.call(Method::PATCH, &path, MERGE_PATCH, patch.into()).await?;
        fastest = fastest.min(start.elapsed());
    }
    to.call(Method::DELETE, &path, "", Bytes::new()).await?;
    Ok(fastest)
}
