//! The Deployment controller: rolls ReplicaSets over from one pod template to the next.
//!
//! Each template has one ReplicaSet, named after the template's hash, so repeating a step is harmless. `plan` decides what to scale,
//! `status` computes the status, and `revision` counts revisions.
//!
//! Upstream: `pkg/controller/deployment`.

mod last_writes;
mod plan;
mod postponed;
mod revision;
mod rollback;
mod status;

use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, EventType, Informer, Kind, ObjectKey, is_already_exists, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::SignedDuration;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::support::{
    Batcher, Expectations, Meta, SHORT_BATCH, Selector, claim_objects, controller_of, is_controlled_by,
    is_namespace_terminating, is_terminal, owned_and_orphans, resolve, route_dependents,
};
use last_writes::LastWrites;
use plan::{Scale, Strategy};
use postponed::Postponed;
use status::{Progress, Reporter};

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let deployments = context.informer::<Deployment>();
    let replica_sets = context.informer::<ReplicaSet>();
    let pods = context.informer::<Pod>();
    let batcher = Batcher::new(context, queue, SHORT_BATCH);
    route_dependents::<Deployment, ReplicaSet>(context, &batcher, Arc::new(Expectations::default()), selector);
    enqueue_on_change(&deployments, queue);
    // With the Recreate strategy the last old pod's end lets the rollout go on.
    let (sets, owners, keys) = (replica_sets.clone(), deployments.clone(), queue.clone());
    pods.on_change(move |change| {
        let pod = change.object();
        if !matches!(change, Change::Deleted(_)) && !is_terminal(pod) {
            return;
        }
        let set = controller_of(pod.as_ref()).and_then(|owner| resolve(&sets, pod.namespace(), owner));
        let deployment = set.and_then(|set| resolve(&owners, pod.namespace(), controller_of(set.as_ref())?));
        if let Some(deployment) = deployment.filter(|d| Strategy::of(d) == Strategy::Recreate) {
            keys.add(ObjectKey::of(deployment.as_ref()));
        }
    });
    Arc::new(DeploymentController {
        context: context.clone(),
        queue: queue.clone(),
        batcher,
        postponed: Postponed::default(),
        last_writes: LastWrites::default(),
        deployments,
        replica_sets,
        pods,
    })
}

fn selector(deployment: &Deployment) -> Outcome<Selector> {
    Selector::new(Some(&deployment.spec.selector))
}

/// The number of steps that a Deployment's rolling update can take without waiting for pods: scaling the new ReplicaSet up, scaling the old
/// ones down, and scaling the new one up again into the capacity that this has freed.
const STEPS_AT_ONCE: usize = 3;

/// How long a new Deployment waits for a ReplicaSet that an earlier Deployment of the same name left behind to be orphaned or deleted.
const ADOPTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// Why a Deployment gets no further ReplicaSet.
const TEMPLATE_IS_CHANGED: &str = "the API server changes its pod template; exempt ReplicaSets from mutating webhooks and policies, \
                                   or remove the fields whose feature gate is off";
/// How often such a Deployment is tried again. No event tells the controller that admission has changed.
const TEMPLATE_RETRY: Duration = Duration::from_secs(30);

/// Returns whether the ReplicaSet has this Deployment's template and was left behind by an earlier Deployment of the same name.
fn is_left_behind(set: &ReplicaSet, deployment: &Deployment) -> bool {
    let of_former = controller_of(set).is_none_or(|owner| {
        owner.kind == Deployment::KIND && owner.name == deployment.name() && owner.uid != deployment.uid()
    });
    let selects = selector(deployment).is_ok_and(|s| s.matches(Meta::labels(set)));
    of_former && selects && revision::is_of(set, deployment)
}

struct DeploymentController {
    context: Context,
    queue: Queue,
    batcher: Batcher,
    postponed: Postponed,
    last_writes: LastWrites,
    deployments: Informer<Deployment>,
    replica_sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
}

/// A deployment and its replica sets while one reconciliation works on them.
struct Rollout {
    deployment: Deployment,
    /// The ReplicaSet for the Deployment's current pod template, or `None` if it does not exist yet.
    new: Option<ReplicaSet>,
    old: Vec<ReplicaSet>,
}

impl Rollout {
    fn all(&self) -> Vec<&ReplicaSet> {
        self.old.iter().chain(&self.new).collect()
    }

    fn replace(&mut self, set: ReplicaSet) {
        let all = self.old.iter_mut().chain(&mut self.new);
        if let Some(slot) = all.into_iter().find(|s| s.uid() == set.uid()) {
            *slot = set;
        }
    }
}

