//! Gives back what is no longer used: the resource quota controller. Runs where the leader runs.
//!
//! What is made and changed is counted as it is written. This recounts a namespace when something in it has gone or ended,
//! when a quota has changed, and all of them now and then.
//!
//! Upstream: `pkg/controller/resourcequota`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, ObjectReader, RawEvent, User, Verb};
use api_machinery::{ObjectExt, Status, parse_stored, scan};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use serde_json::Value;
use tokio::time::MissedTickBehavior;
use tokio_stream::StreamMap;

use super::count::{MEASURED, counted, quota_status};

const QUOTAS: &str = "resourcequotas";
/// Recounts everything this often, as upstream.
const RESYNC: Duration = Duration::from_secs(300);
/// After this, a quota that could not be written is counted again, and a resource that was not served is looked for.
const RETRY: Duration = Duration::from_secs(1);
/// Events that are taken together.
const BATCH: usize = 65_536;
/// After a recount, the next waits this many times as long as it took, up to a limit: a namespace is not counted again for each
/// pod that goes. No write is refused because of the wait, since admission recounts first.
const RECOUNT_PAUSE_FACTOR: u32 = 10;
const RECOUNT_PAUSE_LIMIT: Duration = Duration::from_secs(5);

/// By group and plural: the namespaces in which something may have been freed.
type Watches = StreamMap<(String, String), BoxStream<'static, String>>;

/// Watches what quotas count and corrects their status. Ends only when it is dropped.
///
/// # Errors
/// When a watch cannot be started.
pub async fn run_quota_controller(
    client: Client,
    reader: Arc<dyn ObjectReader>,
) -> Result<(), Status> {
    let client = client.as_user(User::controller("resourcequota-controller"));
    let mut watches = Watches::new();
    for plural in MEASURED {
        watches.insert(
            (String::new(), plural.to_owned()),
            watch(&client, "", plural)?,
        );
    }
    let mut resync = tokio::time::interval(RESYNC);
    let mut missed = BTreeSet::new();
    let mut unserved = false;
    // The quotas whose failure was logged since the last resync.
    let mut logged = BTreeSet::new();
    let mut retry = tokio::time::interval(RETRY);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // An empty namespace stands for all.
        let (namespaces, quotas_changed) = tokio::select! {
            batch = next_batch(&mut watches) => {
                let changed = batch.iter().any(|((_, plural), _)| plural == QUOTAS);
                (batch.into_iter().map(|(_, namespace)| namespace).collect(), changed)
            }
            _ = resync.tick() => {
                logged.clear();
                (BTreeSet::from([String::new()]), true)
            }
            _ = retry.tick(), if unserved || !missed.is_empty() => (std::mem::take(&mut missed), unserved),
        };
        if quotas_changed {
            unserved = !watch_counted(&client, &*reader, &mut watches);
        }
        let quotas = if namespaces.contains("") {
            reader.list("", QUOTAS, None)
        } else {
            namespaces
                .iter()
                .flat_map(|n| reader.list("", QUOTAS, Some(n)))
                .collect()
        };
        let started = tokio::time::Instant::now();
        for quota in quotas {
            if let Err(status) = correct(&client, &reader, &quota).await {
                missed.insert(quota.namespace().to_owned());
                if !status.is_conflict() && logged.insert(quota.uid().to_owned()) {
                    tracing::warn!(%status, quota = quota.name(), "failed to update ResourceQuota usage; retrying");
                }
            }
        }
        tokio::time::sleep(RECOUNT_PAUSE_LIMIT.min(RECOUNT_PAUSE_FACTOR * started.elapsed())).await;
    }
}

async fn next_batch(watches: &mut Watches) -> Vec<((String, String), String)> {
    let Some(first) = watches.next().await else {
        // The server is stopping.
        return std::future::pending().await;
    };
    let ready = std::iter::from_fn(|| watches.next().now_or_never().flatten());
    ready.take(BATCH).chain([first]).collect()
}

