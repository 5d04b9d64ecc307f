//! The PodDisruptionBudget controller: computes how many more pods may be disrupted now.
//!
//! The eviction API reads that number from the budget's status, and decrements it for each eviction that it grants. The next change of a
//! pod brings the numbers up to date again.
//!
//! Upstream: `pkg/controller/disruption`.

mod budget;
mod stale;

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Change, EventType, Informer, Kind, ObjectKey, Verb, is_conflict, is_not_found};
use api_machinery::{Status, decode_response, go_quote};
use bytes::Bytes;
use dyn_async::dyn_async;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use crate::context::{Context, Controller, Queue, enqueue_on_change, until};
use crate::error::{Error, Outcome};
use crate::resources::{ApiResource, discover_group, kinds};
use crate::support::{Batcher, LONG_BATCH, Meta, Selector, Selectors, controller_of, is_ready, resolve};
use budget::Expected;
pub(crate) use stale::start as start_stale;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let budgets = context.informer::<PodDisruptionBudget>();
    let selectors = Selectors::new(context, selector);
    enqueue_on_change(&budgets, queue);
    let (keys, batcher) = (queue.clone(), Batcher::new(context, queue, LONG_BATCH));
    let enqueue = to_budgets(selectors.clone(), move |key| keys.add(key));
    let batch = to_budgets(selectors.clone(), move |key| batcher.add(key));
    on_scale::<ReplicaSet>(context, enqueue.clone());
    on_scale::<Deployment>(context, enqueue.clone());
    on_scale::<StatefulSet>(context, enqueue.clone());
    on_scale::<ReplicationController>(context, enqueue.clone());
    let recorder = context.recorder.clone();
    context.informer::<Pod>().on_change(move |change| {
        let pod = change.object();
        let covering = budgets_of(&selectors, pod.namespace(), pod.labels());
        if covering.len() > 1 && !pod.is_deleting() {
            // The eviction API rejects such a pod, so a drain would not end.
            let mut names: Vec<_> = covering.iter().map(|budget| go_quote(budget.name())).collect();
            names.sort_unstable();
            let (namespace, name) = (go_quote(pod.namespace()), go_quote(pod.name()));
            let message = format!(
                "Pod {namespace}/{name} matches multiple PodDisruptionBudgets [{}]. Overlapping PDBs are unsupported for \
                 eviction.",
                names.join(" ")
            );
            recorder.record(pod, EventType::Warning, "MultiplePodDisruptionBudgets", message);
        }
        // The loss of a healthy pod must stop evictions at once.
        let was_ready = match change {
            Change::Applied { old, .. } => old.as_deref().is_some_and(is_ready),
            Change::Deleted(old) => is_ready(old),
        };
        let enqueue = if was_ready { &enqueue } else { &batch };
        enqueue(pod.namespace(), pod.labels());
        if let Change::Applied { old: Some(old), .. } = change
            && old.labels() != pod.labels()
        {
            enqueue(old.namespace(), old.labels());
        }
    });
    Arc::new(DisruptionController { context: context.clone(), queue: queue.clone(), budgets, pods: context.informer() })
}

/// A function that queues the budgets that select a pod with this namespace and these labels.
type Enqueue = Arc<dyn Fn(&str, &BTreeMap<String, String>) + Send + Sync>;

fn to_budgets(selectors: Selectors<PodDisruptionBudget>, add: impl Fn(ObjectKey) + Send + Sync + 'static) -> Enqueue {
    Arc::new(move |namespace, labels| {
        for budget in budgets_of(&selectors, namespace, labels) {
            add(ObjectKey::of(budget.as_ref()));
        }
    })
}

fn budgets_of(
    selectors: &Selectors<PodDisruptionBudget>,
    namespace: &str,
    labels: &BTreeMap<String, String>,
) -> Vec<Arc<PodDisruptionBudget>> {
    let mut budgets = selectors.candidates(namespace, labels);
    budgets.retain(|budget| selector(budget).is_ok_and(|selector| selector.matches(labels)));
    budgets
}

