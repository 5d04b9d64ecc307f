//! The ReplicaSet and ReplicationController controllers: keep the desired number of pods of one template running.
//!
//! Both kinds share one algorithm over [`Replicated`]. A key is not reconciled while pods that were created or deleted for it have not been
//! observed yet, so a lagging informer never leads to too many pods.
//!
//! Upstream: `pkg/controller/replicaset`.

mod kinds;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use api_client::{Informer, ObjectKey, Summaries, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::support::{
    Batcher, Expectations, Meta, PodControl, PodSummary, SHORT_BATCH, Selector, claim_objects, controller_of,
    is_active, is_namespace_terminating, join_all_fairly, next_availability, orphans, owner_reference,
    pod_from_template, route_pods, slow_start,
};
use kinds::Replicated;
use plan::{Plan, calculate_status, is_transient, plan};

pub(crate) fn start_replica_set(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    ReplicaController::<ReplicaSet>::start(context, queue)
}

pub(crate) fn start_replication_controller(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    ReplicaController::<ReplicationController>::start(context, queue)
}

struct ReplicaController<K: Replicated> {
    context: Context,
    queue: Queue,
    owners: Informer<K>,
    pods: Summaries<PodSummary>,
    batcher: Batcher,
    expectations: Arc<Expectations>,
    pod_control: PodControl,
}

impl<K: Replicated> ReplicaController<K> {
    fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
        let owners = context.informer::<K>();
        let expectations = Expectations::new(queue);
        let batcher = Batcher::new(context, queue, SHORT_BATCH);
        route_pods::<K>(context, &batcher, expectations.clone(), K::selector);
        enqueue_on_change(&owners, queue);
        Arc::new(Self {
            pod_control: PodControl::new(context),
            context: context.clone(),
            queue: queue.clone(),
            owners,
            pods: context.pod_summaries(),
            batcher,
            expectations,
        })
    }

    async fn carry_out(&self, key: &ObjectKey, owner: &K, plan: Plan) -> Outcome {
        match plan {
            Plan::Nothing => Ok(()),
            Plan::Create(count) => self.create(key, owner, count).await,
            Plan::Delete(pods) => self.delete(key, owner, &pods).await,
        }
    }

    async fn create(&self, key: &ObjectKey, owner: &K, count: usize) -> Outcome {
        let Some(template) = owner.template() else {
            return Ok(());
        };
        let mut pod = pod_from_template(template, Meta::namespace(owner), owner_reference(owner));
        pod.metadata.generate_name = Some(format!("{}-", Meta::name(owner)));
        self.expectations.expect_creations(key, count);
        let (created, failure) = slow_start(count, |_| self.pod_control.create(owner, &pod)).await;
        for _ in created..count {
            self.expectations.creation_observed(key);
        }
        let failure = failure.filter(|status| !is_namespace_terminating(status));
        failure.map_or(Ok(()), |status| Err(status.into()))
    }

    async fn delete(&self, key: &ObjectKey, owner: &K, pods: &[Arc<PodSummary>]) -> Outcome {
        self.expectations.expect_deletions(key, pods.iter().map(|p| p.uid().to_owned()));
        let results = join_all_fairly(
            pods.iter()
                .map(|pod| async {
                    let result = self.pod_control.delete(owner, pod.name(), pod.uid()).await;
                    if result.is_err() {
                        self.expectations.deletion_observed(key, pod.uid());
                    }
                    result
                })
                .collect(),
        );
        let failure = results.await.into_iter().filter_map(Result::err).find(|status| !is_not_found(status));
        failure.map_or(Ok(()), |status| Err(status.into()))
    }

    /// Adopts the orphaned pods that match the selector, and releases the owned pods that no longer match. Returns the owner's active pods
    /// after that, and the number of its terminating pods.
    async fn claim_pods(&self, owner: &K, selector: &Selector) -> Outcome<(Vec<Arc<PodSummary>>, usize)> {
        // Orphans first: a pod whose adoption arrives between the two reads must not be missed by both.
        let mut doubtful = orphans(self.pods.informer(), Meta::namespace(owner), selector);
        let (mut active, mut terminating) = (Vec::new(), 0);
        for pod in self.pods.by_owner(Meta::uid(owner)) {
            let is_owned = pod.metadata.controller.as_deref() == Some(Meta::uid(owner))
                && pod.metadata.key.namespace == Meta::namespace(owner);
            if !is_owned || pod.is_terminal {
                continue;
            }
            doubtful.retain(|orphan| orphan.uid() != pod.uid());
            if pod.is_deleting {
                terminating += usize::from(selector.matches(pod.labels()));
            } else if selector.matches(pod.labels()) {
                active.push(pod);
            } else {
                doubtful.extend(self.pods.informer().get(&pod.metadata.key));
            }
        }
        doubtful.retain(|pod| is_active(pod));
        let claimed = claim_objects(&self.context.client, owner, selector, doubtful, None).await?;
        active.extend(claimed.iter().map(|pod| PodSummary::of(pod)));
        Ok((active, terminating))
    }

    /// Returns the pods of `owner` and of its siblings, which are the objects that have the same controller, such as all ReplicaSets of one
    /// Deployment. The result is empty if `owner` has no controller.
    fn related_pods(&self, owner: &K) -> Vec<Arc<PodSummary>> {
        let siblings = controller_of(owner).map(|higher| self.owners.by_owner(&higher.uid));
        let siblings = siblings.into_iter().flatten();
        siblings.flat_map(|sibling| self.pods.by_owner(Meta::uid(sibling.as_ref()))).collect()
    }
}

#[dyn_async]
impl<K: Replicated> Controller for ReplicaController<K> {
    fn desired_pods(&self, key: &ObjectKey) -> Option<i32> {
        Some(self.owners.get(key)?.replicas())
    }

    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(owner) = self.owners.get(key) else {
            self.expectations.forget(key);
            self.batcher.forget(key);
            return Ok(());
        };
        let owner = owner.as_ref();
        // Asked before the pods are read: what is satisfied now is visible in what is read next.
        let may_manage = self.expectations.satisfied(key) && !Meta::is_deleting(owner);
        let selector = K::selector(owner)?;
        let (active, terminating) = self.claim_pods(owner, &selector).await?;
        let now = self.context.now();
        let mut failure: Option<Error> = None;
        if may_manage {
            let plan = plan(owner.replicas(), &active, || self.related_pods(owner), now, self.context.options.features);
            failure = self.carry_out(key, owner, plan).await.err();
        }
        let status = calculate_status(owner, &active, terminating, failure.as_ref(), now);
        let current = owner.status();
        let may_wait = is_transient(&current, &status, owner.replicas());
        if !self.batcher.postpones(key, may_wait) && status != current {
            let own = K::own_status(status.clone());
            self.context.client.send_status(owner, &own).await?;
        }
        // Also after a failure: its retry may be many minutes away.
        let min_ready_seconds = owner.min_ready_seconds();
        if status.ready_replicas != status.available_replicas {
            let fallback = Duration::from_secs(u64::try_from(min_ready_seconds).unwrap_or(0));
            let pods = active.iter().map(|pod| pod.readiness);
            let wait = next_availability(pods, min_ready_seconds, now).unwrap_or(fallback);
            self.queue.add_after(key.clone(), wait);
        }
        failure.map_or(Ok(()), Err)
    }
}