fn watch(client: &Client, group: &str, plural: &str) -> Result<BoxStream<'static, String>, Status> {
    let events = client.backend().watch(group, plural)?;
    let plural = if group.is_empty() { plural } else { "" }.to_owned();
    Ok(events
        .filter_map(move |event| std::future::ready(touched(&plural, &event)))
        .boxed())
}

/// Watches what quotas count now, and nothing else. False while a resource is not served: its CRD may come later.
fn watch_counted(client: &Client, reader: &dyn ObjectReader, watches: &mut Watches) -> bool {
    let quotas = reader.list("", QUOTAS, None);
    let mut wanted: BTreeSet<_> = quotas.iter().flat_map(|quota| counted(quota)).collect();
    wanted.extend(MEASURED.map(|plural| (String::new(), plural.to_owned())));
    let needless: Vec<_> = watches
        .keys()
        .filter(|r| !wanted.contains(*r))
        .cloned()
        .collect();
    for resource in needless {
        watches.remove(&resource);
    }
    wanted.retain(|resource| !watches.contains_key(resource));
    let mut all_served = true;
    for (group, plural) in wanted {
        match watch(client, &group, &plural) {
            Ok(events) => drop(watches.insert((group, plural), events)),
            Err(_) => all_served = false,
        }
    }
    all_served
}

/// The namespace in which an event may have freed something; empty for all.
fn touched(plural: &str, event: &RawEvent) -> Option<String> {
    let (json, gone) = match event {
        RawEvent::Deleted { json } => (json, true),
        RawEvent::Applied { json } => (json, false),
        // Objects may have gone while nobody watched.
        RawEvent::Synced => return Some(String::new()),
        RawEvent::Restarted => return None,
    };
    // Most events are changes of objects that go on; a look at the text spares parsing them.
    let relevant = match plural {
        _ if gone => true,
        "resourcequotas" => true,
        "pods" => {
            has_any(json, &["\"Succeeded\"", "\"Failed\"", "\"PodResize"]) || may_be_resized(json)
        }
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

/// Whether the pod's spec was changed. A smaller size frees resources when the status shows it, and no condition need tell of that.
fn may_be_resized(pod: &[u8]) -> bool {
    scan::find(pod, &["metadata", "generation"]).is_some_and(|generation| generation != b"1")
}

fn has_any(json: &[u8], texts: &[&str]) -> bool {
    let mut texts = texts.iter();
    texts.any(|text| memchr::memmem::find(json, text.as_bytes()).is_some())
}

/// Writes what the quota's status should be. After an error it must be counted again.
async fn correct(
    client: &Client,
    reader: &Arc<dyn ObjectReader>,
    quota: &Arc<Value>,
) -> Result<(), Status> {
    // What is counted must be at least as new as the quota: what was made with it must be among it.
    reader.get_latest("", "resourcequotas", "", "").await?;
    // It parses every object of the namespace, for which the other controllers shall not wait.
    let (reader, counted) = (reader.clone(), quota.clone());
    let counting = tokio::task::spawn_blocking(move || quota_status(&*reader, &counted));
    let Some(status) = counting.await.map_err(Status::internal_error)? else {
        return Ok(());
    };
    let mut quota = Value::clone(quota);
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
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_that_have_ended_or_were_resized_cause_a_recount() {
        for (generation, phase, expected) in [
            (1, "Running", None),
            (1, "Succeeded", Some("ns")),
            (2, "Running", Some("ns")),
            (10, "Running", Some("ns")),
        ] {
            let pod = json!({"metadata": {"generation": generation, "namespace": "ns"}, "status": {"phase": phase}});
            let json = pod.to_string().into();
            let found = touched("pods", &RawEvent::Applied { json });
            assert_eq!(found.as_deref(), expected, "{pod}");
        }
    }
}
