//! persistentvolume-expander: reports on a claim that requests more storage which resizer it is waiting for.
//!
//! Every volume is expanded by its driver's own resizer: a sidecar of a CSI driver, or `local.rs` for the built-in driver.
//!
//! Upstream: `pkg/controller/volume/expand`.

use std::sync::Arc;

use api_client::{Change, EventRecorder, EventType, Informer, ObjectKey};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::{LOCAL_DRIVER, expansion};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;

/// The source component of the expander's events.
const SOURCE: &str = "volume_expand";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let claims = context.informer::<PersistentVolumeClaim>();
    let keys = queue.clone();
    claims.on_change(move |change| {
        let Change::Applied { old, new } = change else {
            return;
        };
        let before = old.as_ref().and_then(|old| expansion::wanted(old));
        if expansion::wanted(new).is_some_and(|size| Some(size) != before) {
            keys.add(ObjectKey::of(new.as_ref()));
        }
    });
    Arc::new(Expander {
        recorder: EventRecorder::start(context.client.clone(), SOURCE),
        claims,
        volumes: context.informer(),
    })
}

struct Expander {
    recorder: EventRecorder,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
}

#[async_trait]
impl Controller for Expander {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(claim) = self
            .claims
            .get(key)
            .filter(|c| expansion::wanted(c).is_some())
        else {
            return Ok(());
        };
        let name = api_client::storage::volume_name(&claim).unwrap_or_default();
        let volume = self.volumes.get(&ObjectKey::new("", name));
        let driver = volume.as_ref().and_then(|v| v.spec.as_ref()?.csi.as_ref());
        if driver.is_none_or(|source| source.driver != LOCAL_DRIVER) {
            let message = "waiting for an external controller to expand this PVC";
            self.recorder
                .record(&claim, EventType::Normal, "ExternalExpanding", message);
        }
        Ok(())
    }
}