#[dyn_async]
impl Controller for DeploymentController {
    fn desired_pods(&self, key: &ObjectKey) -> Option<i32> {
        self.deployments.get(key)?.spec.replicas
    }

    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(deployment) = self.deployments.get(key) else {
            self.batcher.forget(key);
            self.postponed.forget(key);
            self.last_writes.forget(key);
            return Ok(());
        };
        let selector = selector(&deployment)?;
        if selector.is_empty() {
            return self.refuse_empty_selector(&deployment).await;
        }
        let candidates = owned_and_orphans(&self.replica_sets, deployment.as_ref(), &selector);
        let sets = claim_objects(&self.context.client, deployment.as_ref(), &selector, candidates, None).await?;
        let (new, old) = revision::split(&deployment, &sets);
        let mut rollout = Rollout { deployment: (*deployment).clone(), new, old };
        if deployment.is_deleting() {
            return self.report(&rollout, Progress::Keep).await;
        }
        let now = self.context.now();
        if let Some(status) = Reporter::new(now).pause_or_resume(&rollout.deployment) {
            rollout.deployment.status = Some(status);
            rollout.deployment =
                self.context.client.update_status(&rollout.deployment, &rollout.deployment.status).await?;
        }
        self.sync_new(&mut rollout).await?;
        let paused = plan::is_paused(&rollout.deployment);
        let rollback = rollback::requested(&rollout.deployment);
        if let Some(to) = rollback.filter(|_| !paused) {
            return self.roll_back(&mut rollout, to).await;
        }
        if paused || plan::is_scaling_event(&rollout.deployment, &rollout.all()) {
            let steps = plan::proportional(&rollout.deployment, rollout.new.as_ref(), &rollout.old);
            self.scale(&mut rollout, steps).await?;
            if paused && rollback.is_none() {
                self.clean_up(&rollout).await?;
            }
            return self.report(&rollout, Progress::Keep).await;
        }
        let (rolled, is_scaling) = match Strategy::of(&rollout.deployment) {
            Strategy::Recreate => (self.recreate(&mut rollout).await, !plan::scale_all_down(&rollout.old).is_empty()),
            Strategy::RollingUpdate => (self.roll(&mut rollout).await, false),
        };
        // A rollout that cannot scale its sets still reaches its deadline. A failed creation of the new set has its own report.
        if rolled.as_ref().is_err_and(|error| error.is_routine() || rollout.new.is_none() && !is_scaling) {
            return rolled;
        }
        rolled.and(self.report(&rollout, Progress::Estimate).await)
    }
}

impl DeploymentController {
    async fn refuse_empty_selector(&self, deployment: &Deployment) -> Outcome {
        let message = "This deployment is selecting all pods. A non-empty selector is required.";
        self.context.recorder.record_for(deployment, EventType::Warning, "SelectingAll", message);
        let mut status = deployment.status.clone().unwrap_or_default();
        if status.observed_generation.unwrap_or(0) < deployment.generation() {
            status.observed_generation = Some(deployment.generation());
            let changed = Deployment { status: Some(status), ..deployment.clone() };
            self.context.client.update_status(&changed, &changed.status).await?;
        }
        Ok(())
    }

    /// Rolls the Deployment back to the revision `to`. Only the Deployment is updated, and the rollout follows from that change.
    async fn roll_back(&self, rollout: &mut Rollout, to: i64) -> Outcome {
        self.ensure_new(rollout).await?;
        let mut changed = rollout.deployment.clone();
        let (event_type, reason, message) = rollback::roll_back(&mut changed, &rollout.all(), to);
        self.context.client.update(&changed).await?;
        self.event(&changed, event_type, reason, message);
        Ok(())
    }

    async fn roll(&self, rollout: &mut Rollout) -> Outcome {
        self.ensure_new(rollout).await?;
        for taken in 0..STEPS_AT_ONCE {
            let Some(new) = &rollout.new else { break };
            let steps = plan::rolling(&rollout.deployment, new, &rollout.old)?;
            if steps.is_empty() {
                if taken == 0 && status::is_complete(&rollout.deployment) {
                    self.clean_up(rollout).await?;
                }
                break;
            }
            self.scale(rollout, steps).await?;
        }
        Ok(())
    }

    async fn recreate(&self, rollout: &mut Rollout) -> Outcome {
        let steps = plan::scale_all_down(&rollout.old);
        if !steps.is_empty() {
            return self.scale(rollout, steps).await;
        }
        if self.old_pods_run(rollout) {
            return Ok(());
        }
        self.ensure_new(rollout).await?;
        let Some(new) = &rollout.new else {
            return Ok(());
        };
        let steps = plan::scale_to(new, plan::wanted(&rollout.deployment));
        self.scale(rollout, steps).await?;
        if status::is_complete(&rollout.deployment) {
            self.clean_up(rollout).await?;
        }
        Ok(())
    }

