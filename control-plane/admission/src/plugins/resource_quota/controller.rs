//! The resource quota controller, which releases quota that is no longer used. It runs on the leader.
//!
//! Admission counts creates and updates as they are written. This controller recounts a namespace when an object in it is deleted or has
//! terminated and when a quota changes, and recounts all namespaces periodically.
//!
//! Upstream: `pkg/controller/resourcequota`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_client::{AdminKind, Client, ObjectKey, ObjectReader, Pacer, RawEvent, User, Verb};
use api_machinery::{ObjectExt, Status, parse_stored, scan};
use bytes::Bytes;
use features::Features;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use health::Health;
use serde_json::Value;
use tokio::time::MissedTickBehavior;
use tokio_stream::StreamMap;

use super::count::{MEASURED, changed_status, counted, usage};

const QUOTAS: &str = "resourcequotas";
/// The interval at which the usage of all quotas is recounted. It is the same as upstream's.
const RESYNC: Duration = Duration::from_secs(300);
/// The delay before a quota whose update failed is recounted, and before a resource that was not served is looked up again.
const RETRY: Duration = Duration::from_secs(1);
/// The maximum number of watch events that are processed in one batch.
const BATCH: usize = 65_536;
/// The length of the pause after a recount of quota usage, as a multiple of the time that the recount took. The pause is at most
/// `RECOUNT_PAUSE_LIMIT`, and keeps a namespace from being recounted for each deleted pod. It causes no write to be rejected, because
/// admission recounts before it rejects a write.
const RECOUNT_PAUSE_FACTOR: u32 = 10;
const RECOUNT_PAUSE_LIMIT: Duration = Duration::from_secs(5);

/// One stream for each watched group and plural. It yields the namespaces in which quota may have been freed.
type Watches = StreamMap<(String, String), BoxStream<'static, String>>;

/// Watches the objects that ResourceQuotas count, and corrects the quotas' status. It runs until the future is dropped.
///
/// # Errors
///
/// Fails if a watch cannot be started.
pub async fn run_quota_controller(
    client: Client,
    reader: Arc<dyn ObjectReader>,
    features: Features,
    health: Health,
) -> Result<(), Status> {
    let pacer = Pacer::start(&health, "hot-loop-quotas");
    let client = client.as_user(User::controller("resourcequota-controller"));
    let mut watches = Watches::new();
    for plural in MEASURED {
        watches.insert((String::new(), plural.to_owned()), watch(&client, "", plural)?);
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
            reader.list(AdminKind::RESOURCE_QUOTAS, None)
        } else {
            namespaces.iter().flat_map(|n| reader.list(AdminKind::RESOURCE_QUOTAS, Some(n))).collect()
        };
        let started = tokio::time::Instant::now();
        for quota in quotas {
            let key = ObjectKey::new(quota.namespace(), quota.name());
            if is_counted(&quota) {
                // Objects that come and go bring the usage back to the same amount each time.
                pacer.forget_last_write(&key);
            }
            if let Err(status) = pacer.run(key, correct(&client, &reader, &quota, features)).await {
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
    Ok(events.filter_map(move |event| std::future::ready(touched(&plural, &event))).boxed())
}

/// Starts and stops watches, so that `watches` covers exactly the resources that quotas currently count. Returns false if one of those
/// resources is not served yet. Its CRD may be created later.
fn watch_counted(client: &Client, reader: &dyn ObjectReader, watches: &mut Watches) -> bool {
    let quotas = reader.list(AdminKind::RESOURCE_QUOTAS, None);
    let mut wanted: BTreeSet<_> = quotas.iter().flat_map(|quota| counted(quota)).collect();
    wanted.extend(MEASURED.map(|plural| (String::new(), plural.to_owned())));
    let needless: Vec<_> = watches.keys().filter(|r| !wanted.contains(*r)).cloned().collect();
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

/// Returns the namespace in which this watch event of the resource `plural` may have freed quota, or `None` if it cannot have freed any. An
/// empty string stands for all namespaces.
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
        "pods" => has_any(json, &["\"Succeeded\"", "\"Failed\"", "\"PodResize"]) || may_be_resized(json),
        "persistentvolumeclaims" => has_any(json, &["\"allocatedResources", "olumeAttributesClassName\""]),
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

/// Returns whether a ResourceQuota's `status.hard` equals its `spec.hard`, and `status.used` has an entry for each of those limits.
fn is_counted(quota: &Value) -> bool {
    let hard = quota.field(&["spec", "hard"]).and_then(Value::as_object);
    let used = quota.field(&["status", "used"]);
    quota["status"]["hard"] == quota["spec"]["hard"]
        && hard.is_none_or(|hard| hard.keys().all(|name| used.is_some_and(|used| used.get(name).is_some())))
}

/// Returns whether the pod may have been resized, which is the case if its spec has changed since its creation. A downsized pod frees quota
/// once its status shows the new size, and that can happen without a change to any of its conditions.
fn may_be_resized(pod: &[u8]) -> bool {
    scan::find(pod, &["metadata", "generation"]).is_some_and(|generation| generation != b"1")
}

fn has_any(json: &[u8], texts: &[&str]) -> bool {
    let mut texts = texts.iter();
    texts.any(|text| memchr::memmem::find(json, text.as_bytes()).is_some())
}

/// Recounts a ResourceQuota's usage, and updates its status if the usage differs. If this fails, the caller must try again later.
async fn correct(
    client: &Client,
    reader: &Arc<dyn ObjectReader>,
    quota: &Arc<Value>,
    features: Features,
) -> Result<(), Status> {
    // What is counted must be at least as new as the quota: what was made with it must be among it.
    reader.get_latest("", "resourcequotas", "", "").await?;
    let used = usage(reader.clone(), quota.clone(), features).await?;
    let Some(status) = changed_status(quota, &used) else {
        return Ok(());
    };
    let mut quota = Value::clone(quota);
    quota["status"] = status;
    let path = format!("/api/v1/namespaces/{}/resourcequotas/{}/status", quota.namespace(), quota.name());
    match client.raw(Verb::Put, path, "application/json", Bytes::from(quota.to_string())).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quota_usage_is_recounted_when_a_pod_has_ended_or_was_resized() {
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
