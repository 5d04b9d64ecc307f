//! The StatefulSet controller, which gives pods stable names and volumes, and manages them in order.
//!
//! `plan` decides the next steps, and `identity` builds the pod and the claims of an ordinal. Because the names are fixed, a repeated step
//! finds the object that it has already created, and no expectations are needed.
//!
//! Upstream: `pkg/controller/statefulset`.

mod claims;
mod identity;
mod plan;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, DeleteOptions, EventType, Informer, ObjectKey, is_already_exists, is_conflict, is_not_found};
use dyn_async::dyn_async;
use features::Gate;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use parking_lot::Mutex;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::support::history::{
    Current, REVISION_HASH, STATEFUL_SET, ensure_current, revisions_of, template_of, truncate_history,
};
use crate::support::{
    Batcher, Expectations, Meta, SHORT_BATCH, Selector, claim_matching, index_orphans, is_controlled_by,
    is_namespace_terminating, next_availability, owned_and_orphans, route_pods,
};
use identity::ordinal;
use plan::{Action, Revisions};

/// The retry interval while a StatefulSet's new pod waits for the deletion of a PersistentVolumeClaim that belonged to the previous pod of
/// the same name.
const STALE_CLAIM_RETRY: Duration = Duration::from_secs(5);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let sets = context.informer::<StatefulSet>();
    let batcher = Batcher::new(context, queue, SHORT_BATCH);
    route_pods::<StatefulSet>(context, &batcher, Arc::new(Expectations::default()), selector);
    enqueue_on_change(&sets, queue);
    let revisions = context.informer::<ControllerRevision>();
    index_orphans(&revisions);
    let claims: Informer<PersistentVolumeClaim> = context.informer();
    let (known, keys) = (sets.clone(), queue.clone());
    claims.on_change(move |change| {
        let claim = match change {
            // A pod may wait until the claim of an earlier one is gone.
            Change::Deleted(claim) => claim,
            // The policy may have changed again while the cache lacked this.
            Change::Applied { old: Some(old), new }
                if old.metadata.owner_references != new.metadata.owner_references =>
            {
                new
            }
            Change::Applied { .. } => return,
        };
        let mut owners = known.list_namespace(claim.namespace());
        owners.retain(|set| claims::is_of(set, claim));
        owners.iter().for_each(|set| keys.add(ObjectKey::of(set.as_ref())));
    });
    Arc::new(StatefulSetController {
        context: context.clone(),
        queue: queue.clone(),
        sets,
        pods: context.informer(),
        claims,
        revisions,
        superseded: Mutex::default(),
    })
}

fn selector(set: &StatefulSet) -> Outcome<Selector> {
    Selector::new(Some(&set.spec.selector))
}

struct StatefulSetController {
    context: Context,
    queue: Queue,
    sets: Informer<StatefulSet>,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    revisions: Informer<ControllerRevision>,
    /// For each StatefulSet, the resourceVersion that it had before this controller's last write of its status.
    superseded: Mutex<HashMap<ObjectKey, Option<String>>>,
}

#[dyn_async]
impl Controller for StatefulSetController {
    fn desired_pods(&self, key: &ObjectKey) -> Option<i32> {
        self.sets.get(key)?.spec.replicas
    }

    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let superseded = self.superseded.lock().remove(key);
        let Some(set) = self.sets.get(key) else {
            return Ok(());
        };
        if let Some(version) = superseded.filter(|v| *v == set.metadata.resource_version) {
            // The status decides about the revision of new pods. The arrival of the current one brings the key back.
            self.superseded.lock().insert(key.clone(), version);
            return Ok(());
        }
        let set = set.as_ref();
        self.check_strategy(key, set)?;
        let retained = self.retain_claims(set).await;
        let (client, selector) = (&self.context.client, selector(set)?);
        let candidates = owned_and_orphans(&self.pods, set, &selector);
        let is_member = |pod: &Pod| selector.matches(pod.labels()) && ordinal(set, pod).is_some();
        let pods = claim_matching(client, set, &is_member, candidates, None).await?;
        let mut unowned = self.set_claim_owners(set, &pods).await;
        let history = revisions_of(client, &self.revisions, set, &selector).await?;
        let revisions = self.revisions(set, &history).await?;
        let now = self.context.now();
        let features = self.context.options.features;
        let actions = if set.is_deleting() { Vec::new() } else { plan::plan(set, &pods, &revisions, now, features)? };
        let mut failure: Option<Error> = None;
        // A claim may still be owned by a pod that it must not go with, or lack the owner that a scale-down gives it.
        let takes_claims = |pod: &Pod| plan::is_condemned(set, pod) || !self.claims.by_owner(pod.uid()).is_empty();
        let is_held = |action: &Action| matches!(action, Action::Delete(pod) if unowned.contains_key(pod.uid()) && takes_claims(pod));
        for action in actions.into_iter().filter(|action| !is_held(action)) {
            // A pod that waits for the deletion of its claim does not hold up the other pods of a parallel set.
            let is_independent = matches!((&failure, &action), (Some(Error::NotReady(_)), Action::Create { .. }));
            if failure.is_some() && !is_independent && !plan::follows_failed_creation(set, &action, features) {
                continue;
            }
            if let Err(error) = self.carry_out(set, &revisions, &action).await {
                failure = Some(error);
                if matches!(action, Action::Create { .. }) {
                    continue;
                }
                break;
            }
        }
        if let Some(wait) = next_availability(&pods, plan::min_ready_seconds(set), now) {
            self.queue.add_after(key.clone(), wait);
        }
        let status = plan::status(set, &pods, &revisions, now, features);
        self.report(key, set, status).await?;
        self.clean_up_history(set, &history, &pods, &revisions).await?;
        failure.or(unowned.pop_first().map(|(_, error)| error)).map_or(retained, Err)
    }
}

