//! The reconcile loop that this crate's small controllers share.

use api_client::{Client, DeleteOptions, Informer, Kind, ObjectKey, WorkQueue};
use api_machinery::{ObjectExt, Status};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

/// Calls `sync` for each object that changes or is put into `queue`, one at a time, and again with backoff if it fails.
pub(crate) async fn reconcile<K: Kind, F>(informer: Informer<K>, queue: WorkQueue<ObjectKey>, sync: impl Fn(Value) -> F)
where
    F: Future<Output = Result<(), Status>>,
{
    let changed = queue.clone();
    informer.on_change(move |change| changed.add(ObjectKey::of(&**change.object())));
    informer.wait_synced().await;
    while let Some(key) = queue.next().await {
        let outcome = match informer.get(&key) {
            Some(object) => sync(json!(*object)).await,
            None => Ok(()),
        };
        match outcome {
            Err(status) if !status.is_not_found() => {
                if !status.is_conflict() {
                    tracing::warn!(kind = K::KIND, %key, %status, "failed to sync; retrying");
                }
                queue.retry(key.clone());
            }
            _ => queue.forget(&key),
        }
        queue.done(&key);
        // Calls to a store in memory may never have to wait.
        tokio::task::yield_now().await;
    }
}

/// Ends the grace period of a pod that is being deleted, as its node's agent would. A pod that has finalizers still remains until they are
/// removed.
pub(crate) async fn finish_deletion(client: &Client, pod: &Value) -> Result<(), Status> {
    if pod.number(&["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0) == 0 {
        return Ok(());
    }
    let options =
        DeleteOptions { grace_period_seconds: Some(0), uid: Some(pod.uid().to_owned()), ..DeleteOptions::default() };
    client.delete::<Pod>(Some(pod.namespace()), pod.name(), &options).await
}
