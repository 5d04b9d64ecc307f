//! Lets a deleted VolumeAttributesClass be removed once no claim and no volume names it.

use std::sync::Arc;

use api_client::{Change, Informer, Kind, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;

use super::{is_unsettled, settle, watch};
use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::Meta;

const FINALIZER: &str = "kubernetes.io/vac-protection";
/// The name of the index of claims and volumes by the VolumeAttributesClasses that they name.
const BY_CLASS: &str = "by attributes class";

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    Arc::new(AttributesClasses {
        context: context.clone(),
        classes: watch(context, queue, FINALIZER),
        claims: users(context, queue, of_claim),
        volumes: users(context, queue, of_volume),
    })
}

/// Returns the informer for a kind whose objects refer to VolumeAttributesClasses, and queues a class whenever such an object stops
/// referring to it. `names` returns the classes that an object refers to.
fn users<K: Kind>(context: &Context, queue: &Queue, names: fn(&K) -> Vec<String>) -> Informer<K> {
    let users = context.informer::<K>();
    users.add_index(BY_CLASS, names);
    let queue = queue.clone();
    users.on_change(move |change| {
        let (before, now) = match change {
            Change::Applied { old, new } => (old.as_deref().map(names), names(new)),
            Change::Deleted(last) => (Some(names(last)), Vec::new()),
        };
        for name in before.into_iter().flatten().filter(|n| !now.contains(n)) {
            queue.add(ObjectKey::new("", name));
        }
    });
    users
}

fn of_claim(claim: &PersistentVolumeClaim) -> Vec<String> {
    let asked = claim.spec.as_ref().and_then(|s| s.volume_attributes_class_name.clone());
    let status = claim.status.as_ref();
    let current = status.and_then(|s| s.current_volume_attributes_class_name.clone());
    let target = status
        .and_then(|s| s.modify_volume_status.as_ref())
        .and_then(|m| m.target_volume_attributes_class_name.clone());
    let all = [asked, current, target].into_iter().flatten();
    all.filter(|name| !name.is_empty()).collect()
}

fn of_volume(volume: &PersistentVolume) -> Vec<String> {
    let name = volume.spec.as_ref().and_then(|s| s.volume_attributes_class_name.clone());
    name.into_iter().filter(|name| !name.is_empty()).collect()
}

struct AttributesClasses {
    context: Context,
    classes: Informer<VolumeAttributesClass>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
}

#[dyn_async]
impl Controller for AttributesClasses {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(class) = self.classes.get(key) else {
            return Ok(());
        };
        let is_used = || {
            !self.volumes.by_index(BY_CLASS, &key.name).is_empty()
                || !self.claims.by_index(BY_CLASS, &key.name).is_empty()
        };
        if !is_unsettled(class.as_ref(), FINALIZER) || class.is_deleting() && is_used() {
            return Ok(());
        }
        settle(&self.context.client, class.as_ref(), FINALIZER).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn claim_uses_the_attributes_classes_in_its_spec_its_status_and_its_pending_modification() {
        let check = |claim: Value, expect: &[&str]| {
            let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
            assert_eq!(of_claim(&claim), expect);
        };
        let spec = |name: &str| json!({"volumeAttributesClassName": name});
        check(json!({"spec": spec("")}), &[]);
        check(json!({"spec": spec("a")}), &["a"]);
        let mut status = json!({"currentVolumeAttributesClassName": "b"});
        check(json!({"spec": spec("a"), "status": status}), &["a", "b"]);
        status["modifyVolumeStatus"] = json!({"status": "InProgress", "targetVolumeAttributesClassName": "c"});
        check(json!({"spec": spec("a"), "status": status}), &["a", "b", "c"]);
    }

    #[test]
    fn volume_counts_as_a_user_of_the_volume_attributes_class_that_its_spec_names() {
        let volume = json!({"spec": {"volumeAttributesClassName": "a"}});
        let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
        assert_eq!(of_volume(&volume), ["a"]);
        assert!(of_volume(&PersistentVolume::default()).is_empty());
    }
}
