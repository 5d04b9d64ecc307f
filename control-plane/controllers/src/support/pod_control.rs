//! Creates and deletes pods on behalf of their owner, with upstream's events and with slow-start batches.

use std::future::Future;

use api_client::{Client, DeleteOptions, EventRecorder, EventType, Kind, is_not_found};
use api_machinery::{Status, scan};
use k8s_openapi::api::core::v1::Pod;

use super::Meta;
use crate::context::Context;
use crate::support::join_all_fairly;

/// The maximum number of pods that are created or deleted in one reconciliation of one owner.
pub(crate) const BURST_REPLICAS: usize = 500;
/// The number of pods that a controller creates in its first batch. The batch size doubles after each batch that succeeds.
const FIRST_BATCH: usize = 1;

/// Creates and deletes pods with the identity of one controller.
#[derive(Clone)]
pub(crate) struct PodControl {
    client: Client,
    recorder: EventRecorder,
}

impl PodControl {
    pub(crate) fn new(context: &Context) -> Self {
        Self { client: context.client.clone(), recorder: context.recorder.clone() }
    }

    pub(crate) async fn create<O: Kind>(&self, owner: &O, pod: &Pod) -> Result<(), Status> {
        let namespace = Some(Meta::namespace(owner));
        match self.client.post::<Pod>(namespace, "", "", pod).await {
            Ok(created) => {
                let name = scan::metadata_text(&created, "name").unwrap_or_default();
                let message = format!("Created pod: {name}");
                self.recorder.record_for(owner, EventType::Normal, "SuccessfulCreate", message);
                Ok(())
            }
            Err(status) => {
                if !is_namespace_terminating(&status) {
                    let message = format!("Error creating: {status}");
                    self.recorder.record_for(owner, EventType::Warning, "FailedCreate", message);
                }
                Err(status)
            }
        }
    }

    /// Deletes the pod `name` only if it still has the UID `uid`, so that a newer pod with the same name is not deleted. Returns a NotFound
    /// error if the pod no longer exists.
    pub(crate) async fn delete<O: Kind>(&self, owner: &O, name: &str, uid: &str) -> Result<(), Status> {
        let options = DeleteOptions { uid: Some(uid.into()), ..DeleteOptions::default() };
        let result = self.client.delete::<Pod>(Some(Meta::namespace(owner)), name, &options).await;
        match &result {
            Ok(()) => {
                let message = format!("Deleted pod: {name}");
                self.recorder.record_for(owner, EventType::Normal, "SuccessfulDelete", message);
            }
            Err(status) if is_not_found(status) => {}
            Err(status) => {
                let message = format!("Error deleting: {status}");
                self.recorder.record_for(owner, EventType::Warning, "FailedDelete", message);
            }
        }
        result
    }
}

/// Returns whether the error says that the namespace is being deleted, so that nothing can or need be created in it any more.
pub(crate) fn is_namespace_terminating(status: &Status) -> bool {
    status.details.iter().any(|d| d.causes.iter().any(|c| c.cause_type == "NamespaceTerminating"))
}

/// The maximum number of pods that a controller creates concurrently for one owner.
const BATCH_LIMIT: usize = 32;

/// Calls `create` `count` times, in batches that double in size as long as all calls succeed. A mistake thus shows after one attempt, and
/// not after hundreds. Returns the number of successful calls and the first failure.
pub(crate) async fn slow_start<F, T>(count: usize, create: F) -> (usize, Option<Status>)
where
    F: Fn(usize) -> T,
    T: Future<Output = Result<(), Status>>,
{
    let (mut successes, mut batch) = (0, FIRST_BATCH.min(count));
    while batch > 0 {
        let results = join_all_fairly((successes..successes + batch).map(&create).collect()).await;
        successes += results.iter().filter(|result| result.is_ok()).count();
        if let Some(failure) = results.into_iter().find_map(Result::err) {
            return (successes, Some(failure));
        }
        batch = (2 * batch).min(BATCH_LIMIT).min(count - successes);
    }
    (successes, None)
}
