//! Plans the next steps of a stateful set, and computes its status. It does no I/O.
//!
//! Ordered sets take one step at a time: a pod is created only when all pods before it are ready, and deleted only when all pods are ready.
//! Parallel sets create and delete all at once. Updates proceed one by one (or by `maxUnavailable`) from the highest ordinal.
//! With the strategy `Recreate`, all outdated pods go at once, and nothing else happens until they are gone.

use std::sync::Arc;

use features::{Features, Gate, KubernetesVersion};
use k8s_openapi::api::apps::v1::{
    ControllerRevision, RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetCondition, StatefulSetStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::claims;
use super::identity::{self, ordinal};
use crate::error::Outcome;
use crate::support::history::REVISION_HASH;
use crate::support::{BURST_REPLICAS, Meta, is_available, is_ready, is_terminal, nonzero, phase, scaled_value};

const PROGRESSING: &str = "Progressing";

/// A StatefulSet's two ControllerRevisions: the current one, which its pods had before the update, and the update revision, which they are
/// being updated to.
pub(super) struct Revisions {
    pub(super) current: Arc<ControllerRevision>,
    pub(super) update: Arc<ControllerRevision>,
}

/// One action on a stateful set's pods or claims.
#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Create { ordinal: i32, updated: bool },
    Delete(Arc<Pod>),
    EnsureClaims(Arc<Pod>),
    FixIdentity(Arc<Pod>),
}

pub(super) fn min_ready_seconds(set: &StatefulSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

fn replicas(set: &StatefulSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

fn first_ordinal(set: &StatefulSet) -> i32 {
    set.spec.ordinals.as_ref().and_then(|s| s.start).unwrap_or(0)
}

fn is_parallel(set: &StatefulSet) -> bool {
    set.spec.pod_management_policy.as_deref() == Some("Parallel")
}

pub(super) fn recreates(set: &StatefulSet) -> bool {
    set.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) == Some("Recreate")
}

/// Returns the set's rolling update settings, or `None` with another strategy.
fn rolling(set: &StatefulSet) -> Option<RollingUpdateStatefulSetStrategy> {
    let strategy = set.spec.update_strategy.clone().unwrap_or_default();
    match strategy.type_.as_deref() {
        Some("OnDelete" | "Recreate") => None,
        _ => Some(strategy.rolling_update.unwrap_or_default()),
    }
}

fn revision(pod: &Pod) -> &str {
    pod.labels().get(REVISION_HASH).map(String::as_str).unwrap_or_default()
}

/// Whether a new pod of this ordinal is made from the update revision.
fn starts_updated(set: &StatefulSet, ordinal: i32) -> bool {
    rolling(set).is_none_or(|rolling| ordinal - first_ordinal(set) >= rolling.partition.unwrap_or(0))
}

/// Returns whether a scale-down removes the pod.
pub(super) fn is_condemned(set: &StatefulSet, pod: &Pod) -> bool {
    let first = first_ordinal(set);
    ordinal(set, pod).is_some_and(|at| !(first..first.saturating_add(replicas(set))).contains(&at))
}

/// Returns whether the set removes its surplus pods now. An ordered one waits until all others are available.
pub(super) fn may_scale_down(set: &StatefulSet, pods: &[Arc<Pod>], now: Timestamp) -> bool {
    let available = pods.iter().filter(|pod| !is_condemned(set, pod) && serves(set, pod, now)).count();
    is_parallel(set) || i32::try_from(available) == Ok(replicas(set))
}

fn serves(set: &StatefulSet, pod: &Pod, now: Timestamp) -> bool {
    phase(pod) == "Running" && is_available(pod, min_ready_seconds(set), now) && !pod.is_deleting()
}

struct Planner<'a> {
    set: &'a StatefulSet,
    ordered: bool,
    now: Timestamp,
    actions: Vec<Action>,
}