impl StatefulSetController {
    /// Fails for a set whose update strategy is switched off. Any other strategy could run two revisions side by side.
    fn check_strategy(&self, key: &ObjectKey, set: &StatefulSet) -> Outcome {
        if !plan::recreates(set) || self.context.options.features.enabled(Gate::StatefulSetRecreateStrategy) {
            return Ok(());
        }
        let message = format!(
            "statefulset {key} uses Recreate strategy but feature gate StatefulSetRecreateStrategy is disabled"
        );
        self.context.recorder.record_for(set, EventType::Warning, "UnknownStrategy", message.clone());
        Err(Error::NotReady(message))
    }

    /// Returns the StatefulSet's update revision, which is being rolled out, and its current revision, which the pods had before the
    /// rollout.
    async fn revisions(&self, set: &StatefulSet, history: &[Arc<ControllerRevision>]) -> Outcome<Revisions> {
        let template = set.spec.template.clone();
        let collision_count = set.status.as_ref().and_then(|s| s.collision_count);
        let update = match ensure_current(&self.context.client, set, &STATEFUL_SET, &template, collision_count, history)
            .await?
        {
            Current::Revision(revision) => revision,
            Current::Collision => {
                let mut set = set.clone();
                set.status.get_or_insert_default().collision_count =
                    Some(collision_count.unwrap_or(0).saturating_add(1));
                self.context.client.send_status(&set, &set.status).await?;
                return Err(Error::NotReady(format!("the hash of {}'s template collides", set.name())));
            }
        };
        let current_name = set.status.as_ref().and_then(|s| s.current_revision.as_deref());
        let current = history.iter().find(|r| Some(r.name()) == current_name).unwrap_or(&update).clone();
        Ok(Revisions { current, update })
    }

    async fn carry_out(&self, set: &StatefulSet, revisions: &Revisions, action: &Action) -> Outcome {
        match action {
            Action::Create { ordinal, updated } => {
                let revision = if *updated { &revisions.update } else { &revisions.current };
                let template = template_of(revision).unwrap_or_default();
                self.create(set, *ordinal, &template, revision.name()).await
            }
            Action::Delete(pod) => self.delete(set, pod).await,
            Action::EnsureClaims(pod) => self.ensure_claims(set, pod).await,
            Action::FixIdentity(pod) => {
                let mut fixed = (**pod).clone();
                identity::label(&mut fixed, ordinal(set, pod).unwrap_or(0));
                let updated = self.context.client.replace(&fixed, "").await;
                self.recorded("Update", set, pod, updated.map(drop).map_err(Error::Api))
            }
        }
    }

    /// Records an event with the outcome of creating, updating or deleting a pod, and returns that outcome.
    fn recorded(&self, verb: &str, set: &StatefulSet, pod: &Pod, outcome: Outcome) -> Outcome {
        let (event_type, result, end) = match &outcome {
            Ok(()) => (EventType::Normal, "Successful", "successful".to_owned()),
            // The cache lagged, and the next look tries again.
            Err(Error::Api(status)) if is_conflict(status) => return outcome,
            Err(error) => (EventType::Warning, "Failed", format!("failed error: {error}")),
        };
        let message = format!("{verb} Pod {} in StatefulSet {} {end}", pod.name(), set.name());
        let recorder = &self.context.recorder;
        recorder.record_for(set, event_type, &format!("{result}{verb}"), message);
        outcome
    }

    async fn create(&self, set: &StatefulSet, ordinal: i32, template: &PodTemplateSpec, revision: &str) -> Outcome {
        let mut pod = identity::new_pod(set, template, ordinal);
        pod.metadata.labels.get_or_insert_default().insert(REVISION_HASH.into(), revision.into());
        let mut existing =
            claims::of_pod(set, &pod).into_iter().filter_map(|claim| self.claims.get(&ObjectKey::of(&claim)));
        if existing.any(|claim| claims::goes_with_former_pod(set, &pod, &claim)) {
            // No error: the other pods of a parallel set do not wait for the garbage collector.
            self.queue.add_after(ObjectKey::of(set), STALE_CLAIM_RETRY);
            return Ok(());
        }
        if let Err(error) = self.ensure_claims(set, &pod).await {
            return self.recorded("Create", set, &pod, Err(error));
        }
        let client = &self.context.client;
        match client.post::<Pod>(Some(set.namespace()), "", "", &pod).await {
            Err(status) if is_namespace_terminating(&status) => Ok(()),
            Err(status) if is_already_exists(&status) => Err(status.into()),
            created => self.recorded("Create", set, &pod, created.map(drop).map_err(Error::Api)),
        }
    }

