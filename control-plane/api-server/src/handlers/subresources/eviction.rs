//! `pods/eviction`: a delete that respects disruption budgets (`kubectl drain`).
//!
//! Upstream: `pkg/registry/core/pod/storage/eviction.go`.

use std::sync::Arc;

use admission::{DeleteOptions, Operation};
use api_machinery::{LabelSelector, ObjectExt, ObjectMutExt, Reason, Status, StatusCause, Timestamp, format_time};
use bytes::Bytes;
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::endpoints::body::RequestBody;
use crate::endpoints::decoding::Expected;
use crate::endpoints::{Context, Response, decoding};
use crate::handlers::verbs::UpdatePath;
use crate::handlers::write::Outcome;
use crate::handlers::{Core, admission_chain, preconditions, verbs, virtual_resources, write};
use crate::registry::{Resource, conditions, prepare};
use crate::storage::cache::CachedObject;
use crate::storage::codec;
use crate::storage::scope::Scope;

const EXPECTED: Expected<'static> = Expected { api_version: "policy/v1", kind: "Eviction" };
/// The maximum number of attempts when the disruption budget changes concurrently.
const ATTEMPTS_LIMIT: usize = 20;
/// The maximum number of pods in a PodDisruptionBudget's `status.disruptedPods`. Beyond it, further evictions must wait until the
/// disruption controller has caught up.
const DISRUPTED_PODS_LIMIT: usize = 2000;

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let dry_run = cx.query.dry_run("CreateOptions")?;
    let body = body.read().await?;
    let (mut eviction, _) = decoding::parse(cx.content_type(), &body, &EXPECTED, cx.features)?;
    if eviction.api_version() == "policy/v1beta1" {
        eviction.set(&["apiVersion"], EXPECTED.api_version);
    }
    decoding::check_kind(&mut eviction, &EXPECTED, cx.features)?;
    virtual_resources::typed(&EXPECTED, &mut eviction, cx.features)?;
    prepare::ensure_namespace(resource, &cx.info.namespace, &mut eviction)?;
    // Bad input is rejected before any webhook is called.
    let dry_run = dry_run | options_of(cx, &eviction)?.dry_run;
    let (operation, eviction) = (Operation::Create, Some(eviction));
    let mut attributes = admission_chain::attributes(cx, resource, operation, eviction, None, dry_run);
    core.admit(&mut attributes).await?;
    // A webhook may have changed the options, for example to a dry run because it drains the pod itself.
    let mut options = options_of(cx, attributes.object.as_ref().unwrap_or(&Value::Null))?;
    options.dry_run |= dry_run;
    core.validate(&attributes).await?;
    super::created(cx, &evict(core, cx, resource, &options).await?)
}

fn options_of(cx: &Context, eviction: &Value) -> Result<DeleteOptions, Status> {
    if eviction.name() != cx.info.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    crate::endpoints::options::delete_options(eviction.field(&["deleteOptions"]), &cx.query, cx.features)
}

async fn evict(core: &Core, cx: &Context, resource: &Resource, options: &DeleteOptions) -> Result<Bytes, Status> {
    // Who names a version wants that one or none.
    let own_version = options.resource_version.is_some();
    let pinned = |pod: &CachedObject| {
        let mut options = options.clone();
        let version = || Some(pod.revision.to_string());
        options.resource_version = options.resource_version.or_else(version);
        options
    };
    for attempt in 1.. {
        let pod = verbs::latest(core, cx, resource).await?;
        let object = pod.parse();
        if !ignores_budgets(&object) {
            return evict_healthy(core, cx, resource, &pod, options, &pinned(&pod)).await;
        }
        let outcome = if pod_is_over(&object) {
            remove(core, cx, resource, options).await
        } else {
            // It may start right now, and count from then on.
            remove(core, cx, resource, &pinned(&pod)).await
        };
        match outcome {
            Err(status) if status.is_conflict() && !own_version && attempt < ATTEMPTS_LIMIT => {}
            outcome => return outcome,
        }
    }
    unreachable!("the loop ends with a response")
}