/// Plans the next actions for a StatefulSet, in the order in which to perform them. With the `OrderedReady` pod management policy, at most
/// one of the actions changes pods.
pub(super) fn plan(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    revisions: &Revisions,
    now: Timestamp,
    features: Features,
) -> Outcome<Vec<Action>> {
    let outdated = pods.iter().filter(|pod| revision(pod) != revisions.update.name());
    if recreates(set) && outdated.clone().next().is_some() {
        return Ok(outdated.filter(|pod| !pod.is_deleting()).cloned().map(Action::Delete).collect());
    }
    let (first, wanted) = (first_ordinal(set), replicas(set));
    let range = first..first.saturating_add(wanted);
    // The work follows the pods that exist, not the number that is asked for. Further ordinals come in later rounds.
    let mut members = vec![None; range.len().min(pods.len() + BURST_REPLICAS)];
    let mut condemned = Vec::new();
    for pod in pods {
        match ordinal(set, pod) {
            Some(at) if range.contains(&at) => {
                if let Some(member) = members.get_mut(usize::try_from(at - first).unwrap_or(0)) {
                    *member = Some(pod.clone());
                }
            }
            Some(at) => condemned.push((at, pod.clone())),
            None => {}
        }
    }
    condemned.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
    let mut planner = Planner { set, ordered: !is_parallel(set), now, actions: Vec::new() };
    if planner.members(&members, range.clone()) || planner.condemned(&members, &condemned) {
        return Ok(planner.actions);
    }
    // An update starts at the highest ordinal, which a later round reaches if not this one.
    if let Some(strategy) = rolling(set).filter(|_| members.len() == range.len()) {
        let partition = usize::try_from(strategy.partition.unwrap_or(0)).unwrap_or(0);
        let update = revisions.update.name();
        if features.enabled(Gate::MaxUnavailableStatefulSet) {
            // Before 1.38, the pods below the partition count too.
            let spared = strategy.partition.filter(|_| features.since(KubernetesVersion::V1_38)).unwrap_or(0);
            let allowed = match &strategy.max_unavailable {
                None => 1,
                Some(value) => scaled_value(value, wanted.saturating_sub(spared).max(0), false)?.max(1),
            };
            let uncounted = usize::try_from(spared).unwrap_or(0);
            let counted = members.get(uncounted..).unwrap_or_default();
            planner.update_within(counted, partition - uncounted, update, usize::try_from(allowed).unwrap_or(1));
        } else {
            planner.update_one(&members, partition, update);
        }
    }
    Ok(planner.actions)
}

impl Planner<'_> {
    fn available(&self, pod: &Pod) -> bool {
        serves(self.set, pod, self.now)
    }

    /// Plans the creation and repair of the StatefulSet's pods with the ordinals in `range`. Returns whether the rest of the plan must wait
    /// until that is done.
    fn members(&mut self, members: &[Option<Arc<Pod>>], range: std::ops::Range<i32>) -> bool {
        let has_claims = !claims::templates(self.set).is_empty();
        for (member, ordinal) in members.iter().zip(range) {
            let Some(pod) = member else {
                self.actions.push(Action::Create { ordinal, updated: starts_updated(self.set, ordinal) });
                if self.ordered {
                    return true;
                }
                continue;
            };
            if is_terminal(pod) {
                if !pod.is_deleting() {
                    self.actions.push(Action::Delete(pod.clone()));
                }
                if self.ordered {
                    return true;
                }
                continue;
            }
            let is_pending = phase(pod) == "Pending" && !pod.is_deleting();
            let is_awaited = self.ordered && !self.available(pod);
            if has_claims && is_pending {
                self.actions.push(Action::EnsureClaims(pod.clone()));
            }
            if is_awaited {
                return true;
            }
            if !identity::matches(pod) {
                self.actions.push(Action::FixIdentity(pod.clone()));
            }
        }
        false
    }

    /// Deletes the pods beyond the desired replicas, highest ordinal first. Returns whether later steps must wait for that.
    fn condemned(&mut self, members: &[Option<Arc<Pod>>], condemned: &[(i32, Arc<Pod>)]) -> bool {
        let lowest_first = members.iter().flatten().chain(condemned.iter().rev().map(|(_, pod)| pod));
        let first_unhealthy = lowest_first.into_iter().find(|pod| !self.available(pod)).map(|pod| pod.uid().to_owned());
        for (_, pod) in condemned {
            if pod.is_deleting() {
                if self.ordered {
                    return true;
                }
                continue;
            }
            let is_first_unhealthy = first_unhealthy.as_deref() == Some(pod.uid());
            if self.ordered && !self.available(pod) && !is_first_unhealthy {
                return true;
            }
            self.actions.push(Action::Delete(pod.clone()));
            if self.ordered {
                return true;
            }
        }
        false
    }

    /// Plans the next step of a rolling update. Among the pods with an ordinal of at least `partition`, it deletes the highest one that is
    /// not at the revision `update`, once all pods with higher ordinals are available.
    fn update_one(&mut self, members: &[Option<Arc<Pod>>], partition: usize, update: &str) {
        for member in members.iter().skip(partition).rev() {
            match member.as_ref().filter(|pod| !is_terminal(pod)) {
                Some(pod) if revision(pod) != update && !pod.is_deleting() => {
                    return self.actions.push(Action::Delete(pod.clone()));
                }
                Some(pod) if self.available(pod) => {}
                _ => return,
            }
        }
    }

    /// Deletes the StatefulSet's pods that are not at the revision `update`, from the highest ordinal down to `partition`, as long as at
    /// most `max_unavailable` of the `members` are unavailable. Outdated pods that are not ready are deleted first and regardless of
    /// that limit, so that the StatefulSet can move off a broken revision. A pod that only waits for `minReadySeconds` already serves.
    fn update_within(&mut self, members: &[Option<Arc<Pod>>], partition: usize, update: &str, max_unavailable: usize) {
        let available = members.iter().flatten().filter(|pod| self.available(pod)).count();
        let allowed = max_unavailable.saturating_sub(members.len() - available);
        let outdated = members.iter().skip(partition).rev().flatten();
        let outdated = outdated.filter(|pod| revision(pod) != update && !pod.is_deleting() && !is_terminal(pod));
        let (working, broken): (Vec<_>, Vec<_>) = outdated.cloned().partition(|pod| is_ready(pod));
        let deleted = broken.into_iter().chain(working.into_iter().take(allowed));
        self.actions.extend(deleted.map(Action::Delete));
    }
}

