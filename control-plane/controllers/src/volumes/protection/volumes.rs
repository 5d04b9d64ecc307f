//! Lets a deleted PersistentVolume be removed once it is not bound to a claim.

use std::sync::Arc;

use api_client::storage::volume_phase;
use api_client::{Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::{is_unsettled, settle, watch};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;

const FINALIZER: &str = "kubernetes.io/pv-protection";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    Arc::new(Volumes { context: context.clone(), volumes: watch(context, queue, FINALIZER) })
}

struct Volumes {
    context: Context,
    volumes: Informer<PersistentVolume>,
}

#[dyn_async]
impl Controller for Volumes {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        match self.volumes.get(key) {
            Some(volume) if is_due(&volume) => settle(&self.context.client, volume.as_ref(), FINALIZER).await,
            _ => Ok(()),
        }
    }
}

fn is_due(volume: &PersistentVolume) -> bool {
    let is_held = volume.metadata.deletion_timestamp.is_some() && volume_phase(volume) == "Bound";
    is_unsettled(volume, FINALIZER) && !is_held
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_bound_volume_is_protected_from_deletion() {
        let check = |phase: &str, expect| {
            let metadata = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [FINALIZER]});
            let volume = json!({"metadata": metadata, "status": {"phase": phase}});
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(is_due(&volume), expect, "{phase}");
        };
        check("Bound", false);
        check("Released", true);
        check("Available", true);
    }

    #[test]
    fn pv_protection_finalizer_is_added_only_to_a_volume_that_is_not_being_deleted() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (deleted, finalizer, expect) in [(None, "other", true), (None, FINALIZER, false), (deleted, "other", false)]
        {
            let metadata = json!({"deletionTimestamp": deleted, "finalizers": [finalizer]});
            let volume = json!({"metadata": metadata, "status": {"phase": "Bound"}});
            let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(is_due(&volume), expect, "{metadata}");
        }
    }
}
