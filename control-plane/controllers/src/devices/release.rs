//! Releases ResourceClaims: ends the reservations of pods that are done, deallocates a claim that nobody uses, removes its
//! finalizer, and deletes it if it was made for such a pod.
//!
//! Upstream: `pkg/controller/resourceclaim/controller.go`.

use std::sync::Arc;

use api_client::devices::{FINALIZER, allocation, consumers, owning_pod};
use api_client::{Change, DeleteOptions, Informer, ObjectKey};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};

use super::is_done;
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::{Meta, set_finalizer};

/// The name of the index of claims by the UIDs of their consumers.
const BY_CONSUMER: &str = "consumer";

/// Starts the controller that releases ResourceClaims. Its queue holds the keys of claims.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let claims = context.informer::<ResourceClaim>();
    claims.add_index(BY_CONSUMER, |claim| {
        consumers(claim).iter().map(|c| c.uid.clone()).collect()
    });
    enqueue_on_change(&claims, queue);
    let (keys, known) = (queue.clone(), claims.clone());
    pods.on_change(move |change| {
        let ended = match change {
            Change::Applied {
                old: Some(old),
                new,
            } if old.uid() != new.uid() => old,
            Change::Applied { new, .. } if !is_done(new) => return,
            _ => change.object(),
        };
        let mut claims = known.by_index(BY_CONSUMER, ended.uid());
        claims.extend(known.by_owner(ended.uid()));
        claims
            .iter()
            .for_each(|claim| keys.add(ObjectKey::of(claim.as_ref())));
    });
    Arc::new(Release {
        context: context.clone(),
        pods,
        claims,
    })
}

struct Release {
    context: Context,
    pods: Informer<Pod>,
    claims: Informer<ResourceClaim>,
}

#[async_trait]
impl Controller for Release {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(claim) = self.claims.get(key) else {
            return Ok(());
        };
        let mut remaining = Vec::new();
        for consumer in consumers(&claim) {
            if self.still_needs(&key.namespace, consumer).await? {
                remaining.push(consumer.clone());
            }
        }
        let client = &self.context.client;
        let is_unused = remaining.is_empty();
        let has_lost_some = remaining.len() < consumers(&claim).len();
        // Without the finalizer the allocation is not the scheduler's. With it and without a consumer, it waits for a pod.
        let ends =
            is_unused && claim.has_finalizer(FINALIZER) && (has_lost_some || claim.is_deleting());
        let mut claim = ResourceClaim::clone(&claim);
        if has_lost_some || ends && allocation(&claim).is_some() {
            let status = claim.status.get_or_insert_default();
            status.reserved_for = Some(remaining);
            if ends {
                *status = Default::default();
            }
            claim = client.update_status(&claim).await?;
        }
        if ends {
            set_finalizer(client, &claim, FINALIZER, false).await?;
        }
        if is_unused && !claim.is_deleting() && self.owner_is_done(&claim) {
            let options = DeleteOptions {
                uid: claim.metadata.uid.clone(),
                ..DeleteOptions::default()
            };
            client
                .delete::<ResourceClaim>(key.namespace(), &key.name, &options)
                .await?;
        }
        Ok(())
    }
}

impl Release {
    /// Returns whether a consumer still needs its reservation. Consumers other than pods always do, because their own controllers release
    /// them.
    async fn still_needs(
        &self,
        namespace: &str,
        consumer: &ResourceClaimConsumerReference,
    ) -> Outcome<bool> {
        if consumer.resource != "pods"
            || consumer
                .api_group
                .as_ref()
                .is_some_and(|group| !group.is_empty())
        {
            return Ok(true);
        }
        let cached = self.pods.get(&ObjectKey::new(namespace, &consumer.name));
        if let Some(pod) = cached.filter(|pod| pod.uid() == consumer.uid) {
            return Ok(!is_done(&pod));
        }
        // The informer may not have seen the pod yet.
        match self
            .context
            .client
            .get::<Pod>(Some(namespace), &consumer.name)
            .await
        {
            Ok(pod) => Ok(pod.uid() == consumer.uid && !is_done(&pod)),
            Err(status) if status.is_not_found() => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Returns whether the claim's owning pod is done. The claim of a deleted pod is left to the garbage collector.
    fn owner_is_done(&self, claim: &ResourceClaim) -> bool {
        owning_pod(claim).is_some_and(|owner| {
            let pod = self
                .pods
                .get(&ObjectKey::new(claim.namespace(), &owner.name));
            pod.is_some_and(|pod| pod.uid() == owner.uid && is_done(&pod))
        })
    }
}