/// Returns whether `action` is still performed after a pod could not be created. A StatefulSet with the `Parallel` policy still scales
/// down, which may free the quota that the creation needs.
pub(super) fn follows_failed_creation(set: &StatefulSet, action: &Action, features: Features) -> bool {
    let scales_down = matches!(action, Action::Delete(pod) if is_condemned(set, pod));
    scales_down && is_parallel(set) && features.since(KubernetesVersion::V1_37)
}

/// Computes the StatefulSet's status.
pub(super) fn status(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    revisions: &Revisions,
    now: Timestamp,
    features: Features,
) -> StatefulSetStatus {
    let (current, update) = (revisions.current.name(), revisions.update.name());
    let mut counts = [0; 5];
    for pod in pods.iter().filter(|pod| !phase(pod).is_empty()) {
        let ready = phase(pod) == "Running" && is_ready(pod);
        let stays = !pod.is_deleting();
        let holds = [
            true,
            ready,
            ready && is_available(pod, min_ready_seconds(set), now),
            stays && revision(pod) == current,
            stays && revision(pod) == update,
        ];
        for (count, holds) in counts.iter_mut().zip(holds) {
            *count += i32::from(holds);
        }
    }
    let [all, ready, available, mut current_count, updated] = counts;
    let wanted = replicas(set);
    let completes = rolling(set).is_some() || features.since(KubernetesVersion::V1_37);
    let done = completes && updated == wanted && ready == wanted && all == wanted;
    if done {
        current_count = updated;
    }
    let mut former = set.status.clone().unwrap_or_default();
    if recreates(set) && !set.is_deleting() {
        let progress = if pods.iter().any(|pod| revision(pod) != update) {
            Some(("True", "RecreateInProgress", "Deleting old revision pods"))
        } else if done {
            let has_begun = current != update
                || former.conditions.iter().flatten().any(|c| c.type_.as_deref() == Some(PROGRESSING));
            has_begun.then_some(("False", "RecreateCompleted", "All pods recreated successfully"))
        } else {
            (current != update).then_some(("True", "RecreateInProgress", "Waiting for new-revision pods to be created"))
        };
        if let Some(progress) = progress {
            set_progressing(former.conditions.get_or_insert_default(), progress, now);
        }
    }
    StatefulSetStatus {
        observed_generation: Some(set.generation()),
        replicas: all,
        ready_replicas: nonzero(ready),
        // Not left out when zero.
        available_replicas: Some(available),
        current_replicas: nonzero(current_count),
        updated_replicas: nonzero(updated),
        current_revision: Some(if done { update } else { current }.to_owned()),
        update_revision: Some(update.to_owned()),
        collision_count: Some(former.collision_count.unwrap_or(0)),
        conditions: former.conditions,
    }
}

