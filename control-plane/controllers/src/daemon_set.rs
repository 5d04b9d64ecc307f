//! The DaemonSet controller, which runs one pod on every eligible node.
//!
//! The scheduler places the pods, each of which has a node affinity for the name of its node. `plan` decides which pods to create and
//! delete, `update` decides which old pods to replace, and `placement` decides whether a node is eligible.
//!
//! Upstream: `pkg/controller/daemon`.

mod placement;
mod plan;
mod update;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use serde_json::json;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::support::history::{
    Current, DAEMON_SET, REVISION_HASH, ensure_current, revision_hash, revisions_of, truncate_history,
};
use crate::support::{
    Backoff, Batcher, Expectations, LONG_BATCH, Meta, PodControl, Selector, claim_objects, is_namespace_terminating,
    join_all_fairly, next_availability, owned_and_orphans, owner_reference, pod_from_template, route_dependents,
    route_pods, slow_start,
};
use placement::{add_tolerations, pin_to_node, placement, places_alike, target_node};
use plan::{NodePods, POD_TEMPLATE_GENERATION, Plan, TEMPLATE_GENERATION};

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let sets = context.informer::<DaemonSet>();
    let nodes = context.informer::<Node>();
    let expectations = Expectations::new(queue);
    let revisions = context.informer::<ControllerRevision>();
    let batcher = Batcher::new(context, queue, LONG_BATCH);
    route_pods::<DaemonSet>(context, &batcher, expectations.clone(), selector);
    route_dependents::<DaemonSet, ControllerRevision>(context, &batcher, Arc::default(), selector);
    enqueue_on_change(&sets, queue);
    let (all, keys) = (sets.clone(), batcher);
    nodes.on_change(move |change| {
        // Most changes are to a node's status, and must not cost time for every set.
        if matches!(change, Change::Applied { old: Some(old), new } if places_alike(old, new)) {
            return;
        }
        for set in all.list() {
            let concerned = match change {
                Change::Applied { old: Some(old), new } => placement(&set, old) != placement(&set, new),
                Change::Applied { .. } | Change::Deleted(_) => true,
            };
            if concerned {
                keys.add(ObjectKey::of(set.as_ref()));
            }
        }
    });
    Arc::new(DaemonSetController {
        pod_control: PodControl::new(context),
        context: context.clone(),
        queue: queue.clone(),
        sets,
        nodes,
        pods: context.informer(),
        revisions,
        expectations,
        failed_pods: Backoff::new(Duration::from_secs(1), Duration::from_secs(15 * 60)),
    })
}

fn selector(set: &DaemonSet) -> Outcome<Selector> {
    Selector::new(Some(&set.spec.selector))
}

struct DaemonSetController {
    context: Context,
    queue: Queue,
    sets: Informer<DaemonSet>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    revisions: Informer<ControllerRevision>,
    expectations: Arc<Expectations>,
    pod_control: PodControl,
    /// The backoff for replacing failed pods, keyed by the DaemonSet's UID, its generation and the node name. Because the generation is
    /// part of the key, an edited DaemonSet is not delayed by earlier failures.
    failed_pods: Backoff<(String, i64, String)>,
}

#[dyn_async]
impl Controller for DaemonSetController {
    fn desired_pods(&self, key: &ObjectKey) -> Option<i32> {
        Some(self.sets.get(key)?.status.as_ref()?.desired_number_scheduled)
    }

    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(set) = self.sets.get(key) else {
            self.expectations.forget(key);
            return Ok(());
        };
        let selector = selector(&set)?;
        if selector.is_empty() {
            let message = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.context.recorder.record(&set, EventType::Warning, "SelectingAll", message);
            return Ok(());
        }
        if set.is_deleting() {
            return Ok(());
        }
        let history = revisions_of(&self.context.client, &self.revisions, set.as_ref(), &selector).await?;
        let current = self.current_revision(&set, &history).await?;
        let hash = revision_hash(&current).to_owned();
        let acts = self.expectations.satisfied(key);
        let started = self.context.now();
        let acted = if acts { self.update_pods(key, &set, &selector, &hash).await } else { Ok(()) };
        // The status is written even if pods could not be made, for example under a quota.
        let pods = self.pods(&set, &selector).await?;
        self.wake_when_available(key, &set, &pods, started);
        let reported = self.report(&set, &self.by_node(&set, &pods), &hash, acts).await;
        acted.and(reported)?;
        self.merge_duplicates(&history, &current, &pods).await?;
        self.clean_up_history(&set, &history, &current, &pods).await
    }
}