    fn old_pods_run(&self, rollout: &Rollout) -> bool {
        rollout.old.iter().any(|set| {
            plan::actual(set) > 0
                || self
                    .pods
                    .by_owner(set.uid())
                    .iter()
                    .filter(|p| p.namespace() == set.namespace())
                    .any(|p| is_controlled_by(p.as_ref(), set) && !is_terminal(p))
        })
    }

    async fn scale(&self, rollout: &mut Rollout, steps: Vec<Scale>) -> Outcome {
        for step in steps {
            let Some(set) = rollout.all().into_iter().find(|s| s.name() == step.name).cloned() else {
                continue;
            };
            let from = plan::size(&set);
            let Some(changed) = revision::scaled(&rollout.deployment, &set, step.to) else {
                continue;
            };
            let updated = self.context.client.update(&changed).await?;
            self.last_writes.remember(&rollout.deployment, &updated);
            if from != step.to {
                let direction = if from < step.to { "up" } else { "down" };
                let message = format!("Scaled {direction} replica set {} from {from} to {}", set.name(), step.to);
                self.event(&rollout.deployment, EventType::Normal, "ScalingReplicaSet", message);
            }
            rollout.replace(updated);
        }
        Ok(())
    }

    /// If the Deployment's new ReplicaSet already exists, updates its annotations and `minReadySeconds`, and the Deployment's revision.
    async fn sync_new(&self, rollout: &mut Rollout) -> Outcome {
        let Some(new) = &rollout.new else {
            return Ok(());
        };
        let next = revision::highest(&rollout.old).saturating_add(1);
        if let Some(changed) = revision::synced(&rollout.deployment, new, next) {
            rollout.new = Some(self.context.client.update(&changed).await?);
        }
        let Some(new) = &rollout.new else {
            return Ok(());
        };
        let found = Reporter::new(self.context.now()).found_new_set(&rollout.deployment, new.name());
        self.set_revision(&mut rollout.deployment, new, found).await
    }

    /// Writes the new ReplicaSet's revision to the Deployment, together with `status`, if either has changed.
    async fn set_revision(
        &self,
        deployment: &mut Deployment,
        new: &ReplicaSet,
        status: Option<DeploymentStatus>,
    ) -> Outcome {
        let revision = new.annotation(revision::REVISION);
        let revision = revision.filter(|new| deployment.annotation(revision::REVISION) != Some(*new));
        if revision.is_none() && status.is_none() {
            return Ok(());
        }
        if let Some(revision) = revision {
            let annotations = deployment.metadata.annotations.get_or_insert_default();
            annotations.insert(revision::REVISION.into(), revision.into());
        }
        deployment.status = status.or(deployment.status.take());
        // Policies and webhooks on `deployments` are for users' changes, and the generation counts those alone.
        *deployment = self.context.client.update_status(deployment, &deployment.status).await?;
        Ok(())
    }

    async fn ensure_new(&self, rollout: &mut Rollout) -> Outcome {
        if rollout.new.is_some() {
            return Ok(());
        }
        if self.last_writes.are_missing(&rollout.deployment, &rollout.old, &self.context.client).await? {
            return Err(Error::NotReady("the informer does not show the last change of a ReplicaSet yet".into()));
        }
        let set = revision::new_replica_set(&rollout.deployment, &rollout.old)?;
        let namespace = rollout.deployment.namespace().to_owned();
        let reporter = Reporter::new(self.context.now());
        let created = match self.context.client.create(Some(&namespace), &set).await {
            Ok(created) => created,
            Err(status) if is_already_exists(&status) => {
                return self.meet_existing(rollout, &set, status).await;
            }
            Err(status) if is_namespace_terminating(&status) => return Err(status.into()),
            Err(status) => {
                self.report_failed_create(&rollout.deployment, &set, &status.to_string()).await;
                return Err(status.into());
            }
        };
        self.last_writes.remember(&rollout.deployment, &created);
        if plan::size(&created) > 0 {
            let message = format!("Scaled up replica set {} from 0 to {}", created.name(), plan::size(&created));
            self.event(&rollout.deployment, EventType::Normal, "ScalingReplicaSet", message);
        }
        let status = reporter.created_new_set(&rollout.deployment, created.name());
        self.set_revision(&mut rollout.deployment, &created, status).await?;
        rollout.new = Some(created);
        Ok(())
    }

