//! Gives back what is no longer used: the resource quota controller. Runs where the leader runs.
//!
//! What is made and changed is counted as it is written. This counts a namespace anew when something in it has gone or ended,
//! when a quota has changed, and all of them now and then.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, RawEvent, User, Verb};
use api_machinery::{ObjectExt, Status, parse_stored, scan};
use bytes::Bytes;
use futures::StreamExt;
use serde_json::Value;

use super::count::{MEASURED, quota_status};
use crate::plugin::ObjectReader;

/// Counts everything anew this often, as upstream: some kinds are counted without being followed.
const RESYNC: Duration = Duration::from_secs(300);
/// A quota that changed while it was counted is counted again after this.
const RETRY: Duration = Duration::from_millis(500);
/// Events that are taken together.
const BATCH: usize = 1024;

/// Follows what quotas count and corrects their status. Ends only when it is dropped.
///
/// # Errors
/// When objects cannot be followed.
pub async fn keep_quotas(client: Client, reader: Arc<dyn ObjectReader>) -> Result<(), Status> {
    let client = client.as_user(User::controller("resourcequota-controller"));
    let mut streams = Vec::new();
    for plural in MEASURED {
        let stream = client.backend().watch("", plural)?;
        streams.push(
            stream
                .filter_map(move |event| async move { touched(plural, &event) })
                .boxed(),
        );
    }
    let mut touched = futures::stream::select_all(streams).ready_chunks(BATCH);
    let mut resync = tokio::time::interval(RESYNC);
    let mut missed = BTreeSet::new();
    loop {
        let quotas: Vec<_> = tokio::select! {
            batch = touched.next() => {
                let Some(batch) = batch else { return Ok(()) };
                let namespaces: BTreeSet<String> = batch.into_iter().collect();
                namespaces.iter().flat_map(|n| reader.list("", "resourcequotas", Some(n))).collect()
            }
            _ = resync.tick() => reader.list("", "resourcequotas", None),
            () = tokio::time::sleep(RETRY), if !missed.is_empty() => std::mem::take(&mut missed)
                .iter()
                .flat_map(|n: &String| reader.list("", "resourcequotas", Some(n)))
                .collect(),
        };
        for quota in quotas {
            if !correct(&client, &*reader, &quota).await {
                missed.insert(quota.namespace().to_owned());
            }
        }
    }
}

/// The namespace in which an event may have freed something.
fn touched(plural: &str, event: &RawEvent) -> Option<String> {
    let (json, gone) = match event {
        RawEvent::Deleted { json } => (json, true),
        RawEvent::Applied { json } => (json, false),
        RawEvent::Synced | RawEvent::Restarted => return None,
    };
    // Most events are changes of objects that go on; a look at the text spares parsing them.
    let relevant = match plural {
        _ if gone => true,
        "resourcequotas" => true,
        "pods" => has_any(json, &["\"Succeeded\"", "\"Failed\"", "\"PodResize"]),
        "persistentvolumeclaims" => has_any(
            json,
            &["\"allocatedResources", "olumeAttributesClassName\""],
        ),
        _ => false,
    };
    if !relevant {
        return None;
    }
    // Its usage changes with every object that is made: that was counted.
    if plural == "resourcequotas" && !gone && is_counted(&parse_stored(json)?) {
        return None;
    }
    scan::metadata_text(json, "namespace").map(String::from)
}

/// Whether a quota's status is about what its spec limits.
fn is_counted(quota: &Value) -> bool {
    let hard = quota.field(&["spec", "hard"]).and_then(Value::as_object);
    let used = quota.field(&["status", "used"]);
    quota["status"]["hard"] == quota["spec"]["hard"]
        && hard.is_none_or(|hard| {
            hard.keys()
                .all(|name| used.is_some_and(|used| used.get(name).is_some()))
        })
}

fn has_any(json: &[u8], texts: &[&str]) -> bool {
    let mut texts = texts.iter();
    texts.any(|text| memchr::memmem::find(json, text.as_bytes()).is_some())
}

/// Writes what the quota's status should be; false if it must be counted again.
async fn correct(client: &Client, reader: &dyn ObjectReader, quota: &Value) -> bool {
    // What is counted must be at least as new as the quota: what was made with it must be among it.
    if reader
        .get_latest("", "resourcequotas", "", "")
        .await
        .is_err()
    {
        return false;
    }
    let Some(status) = quota_status(reader, quota) else {
        return true;
    };
    let mut quota = quota.clone();
    quota["status"] = status;
    let path = format!(
        "/api/v1/namespaces/{}/resourcequotas/{}/status",
        quota.namespace(),
        quota.name()
    );
    match client
        .raw(
            Verb::Put,
            path,
            "application/json",
            Bytes::from(quota.to_string()),
        )
        .await
    {
        Err(status) if status.is_conflict() => false,
        Err(status) if !status.is_not_found() => {
            tracing::warn!(%status, quota = quota.name(), "a quota could not be counted");
            true
        }
        _ => true,
    }
}