/// Sets the status, the reason and the message of the condition `Progressing`. Its time changes only with the status.
fn set_progressing(
    conditions: &mut Vec<StatefulSetCondition>,
    (status, reason, message): (&str, &str, &str),
    now: Timestamp,
) {
    let mut new = StatefulSetCondition {
        type_: Some(PROGRESSING.into()),
        status: Some(status.into()),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: Some(Time(now)),
    };
    let Some(old) = conditions.iter_mut().find(|condition| condition.type_.as_deref() == Some(PROGRESSING)) else {
        return conditions.push(new);
    };
    if old.status == new.status {
        new.last_transition_time = old.last_transition_time.take();
    }
    *old = new;
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const WITHOUT_MAX_UNAVAILABLE: Features = Features::NEWEST.with(Gate::MaxUnavailableStatefulSet, false);

    fn revisions() -> Revisions {
        let one = |name: &str| {
            let value = json!({"metadata": {"name": name}, "revision": 1});
            Arc::new(serde_json::from_value::<ControllerRevision>(value).expect("a revision"))
        };
        Revisions { current: one("old"), update: one("new") }
    }

    fn set(replicas: i32, policy: &str, rolling: serde_json::Value) -> StatefulSet {
        serde_json::from_value(
            json!({"metadata": {"name": "db", "uid": "s"}, "spec": {"replicas": replicas, "selector": {},
            "template": {}, "podManagementPolicy": policy,
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}}),
        )
        .expect("a stateful set")
    }

    /// Builds a test pod from a text of the form `ORDINAL:REVISION:STATE`, where the state is `ready`, `unready`, `failed` or `deleting`.
    fn pod(text: &str) -> Arc<Pod> {
        let parts: Vec<&str> = text.split(':').collect();
        let name = format!("db-{}", parts[0]);
        let mut value = json!({
            "metadata": {"name": name, "uid": name, "labels": {REVISION_HASH: parts[1],
                "statefulset.kubernetes.io/pod-name": name, "apps.kubernetes.io/pod-index": parts[0]}},
            "status": {"phase": if parts[2] == "failed" { "Failed" } else { "Running" }, "conditions": [
                {"type": "Ready", "status": if parts[2] == "ready" { "True" } else { "False" }}]},
        });
        if parts[2] == "deleting" {
            value["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        Arc::new(serde_json::from_value(value).expect("a pod"))
    }

    fn check(set: &StatefulSet, pods: &[&str], expect: &str) {
        check_with(Features::NEWEST, set, pods, expect);
    }

    fn check_with(features: Features, set: &StatefulSet, pods: &[&str], expect: &str) {
        let pods: Vec<_> = pods.iter().map(|text| pod(text)).collect();
        let actions = plan(set, &pods, &revisions(), Timestamp::UNIX_EPOCH, features).expect("valid");
        let line = |action: &Action| match action {
            Action::Create { ordinal, updated } => {
                format!("+{ordinal}{}", if *updated { "new" } else { "old" })
            }
            Action::Delete(pod) => format!("-{}", &pod.name()[3..]),
            Action::EnsureClaims(_) => "claims".into(),
            Action::FixIdentity(_) => "identity".into(),
        };
        assert_eq!(actions.iter().map(line).collect::<Vec<_>>().join(" "), expect, "{pods:?}");
    }

    #[test]
    fn ordered_stateful_set_creates_or_deletes_one_pod_at_a_time() {
        let set = |replicas| set(replicas, "OrderedReady", json!({"partition": 0}));
        check(&set(3), &[], "+0new");
        check(&set(3), &["0:new:unready"], "");
        check(&set(3), &["0:new:ready"], "+1new");
        check(&set(3), &["0:new:ready", "1:new:failed"], "-1");
        check(&set(1), &["0:new:ready", "1:new:ready", "2:new:ready"], "-2");
        check(&set(1), &["0:new:ready", "1:new:ready", "2:new:deleting"], "");
        check(&set(1), &["0:new:ready", "1:new:unready", "2:new:ready"], "-2");
        check(&set(1), &["0:new:unready", "1:new:ready"], "");
    }

    #[test]
    fn parallel_stateful_set_creates_and_deletes_pods_without_waiting_for_readiness() {
        let set = |replicas| set(replicas, "Parallel", json!({"partition": 0}));
        check(&set(3), &["1:new:unready"], "+0new +2new");
        check(&set(1), &["0:new:unready", "1:new:ready", "2:new:unready"], "-2 -1");
    }

    #[test]
    fn stateful_set_updates_its_pods_from_the_highest_ordinal_down_to_the_partition() {
        let all = ["0:old:ready", "1:old:ready", "2:old:ready"];
        check(&set(3, "OrderedReady", json!({"partition": 0})), &all, "-2");
        check(&set(3, "OrderedReady", json!({"partition": 3})), &all, "");
        check(&set(3, "OrderedReady", json!({"partition": 2})), &["0:old:ready", "1:old:ready", "2:new:ready"], "");
        check_with(
            WITHOUT_MAX_UNAVAILABLE,
            &set(3, "Parallel", json!({"partition": 0, "maxUnavailable": 2})),
            &all,
            "-2",
        );
        check(&set(3, "Parallel", json!({"partition": 0})), &["0:old:ready", "1:old:ready", "2:new:unready"], "");
        check(&set(3, "OrderedReady", json!({"partition": 2})), &["0:old:ready"], "+1old");
    }

    #[test]
    fn a_parallel_stateful_set_updates_a_pod_without_waiting_for_pods_with_lower_ordinals() {
        let set = set(2, "Parallel", json!({"partition": 0}));
        let table: [(&[&str], &str); 7] = [
            (&["0:old:ready", "1:old:ready", "2:old:deleting"], "-1"),
            (&["0:old:ready", "1:old:ready", "2:old:ready"], "-2 -1"),
            (&["1:old:ready"], "+0new -1"),
            (&["0:old:ready"], "+1new"),
            (&["0:old:ready", "1:old:failed"], "-1"),
            (&["0:old:ready", "1:old:deleting"], ""),
            (&["0:old:unready", "1:old:unready"], "-1"),
        ];
        for (pods, expected) in table {
            check_with(WITHOUT_MAX_UNAVAILABLE, &set, pods, expected);
        }
    }

    #[test]
    fn stateful_set_status_counts_current_and_updated_replicas_during_a_rollout() {
        let set = set(2, "OrderedReady", json!({"partition": 0}));
        let report = |pods: &[&str]| {
            let pods: Vec<_> = pods.iter().map(|text| pod(text)).collect();
            let s = status(&set, &pods, &revisions(), Timestamp::UNIX_EPOCH, Features::NEWEST);
            format!(
                "{} ready={:?} current={:?} updated={:?} {}",
                s.replicas,
                s.ready_replicas,
                s.current_replicas,
                s.updated_replicas,
                s.current_revision.expect("set")
            )
        };
        let halfway = report(&["0:old:ready", "1:new:ready"]);
        assert_eq!(halfway, "2 ready=Some(2) current=Some(1) updated=Some(1) old");
        assert_eq!(report(&["0:new:ready", "1:new:ready"]), "2 ready=Some(2) current=Some(2) updated=Some(2) new");
    }

    #[test]
    fn plan_for_a_stateful_set_with_a_huge_replica_count_has_at_most_one_batch_of_actions() {
        let set = set(i32::MAX, "Parallel", json!({"partition": i32::MAX}));
        let actions = plan(&set, &[], &revisions(), Timestamp::UNIX_EPOCH, Features::NEWEST).expect("a plan");
        assert_eq!(actions.len(), BURST_REPLICAS);
    }

    #[test]
    fn pod_that_an_update_without_a_partition_has_deleted_returns_at_the_new_revision() {
        let mut set = set(3, "Parallel", json!(null));
        set.status = Some(StatefulSetStatus { current_replicas: Some(2), ..Default::default() });
        check(&set, &["0:old:unready", "1:old:ready", "2:old:ready"], "-0");
        check(&set, &["1:old:ready", "2:old:ready"], "+0new");
    }

    #[test]
    fn stateful_set_max_unavailable_counts_all_unavailable_pods_but_never_delays_replacing_them() {
        let all = ["0:old:ready", "1:old:ready", "2:old:ready"];
        check(&set(3, "OrderedReady", json!({"maxUnavailable": 2})), &all, "-2 -1");
        check(&set(3, "Parallel", json!({"maxUnavailable": "10%"})), &all, "-2");
        check(&set(3, "Parallel", json!({"maxUnavailable": 3, "partition": 1})), &all, "-2 -1");
        let table: [(&[&str], &str); 5] = [
            (&["0:old:ready", "1:old:ready", "2:new:unready"], "-1"),
            (&["0:old:unready", "1:old:ready", "2:old:ready"], "-0 -2"),
            (&["0:old:unready", "1:old:unready", "2:old:unready"], "-2 -1 -0"),
            (&["0:old:deleting", "1:old:ready", "2:new:unready"], ""),
            (&["1:old:ready", "2:old:ready"], "+0new -2"),
        ];
        for (pods, expected) in table {
            check(&set(3, "Parallel", json!({"maxUnavailable": 2})), pods, expected);
        }
    }

    #[test]
    fn stateful_set_update_spares_ready_pods_that_wait_for_min_ready_seconds() {
        let mut set = set(3, "Parallel", json!({"maxUnavailable": 1}));
        set.spec.min_ready_seconds = Some(60);
        check(&set, &["0:old:ready", "1:old:ready", "2:old:ready"], "");
        check(&set, &["0:old:ready", "1:old:unready", "2:old:ready"], "-1");
    }

    #[test]
    fn no_update_deletes_a_ready_pod_beyond_max_unavailable() {
        let states = ["old:ready", "old:unready", "old:failed", "old:deleting", "new:ready", "new:unready"];
        for policy in ["Parallel", "OrderedReady"] {
            for (limit, seconds) in [(1_usize, 0), (1, 60), (2, 0), (2, 60)] {
                let mut set = set(3, policy, json!({"maxUnavailable": limit}));
                set.spec.min_ready_seconds = Some(seconds);
                for case in 0..states.len().pow(3) {
                    let texts =
                        [0, 1, 2].map(|at| format!("{at}:{}", states[case / states.len().pow(at) % states.len()]));
                    let pods = Vec::from_iter(texts.iter().map(|text| pod(text)));
                    let actions =
                        plan(&set, &pods, &revisions(), Timestamp::UNIX_EPOCH, Features::NEWEST).expect("valid");
                    let deleted =
                        actions.iter().filter(|action| matches!(action, Action::Delete(pod) if is_ready(pod)));
                    let down = pods.iter().filter(|pod| !is_ready(pod)).count();
                    assert!(deleted.count() <= limit.saturating_sub(down), "{policy} {limit} {seconds} {texts:?}");
                }
            }
        }
    }

    #[test]
    fn after_a_failed_pod_creation_a_stateful_set_continues_only_with_a_parallel_scale_down() {
        let follows = |policy, text| {
            follows_failed_creation(&set(2, policy, json!({})), &Action::Delete(pod(text)), Features::NEWEST)
        };
        assert!(follows("Parallel", "2:old:ready"));
        assert!(!follows("Parallel", "1:old:ready"));
        assert!(!follows("OrderedReady", "2:old:ready"));
    }

    #[test]
    fn pods_below_the_partition_count_neither_against_max_unavailable_nor_for_its_percentage() {
        let pods = ["0:old:unready", "1:old:ready", "2:old:ready", "3:old:ready"];
        check(&set(4, "Parallel", json!({"partition": 2})), &pods, "-3");
        let half = set(4, "Parallel", json!({"partition": 2, "maxUnavailable": "50%"}));
        check(&half, &pods, "-3");
        check_with(Features::of(KubernetesVersion::V1_37), &set(4, "Parallel", json!({"partition": 2})), &pods, "");
    }

    #[test]
    fn recreate_deletes_all_old_pods_and_waits_for_them_before_it_creates_any() {
        const DELETING: &str = "True RecreateInProgress Deleting old revision pods";
        const CREATING: &str = "True RecreateInProgress Waiting for new-revision pods to be created";
        let table: [(&str, &[&str], &str, &str); 6] = [
            ("OrderedReady", &["0:old:unready", "1:old:ready", "2:old:ready"], "-0 -1 -2", DELETING),
            ("Parallel", &["1:old:deleting"], "", DELETING),
            ("OrderedReady", &[], "+0new", CREATING),
            ("Parallel", &[], "+0new +1new", CREATING),
            ("OrderedReady", &["0:new:unready"], "", CREATING),
            (
                "Parallel",
                &["0:new:ready", "1:new:ready"],
                "",
                "False RecreateCompleted All pods recreated successfully",
            ),
        ];
        for (policy, pods, actions, progress) in table {
            let mut set = set(2, policy, json!(null));
            set.spec.update_strategy.get_or_insert_default().type_ = Some("Recreate".into());
            check(&set, pods, actions);
            let pods = Vec::from_iter(pods.iter().map(|text| pod(text)));
            set.status = Some(status(&set, &pods, &revisions(), Timestamp::UNIX_EPOCH, Features::NEWEST));
            let found = &json!(set.status)["conditions"][0];
            assert_eq!(
                ["status", "reason", "message"].map(|field| found[field].as_str().expect("set")).join(" "),
                progress
            );
            let later = status(&set, &pods, &revisions(), Timestamp::MAX, Features::NEWEST);
            assert_eq!(Some(later), set.status, "nothing new is to be written");
        }
    }
}