    async fn report_failed_create(&self, deployment: &Deployment, set: &ReplicaSet, why: &str) {
        let message = format!("Failed to create new replica set \"{}\": {why}", set.name());
        if let Some(failed) = Reporter::new(self.context.now()).failed_create(deployment, &message) {
            let deployment = Deployment { status: Some(failed), ..deployment.clone() };
            // The failure to create is the bigger news; this report is repeated with the next attempt.
            let _ = self.context.client.update_status(&deployment, &deployment.status).await;
        }
        self.event(deployment, EventType::Warning, "ReplicaSetCreateError", message);
    }

    /// Returns whether a dry run shows that the API server would store `set` with a template other than the Deployment's.
    async fn is_changed_on_creation(&self, deployment: &Deployment, set: &ReplicaSet) -> bool {
        let mut unnamed = set.clone();
        unnamed.metadata.generate_name = unnamed.metadata.name.take();
        let stored = self.context.client.create_dry_run(Some(deployment.namespace()), &unnamed).await;
        stored.is_ok_and(|stored| !revision::is_of(&stored, deployment))
    }

    /// Handles a name conflict when creating a ReplicaSet. The name belongs either to this Deployment's own set, which the informer does
    /// not show yet, or to a set of another template whose hash collides. In that case the next attempt hashes with a higher collision
    /// count.
    async fn meet_existing(
        &self,
        rollout: &mut Rollout,
        set: &ReplicaSet,
        rejection: api_machinery::Status,
    ) -> Outcome {
        let namespace = Some(rollout.deployment.namespace());
        let existing: ReplicaSet = match self.context.client.get(namespace, set.name()).await {
            Err(status) if is_not_found(&status) => {
                return Err(Error::NotReady(rejection.to_string()));
            }
            result => result?,
        };
        if is_controlled_by(&existing, &rollout.deployment) && revision::is_of(&existing, &rollout.deployment) {
            self.set_revision(&mut rollout.deployment, &existing, None).await?;
            rollout.new = Some(existing);
            return Ok(());
        }
        let age = self.context.now().duration_since(rollout.deployment.created());
        if age < ADOPTION_TIMEOUT && is_left_behind(&existing, &rollout.deployment) {
            // It is about to be adopted, or to go; a set with another name would replace all its pods.
            return Err(Error::NotReady(rejection.to_string()));
        }
        if self.is_changed_on_creation(&rollout.deployment, set).await {
            // A set with any other hash would look like a collision too.
            self.report_failed_create(&rollout.deployment, set, TEMPLATE_IS_CHANGED).await;
            self.queue.add_after(ObjectKey::of(&rollout.deployment), TEMPLATE_RETRY);
            return Err(Error::NotReady(TEMPLATE_IS_CHANGED.into()));
        }
        let mut deployment = rollout.deployment.clone();
        let status = deployment.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0).saturating_add(1));
        self.context.client.update_status(&deployment, &deployment.status).await?;
        Err(Error::NotReady(rejection.to_string()))
    }

    async fn clean_up(&self, rollout: &Rollout) -> Outcome {
        for set in plan::surplus_history(&rollout.deployment, &rollout.old) {
            let namespace = Some(set.namespace());
            match self.context.client.delete::<ReplicaSet>(namespace, set.name(), &Default::default()).await {
                Err(status) if !is_not_found(&status) => return Err(status.into()),
                _ => {}
            }
        }
        Ok(())
    }

    async fn report(&self, rollout: &Rollout, progress: Progress) -> Outcome {
        let now = self.context.now();
        let deployment = &rollout.deployment;
        let known = self.postponed.as_if_written(deployment);
        let known = known.as_ref().unwrap_or(deployment);
        let status = Reporter::new(now).status(known, rollout.new.as_ref(), &rollout.all(), progress);
        let (key, is_news) = (ObjectKey::of(deployment), deployment.status.as_ref() != Some(&status));
        let may_wait = postponed::may_wait(deployment, &status);
        if self.batcher.postpones(&key, may_wait) {
            self.postponed.remember(deployment, status);
            return Ok(());
        }
        // Also before a write: one that changes only a fraction of a second stores nothing, and causes no watch event.
        if let Some(wait) = status::until_deadline(deployment, &status, now) {
            self.queue.add_after(key.clone(), wait);
        }
        if is_news {
            let client = &self.context.client;
            client.send_status(deployment, &status).await?;
        }
        self.postponed.forget(&key);
        Ok(())
    }

    fn event<K: Kind>(&self, object: &K, event_type: EventType, reason: &str, message: String) {
        self.context.recorder.record_for(object, event_type, reason, message);
    }
}
