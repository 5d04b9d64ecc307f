//! Generic ephemeral volumes: creates the claim of each such volume. The claim is owned by its pod, and is deleted with it.
//!
//! Upstream: `pkg/controller/volume/ephemeral`.

use std::sync::Arc;

use api_client::storage::{BY_CLAIM, claim_keys, is_made_for};
use api_client::{Change, EventType, Informer, ObjectKey, is_already_exists};
use component_metrics::Component::ControllerManager;
use component_metrics::CounterVec;
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_namespace_terminating, owner_reference};

static CREATIONS: CounterVec<0> = ControllerManager.counter(
    "ephemeral_volume_controller_create_total",
    "Requests to create the claim of an ephemeral volume",
    [],
);
static FAILED_CREATIONS: CounterVec<0> = ControllerManager.counter(
    "ephemeral_volume_controller_create_failures_total",
    "Failed requests to create the claim of an ephemeral volume",
    [],
);

/// Starts the ephemeral volume controller. Its queue holds the keys of pods.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    // The metrics are exported as zero from the start.
    CREATIONS.with([]);
    FAILED_CREATIONS.with([]);
    let pods = context.informer::<Pod>();
    let claims = context.informer::<PersistentVolumeClaim>();
    let keys = queue.clone();
    pods.on_change(move |change| {
        if is_new_user(change) {
            keys.add(ObjectKey::of(change.object().as_ref()));
        }
    });
    pods.add_index(BY_CLAIM, claim_keys);
    let (keys, users) = (queue.clone(), pods.clone());
    claims.on_change(move |change| {
        // A pod that is there needs its claim again, or has got room for it.
        if let Change::Deleted(claim) = change {
            let key = ObjectKey::of(claim.as_ref());
            let mut users = users.by_index(BY_CLAIM, &key.to_string());
            users.retain(|pod| templates(pod).next().is_some());
            users.iter().for_each(|pod| keys.add(ObjectKey::of(pod.as_ref())));
        }
    });
    Arc::new(EphemeralVolumes { context: context.clone(), pods, claims })
}

struct EphemeralVolumes {
    context: Context,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
}

#[dyn_async]
impl Controller for EphemeralVolumes {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(pod) = self.pods.get(key).filter(|pod| !pod.is_deleting()) else {
            return Ok(());
        };
        for (volume, template) in templates(&pod) {
            if let Err(error) = self.ensure(&pod, volume, template).await {
                let message = format!("ephemeral volume {volume}: {error}");
                self.context.recorder.record(&pod, EventType::Warning, "FailedBinding", message);
                return Err(error);
            }
        }
        Ok(())
    }
}

impl EphemeralVolumes {
    async fn ensure(&self, pod: &Pod, volume: &str, template: &PersistentVolumeClaimTemplate) -> Outcome {
        let name = format!("{}-{volume}", pod.name());
        if let Some(claim) = self.claims.get(&ObjectKey::new(pod.namespace(), &name)) {
            return if is_made_for(&claim, pod) {
                Ok(())
            } else {
                Err(Error::Invalid(format!(
                    "PVC {0}/{name} was not created for pod {0}/{1} (pod is not owner)",
                    pod.namespace(),
                    pod.name()
                )))
            };
        }
        let claim = new_claim(pod, &name, template);
        CREATIONS.with([]).inc();
        let client = &self.context.client;
        let Err(status) = client.create(Some(pod.namespace()), &claim).await else {
            return Ok(());
        };
        FAILED_CREATIONS.with([]).inc();
        let message = format!("create PVC {name}: {status}");
        if is_namespace_terminating(&status) {
            Ok(())
        } else if is_already_exists(&status) {
            // The informer will show who owns the claim.
            Err(Error::NotReady(message))
        } else {
            Err(Error::Invalid(message))
        }
    }
}

/// Returns whether an informer event reports a new pod that has generic ephemeral volumes. An update counts if the pod's UID changed,
/// because after a broken watch the informer reports a replaced pod as an update.
fn is_new_user(change: &Change<Pod>) -> bool {
    let Change::Applied { old, new } = change else {
        return false;
    };
    old.as_ref().is_none_or(|old| old.uid() != new.uid()) && templates(new).next().is_some()
}

fn new_claim(pod: &Pod, name: &str, template: &PersistentVolumeClaimTemplate) -> PersistentVolumeClaim {
    let metadata = template.metadata.clone().unwrap_or_default();
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            annotations: metadata.annotations,
            labels: metadata.labels,
            owner_references: Some(vec![owner_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.clone()),
        status: None,
    }
}

/// Returns the name and the claim template of each generic ephemeral volume of the pod.
fn templates(pod: &Pod) -> impl Iterator<Item = (&str, &PersistentVolumeClaimTemplate)> {
    let volumes = pod.spec.iter().filter_map(|s| s.volumes.as_ref()).flatten();
    volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        Some((volume.name.as_str(), template))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(uid: &str, volume: Value) -> Arc<Pod> {
        let pod = json!({"metadata": {"name": "p", "uid": uid}, "spec": {"containers": [], "volumes": [volume]}});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    fn user(uid: &str) -> Arc<Pod> {
        let template = json!({"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}}, "spec": {"storageClassName": "fast"}});
        pod(uid, json!({"name": "v", "ephemeral": {"volumeClaimTemplate": template}}))
    }

    #[test]
    fn a_pod_with_an_ephemeral_volume_is_queued_when_it_is_created_or_replaced() {
        let other = pod("1", json!({"name": "v", "emptyDir": {}}));
        assert!(is_new_user(&Change::Applied { old: None, new: user("1") }));
        assert!(!is_new_user(&Change::Applied { old: None, new: other }));
        assert!(!is_new_user(&Change::Deleted(user("1"))));
        for (uid, expect) in [("1", false), ("2", true)] {
            let (old, new) = (Some(user("1")), user(uid));
            assert_eq!(is_new_user(&Change::Applied { old, new }), expect, "{uid}");
        }
    }

    #[test]
    fn ephemeral_claim_is_built_from_its_template_and_owned_only_by_its_pod() {
        let owner = user("1");
        let (_, template) = templates(&owner).next().expect("a template");
        let claim = new_claim(&owner, "p-v", template);
        assert_eq!(claim.spec.as_ref(), Some(&template.spec));
        assert_eq!(json!(claim.metadata.labels), json!({"a": "b"}));
        assert_eq!(claim.annotation("c"), Some("d"));
        assert!(is_made_for(&claim, &owner));
        assert!(!is_made_for(&claim, &user("2")));
    }
}
