//! persistentvolume-expander: when a claim requests more storage, reports which resizer the claim is waiting for.
//!
//! Every volume is expanded by its driver's own resizer: a sidecar of a CSI driver, or `local.rs` for the built-in driver.
//!
//! Upstream: `pkg/controller/volume/expand`.

use std::sync::Arc;

use api_client::storage;
use api_client::{Change, EventRecorder, EventType, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::{LOCAL_DRIVER, expansion};
use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::Meta;

/// The `source.component` of the Events that the volume expansion controller records.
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

#[dyn_async]
impl Controller for Expander {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(claim) = self.claims.get(key).filter(|c| expansion::wanted(c).is_some()) else {
            return Ok(());
        };
        let name = storage::volume_name(&claim).unwrap_or_default();
        let volume = self.volumes.get(&ObjectKey::new("", name));
        if needs_external_resizer(&claim, volume.as_deref())? {
            let message = "waiting for an external controller to expand this PVC";
            self.recorder.record(&claim, EventType::Normal, "ExternalExpanding", message);
        }
        Ok(())
    }
}

/// Returns whether a resizer outside Xebec must expand the claim's volume. Fails if the volume is missing or is not bound to the claim.
fn needs_external_resizer(claim: &PersistentVolumeClaim, volume: Option<&PersistentVolume>) -> Outcome<bool> {
    let is_bound =
        |volume: &&PersistentVolume| storage::claim_ref(volume).is_some_and(|holder| holder.uid == claim.metadata.uid);
    let Some(volume) = volume.filter(is_bound) else {
        let message = format!("no volume is bound to the claim {}", claim.name());
        return Err(Error::NotReady(message));
    };
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    Ok(source.is_none_or(|source| source.driver != LOCAL_DRIVER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_claim_waits_for_an_external_resizer_only_if_its_bound_volume_is_not_a_local_one() {
        let mut claim = PersistentVolumeClaim::default();
        claim.metadata.uid = Some("u".into());
        for (driver, holder, expect) in [
            (Some("example.com"), Some("u"), Some(true)),
            (None, Some("u"), Some(true)),
            (Some(LOCAL_DRIVER), Some("u"), Some(false)),
            (Some("example.com"), Some("other"), None),
            (Some("example.com"), None, None),
        ] {
            let source = driver.map(|name| json!({"driver": name, "volumeHandle": "h"}));
            let reference = holder.map(|uid| json!({"uid": uid}));
            let volume = json!({"spec": {"csi": source, "claimRef": reference}});
            let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
            let found = needs_external_resizer(&claim, Some(&volume)).ok();
            assert_eq!(found, expect, "{driver:?} {holder:?}");
        }
        assert!(needs_external_resizer(&claim, None).is_err());
    }
}