impl DaemonSetController {
    async fn update_pods(&self, key: &ObjectKey, set: &DaemonSet, selector: &Selector, hash: &str) -> Outcome {
        let by_node = self.by_node(set, &self.pods(set, selector).await?);
        self.manage(key, set, &by_node, hash).await?;
        if self.expectations.satisfied(key) && update::is_rolling(set) {
            let by_node = self.by_node(set, &self.pods(set, selector).await?);
            let plan = update::plan(set, &by_node, hash, self.context.now())?;
            self.carry_out(key, set, plan, hash).await?;
        }
        Ok(())
    }

    /// Deletes the revisions that equal `current`, after it has given their pods the hash of `current`.
    async fn merge_duplicates(
        &self,
        history: &[Arc<ControllerRevision>],
        current: &ControllerRevision,
        pods: &[Arc<Pod>],
    ) -> Outcome {
        let client = &self.context.client;
        let is_duplicate =
            |revision: &ControllerRevision| revision.name() != current.name() && revision.data == current.data;
        for duplicate in history.iter().filter(|revision| is_duplicate(revision)) {
            let hash = revision_hash(duplicate);
            for pod in pods.iter().filter(|pod| pod.labels().get(REVISION_HASH).is_some_and(|label| label == hash)) {
                let patch = Patch::Merge(json!({"metadata": {"labels": {REVISION_HASH: revision_hash(current)}}}));
                client.send_patch::<Pod>(Some(pod.namespace()), pod.name(), "", &patch).await?;
            }
        }
        truncate_history(client, history, 0, |revision| !is_duplicate(revision)).await
    }

    async fn current_revision(
        &self,
        set: &DaemonSet,
        history: &[Arc<ControllerRevision>],
    ) -> Outcome<Arc<ControllerRevision>> {
        let template = set.spec.template.clone();
        let collision_count = set.status.as_ref().and_then(|s| s.collision_count);
        match ensure_current(&self.context.client, set, &DAEMON_SET, &template, collision_count, history).await? {
            Current::Revision(revision) => Ok(revision),
            Current::Collision => {
                let mut set = set.clone();
                let status = set.status.get_or_insert_default();
                status.collision_count = Some(collision_count.unwrap_or(0).saturating_add(1));
                self.context.client.update_status(&set, &set.status).await?;
                Err(Error::NotReady(format!("the hash of {}'s template collides", set.name())))
            }
        }
    }

    async fn pods(&self, set: &DaemonSet, selector: &Selector) -> Outcome<Vec<Arc<Pod>>> {
        let candidates = owned_and_orphans(&self.pods, set, selector);
        claim_objects(&self.context.client, set, selector, candidates, None).await
    }

    /// Groups the DaemonSet's pods by the node that they are on or are meant for. Every existing node gets an entry, which also says
    /// whether a pod should run on it.
    fn by_node(&self, set: &DaemonSet, pods: &[Arc<Pod>]) -> BTreeMap<String, NodePods> {
        let mut by_node: BTreeMap<String, NodePods> = BTreeMap::new();
        for node in self.nodes.list() {
            let entry = NodePods { placement: Some(placement(set, &node)), pods: Vec::new() };
            by_node.insert(node.name().to_owned(), entry);
        }
        for pod in pods.iter().filter(|pod| plan::counts(pod)) {
            let Some(name) = target_node(pod) else {
                continue;
            };
            by_node.entry(name.to_owned()).or_default().pods.push(pod.clone());
        }
        by_node
    }

    async fn manage(
        &self,
        key: &ObjectKey,
        set: &DaemonSet,
        by_node: &BTreeMap<String, NodePods>,
        hash: &str,
    ) -> Outcome {
        let mut plan = plan::plan(set, by_node, hash, self.context.now());
        for (node, pod) in std::mem::take(&mut plan.failed) {
            let has_failed = crate::support::phase(&pod) == "Failed";
            // Kills and recreates in a tight loop would keep the node busy with nothing else.
            let attempt = (set.uid().to_owned(), set.generation(), node.clone());
            if has_failed && let Some(wait) = self.failed_pods.next(attempt) {
                self.queue.add_after(key.clone(), wait);
                continue;
            }
            let (event_type, reason, kind, action) = if has_failed {
                (EventType::Warning, "FailedDaemonPod", "failed", "kill")
            } else {
                (EventType::Normal, "SucceededDaemonPod", "succeeded", "delete")
            };
            let (namespace, name) = (pod.namespace(), pod.name());
            let message = format!("Found {kind} daemon pod {namespace}/{name} on node {node}, will try to {action} it");
            self.context.recorder.record_for(set, event_type, reason, message);
            plan.delete.push(pod);
        }
        self.carry_out(key, set, plan, hash).await
    }

