//! Decides how many replica pods to create, which pods to delete, and what status to report. It does no I/O.

use std::sync::Arc;

use features::Features;
use k8s_openapi::api::apps::v1::{ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::kinds::Replicated;
use crate::error::Error;
use crate::support::{BURST_REPLICAS, Meta, PodSummary, count, has_labels, nonzero, pods_to_delete};

const REPLICA_FAILURE: &str = "ReplicaFailure";

/// The creations or deletions that bring the number of pods closer to the desired number.
#[derive(Debug, PartialEq)]
pub(super) enum Plan {
    Nothing,
    Create(usize),
    Delete(Vec<Arc<PodSummary>>),
}

pub(super) fn plan(
    replicas: i32,
    active: &[Arc<PodSummary>],
    related: impl FnOnce() -> Vec<Arc<PodSummary>>,
    now: Timestamp,
    features: Features,
) -> Plan {
    let wanted = usize::try_from(replicas).unwrap_or(0);
    match active.len() {
        running if running < wanted => Plan::Create((wanted - running).min(BURST_REPLICAS)),
        running if running > wanted => {
            Plan::Delete(pods_to_delete(active, &related(), (running - wanted).min(BURST_REPLICAS), now, features))
        }
        _ => Plan::Nothing,
    }
}

pub(super) fn calculate_status<K: Replicated>(
    owner: &K,
    active: &[Arc<PodSummary>],
    terminating: usize,
    failure: Option<&Error>,
    now: Timestamp,
) -> ReplicaSetStatus {
    let template_labels = owner.template().and_then(|t| t.metadata.as_ref()?.labels.clone()).unwrap_or_default();
    let number = |holds: &dyn Fn(&PodSummary) -> bool| count(active.iter().filter(|pod| holds(pod)).count());
    let min_ready_seconds = owner.min_ready_seconds();
    let current = owner.status();
    ReplicaSetStatus {
        replicas: count(active.len()),
        fully_labeled_replicas: nonzero(number(&|pod| has_labels(&template_labels, pod.labels()))),
        ready_replicas: nonzero(number(&|pod| pod.readiness.is_ready)),
        available_replicas: nonzero(number(&|pod| pod.readiness.is_available(min_ready_seconds, now))),
        terminating_replicas: K::COUNTS_TERMINATING.then(|| count(terminating)),
        observed_generation: Some(Meta::generation(owner)),
        conditions: conditions(current.conditions, count(active.len()) - owner.replicas(), failure, now),
    }
}

/// Returns whether the `new` status of a ReplicaSet is only an intermediate step towards the `wanted` number of replicas.
///
/// A status that reports a loss of available pods never counts as intermediate, because a rollout that did not know of the loss would take
/// too many other pods down.
pub(super) fn is_transient(current: &ReplicaSetStatus, new: &ReplicaSetStatus, wanted: i32) -> bool {
    let available = |status: &ReplicaSetStatus| status.available_replicas.unwrap_or(0);
    let is_final = [new.replicas, available(new)] == [wanted; 2] && new.terminating_replicas.unwrap_or(0) == 0;
    let is_loss = available(new) < available(current).min(wanted);
    new != current && new.conditions == current.conditions && !is_final && !is_loss
}

/// Returns the conditions with `ReplicaFailure` set if there is a `failure`, and removed otherwise. A condition that is already set keeps
/// its first reason and message until the failure is over.
fn conditions(
    current: Option<Vec<ReplicaSetCondition>>,
    surplus: i32,
    failure: Option<&Error>,
    now: Timestamp,
) -> Option<Vec<ReplicaSetCondition>> {
    let mut conditions = current.unwrap_or_default();
    let reported = conditions.iter().any(|c| c.type_.as_deref() == Some(REPLICA_FAILURE));
    match failure {
        None => conditions.retain(|c| c.type_.as_deref() != Some(REPLICA_FAILURE)),
        Some(failure) if !reported => conditions.push(ReplicaSetCondition {
            type_: Some(REPLICA_FAILURE.into()),
            status: Some("True".into()),
            reason: Some(if surplus < 0 { "FailedCreate" } else { "FailedDelete" }.into()),
            message: Some(if surplus < 0 { failure.to_string() } else { format!("unable to delete pods: {failure}") }),
            last_transition_time: Some(Time(now)),
        }),
        Some(_) => {}
    }
    Some(conditions).filter(|all| !all.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::ReplicaSet;
    use serde_json::json;

    fn pods(number: usize, ready: usize) -> Vec<Arc<PodSummary>> {
        let pod = |i: usize| {
            json!({
                "metadata": {"name": format!("p{i}"), "uid": format!("p{i}"), "labels": {"app": "a"}},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": if i < ready { "True" } else { "False" }}]},
            })
        };
        (0..number).map(|i| PodSummary::of(&serde_json::from_value(pod(i)).expect("a pod"))).collect()
    }

    #[test]
    fn status_write_may_be_postponed_only_while_the_replica_set_is_scaling() {
        let status = |(replicas, available)| ReplicaSetStatus {
            replicas,
            available_replicas: nonzero(available),
            ..ReplicaSetStatus::default()
        };
        let may_wait = |current, new| is_transient(&status(current), &status(new), 5);
        assert!(may_wait((0, 0), (5, 3)) && may_wait((9, 9), (7, 7)));
        assert!(!may_wait((5, 3), (5, 5)) && !may_wait((5, 5), (5, 4)));
    }

    #[test]
    fn replica_set_controller_creates_or_deletes_pods_to_match_the_desired_replicas() {
        let check = |replicas, running, expect: &str| {
            let pods = pods(running, running);
            let plan = plan(replicas, &pods, Vec::new, Timestamp::UNIX_EPOCH, Features::NEWEST);
            let text = match plan {
                Plan::Nothing => "nothing".to_owned(),
                Plan::Create(n) => format!("create {n}"),
                Plan::Delete(pods) => format!("delete {}", pods.len()),
            };
            assert_eq!(text, expect, "{replicas} wanted, {running} running");
        };
        check(3, 3, "nothing");
        check(3, 1, "create 2");
        check(900, 0, "create 500");
        check(0, 2, "delete 2");
        check(1, 3, "delete 2");
    }

    #[test]
    fn replica_set_status_has_the_pod_counts_and_a_failure_condition_only_while_creation_fails() {
        let set: ReplicaSet = serde_json::from_value(json!({
            "metadata": {"generation": 4},
            "spec": {"replicas": 3, "selector": {}, "template": {"metadata": {"labels": {"app": "a"}}}},
        }))
        .expect("a replica set");
        let failure = Error::Invalid("quota".into());
        let status = calculate_status(&set, &pods(2, 1), 1, Some(&failure), Timestamp::UNIX_EPOCH);
        assert_eq!((status.replicas, status.ready_replicas, status.fully_labeled_replicas), (2, Some(1), Some(2)));
        assert_eq!((status.terminating_replicas, status.observed_generation), (Some(1), Some(4)));
        let condition = &status.conditions.as_ref().expect("a condition")[0];
        assert_eq!((condition.reason.as_deref(), condition.message.as_deref()), (Some("FailedCreate"), Some("quota")));
        let healed =
            calculate_status(&ReplicaSet { status: Some(status), ..set }, &pods(3, 3), 0, None, Timestamp::UNIX_EPOCH);
        assert_eq!(healed.conditions, None);
    }
}