/// Requeues the budgets of an owner's pods whenever the owner's generation changes, because its number of replicas may have changed.
fn on_scale<K: Kind>(context: &Context, enqueue: Enqueue) {
    let budgets = context.informer::<PodDisruptionBudget>();
    let (sets, pods) = (context.informer::<ReplicaSet>(), context.pod_summaries());
    context.informer::<K>().on_change(move |change| {
        if let Change::Applied { old: Some(old), new } = change
            && Meta::generation(old.as_ref()) != Meta::generation(new.as_ref())
            && budgets.has_namespace(Meta::namespace(new.as_ref()))
        {
            let uid = Meta::uid(new.as_ref());
            let sets = sets.by_owner(uid);
            let owners = sets.iter().map(|set| set.uid()).chain([uid]);
            for pod in owners.flat_map(|uid| pods.by_owner(uid)) {
                enqueue(&pod.metadata.key.namespace, pod.labels());
            }
        }
    });
}

fn selector(budget: &PodDisruptionBudget) -> Outcome<Selector> {
    Selector::new(budget.spec.as_ref().and_then(|s| s.selector.as_ref()))
}

struct DisruptionController {
    context: Context,
    queue: Queue,
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<Pod>,
}

#[dyn_async]
impl Controller for DisruptionController {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(budget) = self.budgets.get(key) else {
            return Ok(());
        };
        let error = match self.update(key, &budget).await {
            Ok(()) => return Ok(()),
            Err(Error::Api(status)) if is_conflict(&status) => return Err(status.into()),
            Err(error) => error,
        };
        // A budget that cannot be worked out allows nothing, and says why.
        let status = budget::failed(&budget, &error.to_string(), self.context.now());
        self.write(&budget, status).await?;
        match error {
            Error::Api(_) => Err(error),
            _ => Ok(()),
        }
    }
}

impl DisruptionController {
    async fn update(&self, key: &ObjectKey, budget: &Arc<PodDisruptionBudget>) -> Outcome {
        let selector = selector(budget)?;
        let pods = selector.required().map_or_else(Vec::new, |required| {
            self.pods.select(&key.namespace, &required, |pod| selector.matches(&pod.labels))
        });
        if pods.is_empty() {
            self.context.recorder.record(budget, EventType::Normal, "NoPods", "No matching pods found");
        }
        let expected = self.expected(budget, &pods).await.inspect_err(|error| {
            let message = format!("Failed to calculate the number of expected pods: {error}");
            self.context.recorder.record(budget, EventType::Warning, "CalculateExpectedPodCountFailed", message);
        })?;
        if !expected.unmanaged.is_empty() {
            let names: Vec<String> = expected.unmanaged.iter().map(|name| format!("\"{name}\"")).collect();
            let message = format!(
                "Pods selected by this PodDisruptionBudget were found to be unmanaged. As a result, the status of the \
                 PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods \
                 please set \".spec.minAvailable\" field of the PDB to an integer value. Unmanaged pods: {}.",
                names.join(", ")
            );
            self.context.recorder.record(budget, EventType::Warning, "UnmanagedPods", message);
        }
        let now = self.context.now();
        let (disrupted, recheck) = budget::disrupted_pods(budget, &pods, now);
        for pod in budget::not_deleted(budget, &pods, &disrupted) {
            let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
            let recorder = &self.context.recorder;
            recorder.record(pod, EventType::Warning, "NotDeleted", message);
        }
        let status = budget::status(budget, &pods, &expected, disrupted, now);
        if let Some(at) = recheck {
            self.queue.add_after(key.clone(), until(now, at));
        }
        self.write(budget, status).await
    }

    async fn write(
        &self,
        budget: &PodDisruptionBudget,
        status: k8s_openapi::api::policy::v1::PodDisruptionBudgetStatus,
    ) -> Outcome {
        if budget.status.as_ref() == Some(&status) {
            return Ok(());
        }
        self.context.client.send_status(budget, &status).await?;
        Ok(())
    }