    async fn carry_out(&self, key: &ObjectKey, set: &DaemonSet, plan: Plan, hash: &str) -> Outcome {
        let Plan { create, delete, .. } = plan;
        self.expectations.expect_creations(key, create.len());
        self.expectations.expect_deletions(key, delete.iter().map(|p| p.uid().to_owned()));
        let (created, failure) = slow_start(create.len(), |index| self.create(key, set, &create[index], hash)).await;
        for _ in created..create.len() {
            self.expectations.creation_observed(key);
        }
        let results = join_all_fairly(
            delete
                .iter()
                .map(|pod| async {
                    let result = self.pod_control.delete(set, pod.name(), pod.uid()).await;
                    if result.is_err() {
                        self.expectations.deletion_observed(key, pod.uid());
                    }
                    result
                })
                .collect(),
        );
        let refused = results.await.into_iter().filter_map(Result::err).find(|status| !is_not_found(status));
        failure.or(refused).map_or(Ok(()), |status| Err(status.into()))
    }

    async fn create(
        &self,
        key: &ObjectKey,
        set: &DaemonSet,
        node: &str,
        hash: &str,
    ) -> Result<(), api_machinery::Status> {
        let spec = &set.spec;
        let mut pod = pod_from_template(&spec.template, set.namespace(), owner_reference(set));
        pod.metadata.generate_name = Some(format!("{}-", set.name()));
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(REVISION_HASH.into(), hash.into());
        if let Some(generation) = set.annotation(TEMPLATE_GENERATION) {
            labels.insert(POD_TEMPLATE_GENERATION.into(), generation.into());
        }
        let spec = pod.spec.get_or_insert_default();
        add_tolerations(spec);
        pin_to_node(spec, node);
        match self.pod_control.create(set, &pod).await {
            Err(status) if is_namespace_terminating(&status) => {
                self.expectations.creation_observed(key);
                Ok(())
            }
            result => result,
        }
    }

    async fn clean_up_history(
        &self,
        set: &DaemonSet,
        history: &[Arc<ControllerRevision>],
        current: &ControllerRevision,
        pods: &[Arc<Pod>],
    ) -> Outcome {
        let limit = set.spec.revision_history_limit.unwrap_or(10);
        let used = |revision: &ControllerRevision| {
            let hash = revision_hash(revision);
            revision.uid() == current.uid()
                || pods.iter().any(|pod| pod.labels().get(REVISION_HASH).is_some_and(|label| label == hash))
        };
        // Old revisions that pods still use stay, and count towards the limit.
        let old_in_use = history.iter().filter(|r| r.uid() != current.uid() && used(r));
        let limit = limit.saturating_sub(crate::support::count(old_in_use.count())).max(0);
        truncate_history(&self.context.client, history, limit, used).await
    }

    /// Requeues the DaemonSet for the time at which the next of its pods becomes available. All of its pods are considered. That is needed
    /// because the status counts the oldest pod on each node, whereas a rollout with `maxSurge` waits for the newest.
    fn wake_when_available(&self, key: &ObjectKey, set: &DaemonSet, pods: &[Arc<Pod>], planned: Timestamp) {
        if let Some(wait) = next_availability(pods, plan::min_ready_seconds(set), planned) {
            self.queue.add_after(key.clone(), wait);
        }
    }

    async fn report(
        &self,
        set: &DaemonSet,
        by_node: &BTreeMap<String, NodePods>,
        hash: &str,
        has_acted: bool,
    ) -> Outcome {
        let now = self.context.now();
        let mut status = plan::status(set, by_node, hash, now);
        if !has_acted {
            status.observed_generation = set.status.as_ref().and_then(|s| s.observed_generation);
        }
        if set.status.as_ref() != Some(&status) {
            self.context.client.send_status(set, &status).await?;
        }
        Ok(())
    }
}