/// Evicts a pod that counts towards disruption budgets. If its budget allows the eviction only because the pod is unhealthy, the pod is
/// deleted with `pinned` instead of `options`. Those are the same options, with a precondition on the pod's current resourceVersion.
async fn evict_healthy(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    pod: &Arc<CachedObject>,
    options: &DeleteOptions,
    pinned: &DeleteOptions,
) -> Result<Bytes, Status> {
    for _ in 0..ATTEMPTS_LIMIT {
        return match take_from_budget(core, cx, pod, options.dry_run).await? {
            Obstacle::Changed => continue,
            Obstacle::Nothing => remove(core, cx, resource, options).await,
            Obstacle::Unhealthy(budget) => match remove(core, cx, resource, pinned).await {
                Err(status) if status.is_conflict() && options.resource_version.is_none() => {
                    Err(still_processed(&budget))
                }
                outcome => outcome,
            },
        };
    }
    let why = "couldn't update PodDisruptionBudget due to conflicts";
    Err(Status::timeout(why, 10))
}

/// Marks the pod as evicted, then deletes it. Returns its last state.
async fn remove(core: &Core, cx: &Context, resource: &Resource, options: &DeleteOptions) -> Result<Bytes, Status> {
    let mut options = options.clone();
    if !options.dry_run {
        let change = |pod: &Value| {
            preconditions::check_delete(resource, pod, &options)?;
            let mut pod = pod.clone();
            let condition = json!({
                "type": "DisruptionTarget", "status": "True", "lastProbeTime": null,
                "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
            });
            conditions::set(&mut pod, condition, &format_time(Timestamp::now()));
            Ok(pod)
        };
        let json =
            verbs::update_object(core, cx, resource, UpdatePath::Admitted, verbs::Change::Update(&change), false)
                .await?;
        if options.resource_version.is_some() {
            let pod = codec::decode(&json)?;
            options.resource_version = Some(pod.resource_version().to_owned());
        }
    }
    verbs::delete_object(core, cx, resource, &cx.info.name, &options, &|_| Ok(())).await.map(|deleted| deleted.json)
}

fn pod_is_over(pod: &Value) -> bool {
    component_helpers::is_pod_terminal(pod) || pod.is_being_deleted()
}

/// Returns whether the pod can be evicted regardless of budgets, because it is pending or has ended.
fn ignores_budgets(pod: &Value) -> bool {
    pod_is_over(pod) || pod.text(&["status", "phase"]) == "Pending"
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod.list(&["status", "conditions"]);
    conditions.iter().any(|c| c.text(&["type"]) == "Ready" && c.text(&["status"]) == "True")
}

enum Obstacle {
    /// Nothing blocks the eviction: either no PodDisruptionBudget applies, or one of the budget's allowed disruptions has been used for it.
    Nothing,
    /// The PodDisruptionBudget was changed by another write while the eviction was being checked against it, so the check must be repeated.
    Changed,
    /// The pod is unhealthy, and the named PodDisruptionBudget allows its eviction without using up one of the allowed disruptions.
    Unhealthy(String),
}

async fn take_from_budget(
    core: &Core,
    cx: &Context,
    pod: &Arc<CachedObject>,
    dry_run: bool,
) -> Result<Obstacle, Status> {
    let budgets = core.registry.preferred("policy", "poddisruptionbudgets").ok_or_else(Status::no_such_path)?;
    let selected = budgets.stored("list")?.all(&Scope::in_namespace(pod.namespace()));
    let mut matching = selected.into_iter().filter(|budget| {
        LabelSelector::from_object(budget.parse().field(&["spec", "selector"]))
            .is_ok_and(|selector| selector.matches(pod.as_ref()))
    });
    let Some(budget) = matching.next() else {
        return Ok(Obstacle::Nothing);
    };
    if matching.next().is_some() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(Status::new(500, Reason::Unknown, why));
    }
    let mut object = budget.parse();
    if !is_ready(&pod.parse()) {
        let always = object.text(&["spec", "unhealthyPodEvictionPolicy"]) == "AlwaysAllow";
        let count = |field: &str| object.number(&["status", field]).unwrap_or(0);
        let (healthy, desired) = (count("currentHealthy"), count("desiredHealthy"));
        if always || (healthy >= desired && desired > 0) {
            return Ok(Obstacle::Unhealthy(budget.name().to_owned()));
        }
    }
    charge(&mut object, pod.name(), cx.features)?;
    if dry_run {
        return Ok(Obstacle::Nothing);
    }
    object.remove_field(&["metadata", "resourceVersion"]);
    let value = codec::encode(&object)?;
    let put = write::put(core, cx, &budgets, &budget.key, Some(&budget), value, Default::default());
    match put.await? {
        Outcome::Done(_) => Ok(Obstacle::Nothing),
        _ => {
            core.caches.catch_up().await.map_err(crate::storage::errors::from_feed)?;
            Ok(Obstacle::Changed)
        }
    }
}