    async fn delete(&self, set: &StatefulSet, pod: &Pod) -> Outcome {
        let options = DeleteOptions { uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
        let client = &self.context.client;
        match client.delete::<Pod>(Some(pod.namespace()), pod.name(), &options).await {
            Err(status) if is_not_found(&status) => Ok(()),
            deleted => self.recorded("Delete", set, pod, deleted.map_err(Error::Api)),
        }
    }

    async fn ensure_claims(&self, set: &StatefulSet, pod: &Pod) -> Outcome {
        for claim in claims::of_pod(set, pod) {
            let key = ObjectKey::new(set.namespace(), claim.name());
            if let Some(existing) = self.claims.get(&key) {
                if existing.is_deleting() {
                    let message = format!("pvc {} is being deleted", claim.name());
                    return Err(Error::NotReady(message));
                }
                continue;
            }
            let (name, pod_name, owner) = (claim.name(), pod.name(), set.name());
            match self.context.client.create(Some(set.namespace()), &claim).await {
                Ok(_) => {
                    let message = format!("Create Claim {name} Pod {pod_name} in StatefulSet {owner} success");
                    self.context.recorder.record_for(set, EventType::Normal, "SuccessfulCreate", message);
                }
                Err(status) if is_already_exists(&status) => {}
                Err(status) => {
                    let message =
                        format!("Create Claim {name} for Pod {pod_name} in StatefulSet {owner} failed error: {status}");
                    self.context.recorder.record_for(set, EventType::Warning, "FailedCreate", message);
                    return Err(status.into());
                }
            }
        }
        Ok(())
    }

    /// Applies `whenDeleted: Retain` to all claims of the set. That includes those whose pod is missing.
    async fn retain_claims(&self, set: &StatefulSet) -> Outcome {
        let mut outcome = Ok(());
        for claim in self.claims.by_owner(set.uid()) {
            if let Some(changed) = claims::retained(set, &claim) {
                outcome = outcome.and(self.context.client.replace(&changed, "").await.map(drop));
            }
        }
        Ok(outcome?)
    }

    /// Gives the claims of all pods the owners that the retention policy requires, whatever state the pods are in. Returns the failures by
    /// the pod's UID.
    async fn set_claim_owners(&self, set: &StatefulSet, pods: &[Arc<Pod>]) -> BTreeMap<String, Error> {
        let (mut failures, scales_down) = (BTreeMap::new(), plan::may_scale_down(set, pods, self.context.now()));
        // The garbage collector may be orphaning the claims of a deleted set.
        for pod in pods.iter().filter(|_| !set.is_deleting() && !claims::templates(set).is_empty()) {
            if let failure @ Err(_) = self.fix_claims(set, pod, scales_down).await {
                failures.extend(
                    self.recorded("Update", set, pod, failure).err().map(|error| (pod.uid().to_owned(), error)),
                );
            }
        }
        failures
    }

    async fn fix_claims(&self, set: &StatefulSet, pod: &Pod, scales_down: bool) -> Outcome {
        for wanted in claims::of_pod(set, pod) {
            let Some(claim) = self.claims.get(&ObjectKey::new(set.namespace(), wanted.name())) else {
                continue;
            };
            // While a scale-down must wait, an eviction deletes no further claim.
            let condemned = plan::is_condemned(set, pod) && (scales_down || is_controlled_by(&*claim, pod));
            if let Some(changed) = claims::with_owner(set, pod, &claim, condemned) {
                if claims::has_other_controller(set, pod, &claim) {
                    let message = format!(
                        "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the \
                         retention policy is ignored for this claim",
                        claim.name()
                    );
                    let recorder = &self.context.recorder;
                    recorder.record_for(set, EventType::Warning, "ConflictingController", message);
                }
                self.context.client.replace(&changed, "").await?;
            }
        }
        Ok(())
    }

    async fn report(&self, key: &ObjectKey, set: &StatefulSet, status: StatefulSetStatus) -> Outcome {
        if set.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let written = self.context.client.update_status(set, &status).await?;
        let before = set.metadata.resource_version.clone();
        if written.metadata.resource_version != before {
            self.superseded.lock().insert(key.clone(), before);
        }
        Ok(())
    }

    async fn clean_up_history(
        &self,
        set: &StatefulSet,
        history: &[Arc<ControllerRevision>],
        pods: &[Arc<Pod>],
        revisions: &Revisions,
    ) -> Outcome {
        let limit = set.spec.revision_history_limit.unwrap_or(10);
        let used = |revision: &ControllerRevision| {
            let name = revision.name();
            name == revisions.current.name()
                || name == revisions.update.name()
                || pods.iter().any(|pod| pod.labels().get(REVISION_HASH).is_some_and(|label| label == name))
        };
        truncate_history(&self.context.client, history, limit, used).await
    }
}