    /// Returns the expected number of pods, and how many of them must be healthy.
    async fn expected(&self, budget: &PodDisruptionBudget, pods: &[Arc<Pod>]) -> Outcome<Expected> {
        if !budget::needs_scale(budget) {
            return budget::expected(budget, crate::support::count(pods.len()), Vec::new());
        }
        let mut scales: BTreeMap<String, i32> = BTreeMap::new();
        let mut unmanaged = Vec::new();
        for pod in pods {
            let Some(owner) = controller_of(pod.as_ref()) else {
                unmanaged.push(pod.name().to_owned());
                continue;
            };
            if scales.contains_key(&owner.uid) {
                continue;
            }
            let Some((uid, scale)) = self.scale(pod.namespace(), owner).await? else {
                let message = format!("found no controllers for pod {}", go_quote(pod.name()));
                return Err(Error::NotReady(message));
            };
            // All sets of one deployment count once, but each is remembered.
            scales.insert(uid.clone(), scale);
            if uid != owner.uid {
                scales.insert(owner.uid.clone(), 0);
            }
        }
        budget::expected(budget, crate::support::total(scales.into_values()), unmanaged)
    }

    /// Returns the UID and the desired replica count of the workload that scales the pods of `owner`, such as the Deployment of a
    /// ReplicaSet. Returns `None` if the owner was deleted.
    async fn scale(&self, namespace: &str, owner: &OwnerReference) -> Outcome<Option<(String, i32)>> {
        let found = |uid: &str, replicas: Option<i32>| Ok(Some((uid.to_owned(), replicas.unwrap_or(1))));
        let sets = self.context.informer::<ReplicaSet>();
        if let Some(set) = resolve(&sets, namespace, owner) {
            let deployments = self.context.informer::<Deployment>();
            let deployment = controller_of(set.as_ref()).and_then(|o| resolve(&deployments, namespace, o));
            return match deployment {
                Some(d) => found(d.uid(), d.spec.replicas),
                None => found(set.uid(), set.spec.replicas),
            };
        }
        if let Some(set) = resolve(&self.context.informer::<StatefulSet>(), namespace, owner) {
            return found(set.uid(), set.spec.replicas);
        }
        let controllers = self.context.informer::<ReplicationController>();
        if let Some(c) = resolve(&controllers, namespace, owner) {
            return found(c.uid(), c.spec.as_ref().and_then(|s| s.replicas));
        }
        let replicas = self.scale_of_any(namespace, owner).await?;
        Ok(replicas.map(|replicas| (owner.uid.clone(), replicas)))
    }

    /// Returns the replica count of a pod's owner, read from its `scale` subresource. It is used for owners whose kind this controller does
    /// not handle directly. Returns `None` if the owner no longer exists.
    async fn scale_of_any(&self, namespace: &str, owner: &OwnerReference) -> Outcome<Option<i32>> {
        let client = &self.context.client;
        let api_version = owner.api_version.as_str();
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let found = match discover_group(client, group).await {
            Err(status) if !is_not_found(&status) => return Err(status.into()),
            found => found.unwrap_or_default(),
        };
        if let Some(resource) = found.resources.iter().find(|r| r.kind == owner.kind) {
            let path = format!("{}/scale", resource.path(Some(namespace), &owner.name));
            return match client.raw(Verb::Get, path, "application/json", Bytes::new()).await {
                Err(status) if is_not_found(&status) => self.require_scale(resource).await.map(|()| None),
                body => {
                    let scale: Scale = decode_response(&body?).map_err(Status::internal_error)?;
                    let is_owner = scale.metadata.uid.as_ref() == Some(&owner.uid);
                    Ok(is_owner.then(|| scale.spec.and_then(|s| s.replicas).unwrap_or(0)))
                }
            };
        }
        // An aggregated API that is down is asked again.
        if let Some((_, status)) = found.failed_groups.into_iter().next() {
            return Err(status.into());
        }
        let (kind, version) = (go_quote(&owner.kind), go_quote(api_version));
        Err(Error::Invalid(format!("no matches for kind {kind} in version {version}")))
    }

    /// Fails unless the resource has a scale subresource.
    ///
    /// Upstream: `implementsScale`.
    async fn require_scale(&self, resource: &ApiResource) -> Outcome {
        let served = kinds(&self.context.client, &resource.group, &resource.version).await?;
        let scale = format!("{}/scale", resource.plural);
        if served.iter().any(|(name, _)| *name == scale) {
            return Ok(());
        }
        let name = resource.name();
        Err(Error::Invalid(format!("{name} does not implement the scale subresource")))
    }
}
