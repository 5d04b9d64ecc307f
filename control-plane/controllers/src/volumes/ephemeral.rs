//! Generic ephemeral volumes: creates the claim of each such volume. The claim is owned by its pod, and is deleted with it.
//!
//! Upstream: `pkg/controller/volume/ephemeral`.

use std::sync::Arc;

use api_client::storage::{BY_CLAIM, claim_keys, is_made_for};
use api_client::{Change, EventType, Informer, ObjectKey, is_already_exists};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_namespace_terminating, owner_reference};

/// Starts the ephemeral volume controller. Its queue holds the keys of pods.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let claims = context.informer::<PersistentVolumeClaim>();
    let keys = queue.clone();
    pods.on_change(move |change| {
        if let Change::Applied { old: None, new } = change
            && templates(new).next().is_some()
        {
            keys.add(ObjectKey::of(new.as_ref()));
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
            users
                .iter()
                .for_each(|pod| keys.add(ObjectKey::of(pod.as_ref())));
        }
    });
    Arc::new(EphemeralVolumes {
        context: context.clone(),
        pods,
        claims,
    })
}

struct EphemeralVolumes {
    context: Context,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
}

#[async_trait]
impl Controller for EphemeralVolumes {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(pod) = self.pods.get(key).filter(|pod| !pod.is_deleting()) else {
            return Ok(());
        };
        for (volume, template) in templates(&pod) {
            if let Err(error) = self.ensure(&pod, volume, template).await {
                let message = format!("ephemeral volume {volume}: {error}");
                self.context
                    .recorder
                    .record(&pod, EventType::Warning, "FailedBinding", message);
                return Err(error);
            }
        }
        Ok(())
    }
}

impl EphemeralVolumes {
    async fn ensure(
        &self,
        pod: &Pod,
        volume: &str,
        template: &PersistentVolumeClaimTemplate,
    ) -> Outcome {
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
        let metadata = template.metadata.clone().unwrap_or_default();
        let claim = PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(name.clone()),
                annotations: metadata.annotations,
                labels: metadata.labels,
                owner_references: Some(vec![owner_reference(pod)]),
                ..ObjectMeta::default()
            },
            spec: Some(template.spec.clone()),
            status: None,
        };
        match self
            .context
            .client
            .create(Some(pod.namespace()), &claim)
            .await
        {
            Ok(_) => Ok(()),
            Err(status) if is_namespace_terminating(&status) => Ok(()),
            // The informer will show whose it is.
            Err(status) if is_already_exists(&status) => Err(Error::NotReady(status.to_string())),
            Err(status) => Err(Error::Invalid(format!("create PVC {name}: {status}"))),
        }
    }
}

/// Name and template of every volume that wants a claim of its own.
fn templates(pod: &Pod) -> impl Iterator<Item = (&str, &PersistentVolumeClaimTemplate)> {
    let volumes = pod.spec.iter().filter_map(|s| s.volumes.as_ref()).flatten();
    volumes.filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        Some((volume.name.as_str(), template))
    })
}