/// Decrements `disruptionsAllowed` of the PodDisruptionBudget for the eviction of `pod`. Fails if the budget allows no disruption.
fn charge(budget: &mut Value, pod: &str, features: Features) -> Result<(), Status> {
    let name = budget.name().to_owned();
    if budget.number(&["status", "observedGeneration"]).unwrap_or(0) < budget.generation() {
        return Err(still_processed(&name));
    }
    let allowed = budget.number(&["status", "disruptionsAllowed"]).unwrap_or(0);
    let forbidden = |why: String| {
        let status = Status::forbidden("policy", "poddisruptionbudget", &name, &why);
        if !features.since(KubernetesVersion::V1_37) {
            return Err(status);
        }
        Err(status.with_cause(StatusCause {
            cause_type: "DisruptionBudget".into(),
            message: format!("The disruption budget {name} does not allow evicting pods currently: {why}"),
            ..StatusCause::default()
        }))
    };
    if allowed < 0 {
        return forbidden("pdb disruptions allowed is negative".into());
    }
    if budget.map(&["status", "disruptedPods"]).map_or(0, |pods| pods.len()) > DISRUPTED_PODS_LIMIT {
        return forbidden("DisruptedPods map too big - too many evictions not confirmed by PDB controller".into());
    }
    if allowed == 0 {
        return Err(violates(why_none(budget), 0));
    }
    let now = Timestamp::now();
    let left = allowed - 1;
    budget.set(&["status", "disruptionsAllowed"], left);
    budget.set(&["status", "disruptedPods", pod], format_time(now));
    if left == 0 {
        let condition = json!({
            "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": budget.number(&["status", "observedGeneration"]).unwrap_or(0),
        });
        conditions::set(budget, condition, &format_time(now));
    }
    Ok(())
}

/// Returns the message that explains why a disruption budget allows no disruption.
fn why_none(budget: &Value) -> String {
    let name = budget.name();
    let count = |field: &str| budget.number(&["status", field]).unwrap_or(0);
    let conditions = budget.list(&["status", "conditions"]).iter();
    let denied = conditions
        .filter(|c| c.text(&["type"]) == "DisruptionAllowed" && c.text(&["status"]) == "False")
        .map(|c| (c.text(&["reason"]), c.text(&["message"])))
        .find(|(_, message)| !message.is_empty());
    let (healthy, desired) = (count("currentHealthy"), count("desiredHealthy"));
    match denied {
        Some(("SyncFailed", why)) => {
            format!("The disruption budget {name} does not allow evicting pods currently because it failed sync: {why}")
        }
        _ if healthy <= desired => {
            format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
        }
        Some((reason, why)) => {
            format!("The disruption budget {name} does not allow evicting pods currently ({reason}): {why}")
        }
        None => format!("The disruption budget {name} does not allow evicting pods currently"),
    }
}

fn still_processed(budget: &str) -> Status {
    violates(format!("The disruption budget {budget} is still being processed by the server."), 10)
}

fn violates(message: String, retry_after_seconds: i32) -> Status {
    let why = "Cannot evict pod as it would violate the pod's disruption budget.";
    let cause = StatusCause { cause_type: "DisruptionBudget".into(), message, field: String::new() };
    Status::too_many_requests(why, retry_after_seconds).with_cause(cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_eviction_reports_the_disruption_budget_as_its_cause() {
        let mut budget = json!({"metadata": {"name": "b"}, "status": {"disruptionsAllowed": -1}});
        let status = charge(&mut budget, "p", Features::NEWEST).expect_err("refused");
        let status = serde_json::to_value(status).expect("plain data");
        assert_eq!(status["details"]["causes"][0]["reason"], "DisruptionBudget");
    }
}
