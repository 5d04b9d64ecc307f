//! Plans the next replica count of each ReplicaSet of a Deployment. It does no I/O.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, RollingUpdateDeployment};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::revision::{DESIRED_REPLICAS, MAX_REPLICAS, revision};
use crate::error::Outcome;
use crate::support::{Meta, scaled_value, total};

/// How a deployment replaces old pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    Recreate,
    RollingUpdate,
}

impl Strategy {
    pub(super) fn of(deployment: &Deployment) -> Self {
        let strategy = deployment.spec.strategy.as_ref();
        match strategy.and_then(|s| s.type_.as_deref()) {
            Some("Recreate") => Self::Recreate,
            _ => Self::RollingUpdate,
        }
    }
}

/// A planned step that scales the ReplicaSet `name` to `to` replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scale {
    pub(super) name: String,
    pub(super) to: i32,
}

pub(super) fn wanted(deployment: &Deployment) -> i32 {
    deployment.spec.replicas.unwrap_or(1)
}

pub(super) fn is_paused(deployment: &Deployment) -> bool {
    deployment.spec.paused.unwrap_or(false)
}

/// Returns a ReplicaSet's desired number of replicas.
pub(super) fn size(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// Returns the number of pods that a ReplicaSet has according to its status.
pub(super) fn actual(set: &ReplicaSet) -> i32 {
    set.status.as_ref().map_or(0, |s| s.replicas)
}

pub(super) fn available(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|s| s.available_replicas).unwrap_or(0)
}

/// Returns `maxSurge` and `maxUnavailable` as absolute numbers. They are never both zero, or the rollout could not progress.
fn fence_posts(deployment: &Deployment) -> (i32, i32) {
    let rolling = deployment.spec.strategy.as_ref().and_then(|s| s.rolling_update.clone());
    let RollingUpdateDeployment { max_surge, max_unavailable } = rolling.unwrap_or_default();
    let zero = IntOrString::Int(0);
    let wanted = wanted(deployment);
    // Validation has refused what is no number or percentage.
    let surge = scaled_value(max_surge.as_ref().unwrap_or(&zero), wanted, true).unwrap_or(0);
    let unavailable = scaled_value(max_unavailable.as_ref().unwrap_or(&zero), wanted, false).unwrap_or(0);
    if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
}

/// Returns the maximum number of pods during a rollout.
pub(super) fn max_replicas(deployment: &Deployment) -> i32 {
    wanted(deployment).saturating_add(max_surge(deployment))
}

fn max_surge(deployment: &Deployment) -> i32 {
    match Strategy::of(deployment) {
        Strategy::Recreate => 0,
        Strategy::RollingUpdate => fence_posts(deployment).0,
    }
}

pub(super) fn max_unavailable(deployment: &Deployment) -> i32 {
    match Strategy::of(deployment) {
        Strategy::RollingUpdate if wanted(deployment) > 0 => fence_posts(deployment).1.min(wanted(deployment)),
        _ => 0,
    }
}

/// Returns the number of replicas to which a Deployment's new ReplicaSet is scaled next. `own` is that ReplicaSet's current size, and
/// `total` is the size of all the Deployment's ReplicaSets together.
pub(super) fn new_replicas(deployment: &Deployment, total: i32, own: i32) -> Outcome<i32> {
    let wanted = wanted(deployment);
    if Strategy::of(deployment) == Strategy::Recreate {
        return Ok(wanted);
    }
    let limit = max_replicas(deployment);
    if total >= limit {
        return Ok(own);
    }
    Ok(own + (limit - total).min(wanted - own))
}

pub(super) fn scale_to(set: &ReplicaSet, to: i32) -> Vec<Scale> {
    if size(set) == to { Vec::new() } else { vec![Scale { name: set.name().into(), to }] }
}

pub(super) fn scale_all_down(sets: &[ReplicaSet]) -> Vec<Scale> {
    sets.iter().flat_map(|set| scale_to(set, 0)).collect()
}

/// Plans the next step of a rolling update: scales up if possible, and otherwise scales down.
pub(super) fn rolling(deployment: &Deployment, new: &ReplicaSet, old: &[ReplicaSet]) -> Outcome<Vec<Scale>> {
    let wanted = wanted(deployment);
    let old_total = total(old.iter().map(size));
    let to = if size(new) > wanted {
        wanted
    } else {
        new_replicas(deployment, old_total.saturating_add(size(new)), size(new))?
    };
    let up = scale_to(new, to);
    if !up.is_empty() {
        return Ok(up);
    }
    if old_total == 0 {
        return Ok(Vec::new());
    }
    let least_available = wanted - max_unavailable(deployment);
    let removable = (old_total - least_available).saturating_add(available(new));
    if removable <= 0 {
        return Ok(Vec::new());
    }
    Ok(shrink_old(new, old, removable, least_available))
}

/// Scales old ReplicaSets down, oldest first: their unhealthy replicas, then as many healthy ones as availability allows.
fn shrink_old(new: &ReplicaSet, old: &[ReplicaSet], removable: i32, least_available: i32) -> Vec<Scale> {
    let mut sizes: Vec<(&ReplicaSet, i32)> =
        old.iter().filter(|set| size(set) > 0).map(|set| (set, size(set))).collect();
    sizes.sort_by(|(a, _), (b, _)| a.created().cmp(&b.created()).then_with(|| a.name().cmp(b.name())));
    let mut steps = Vec::new();
    let mut unhealthy_left = removable;
    for (set, size) in &mut sizes {
        let taken = unhealthy_left.min(*size - available(set)).max(0);
        if taken > 0 {
            unhealthy_left -= taken;
            *size -= taken;
            steps.push(Scale { name: set.name().into(), to: *size });
        }
    }
    // The status of a set that was just scaled down still counts the pods that are going.
    let staying = |set: &ReplicaSet| available(set).min(size(set));
    let available_now = total(old.iter().chain([new]).map(staying));
    let mut healthy_left = available_now - least_available;
    for (set, size) in &mut sizes {
        let taken = healthy_left.min(*size).max(0);
        if taken > 0 {
            healthy_left -= taken;
            *size -= taken;
            steps.push(Scale { name: set.name().into(), to: *size });
        }
    }
    steps
}

/// Returns whether the Deployment's desired replicas have changed since its ReplicaSets were last scaled.
pub(super) fn is_scaling_event(deployment: &Deployment, sets: &[&ReplicaSet]) -> bool {
    let active = sets.iter().filter(|set| size(set) > 0);
    active.filter_map(|set| number(set, DESIRED_REPLICAS)).any(|desired| desired != wanted(deployment))
}

fn number(set: &ReplicaSet, annotation: &str) -> Option<i32> {
    set.annotation(annotation)?.parse().ok().filter(|number| *number >= 0)
}

/// Returns the scaling steps for a change of the replica count, without advancing a rollout. A single active ReplicaSet gets all replicas.
/// Several active ReplicaSets share the added or removed replicas in proportion to their sizes, so that a running rollout is neither sped
/// up nor undone.
pub(super) fn proportional(deployment: &Deployment, new: Option<&ReplicaSet>, old: &[ReplicaSet]) -> Vec<Scale> {
    let wanted = wanted(deployment);
    let active: Vec<&ReplicaSet> = old.iter().chain(new).filter(|set| size(set) > 0).collect();
    match active.as_slice() {
        [] => {
            let newest = new.or_else(|| old.iter().max_by_key(|set| (set.created(), set.name().to_owned())));
            newest.map(|set| scale_to(set, wanted)).unwrap_or_default()
        }
        // Even at the right size, the set must record the desired replicas, or the scaling event never ends.
        [only] if is_scaling_event(deployment, &active) => vec![Scale { name: only.name().into(), to: wanted }],
        [only] => scale_to(only, wanted),
        _ if new.is_some_and(|set| is_saturated(deployment, set)) => scale_all_down(old),
        _ if Strategy::of(deployment) == Strategy::RollingUpdate => share(deployment, active),
        _ => Vec::new(),
    }
}

fn is_saturated(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let wanted = wanted(deployment);
    size(set) == wanted && number(set, DESIRED_REPLICAS) == Some(wanted) && available(set) == wanted
}

fn share(deployment: &Deployment, mut active: Vec<&ReplicaSet>) -> Vec<Scale> {
    let wanted = wanted(deployment);
    let allowed = if wanted > 0 { max_replicas(deployment) } else { 0 };
    let to_add = allowed - total(active.iter().map(|set| size(set)));
    active.sort_by(|a, b| {
        let age = a.created().cmp(&b.created());
        let tie = if to_add > 0 { age.reverse() } else { age };
        size(b).cmp(&size(a)).then(tie).then_with(|| a.name().cmp(b.name()))
    });
    let mut left = to_add;
    let mut steps: Vec<Scale> = Vec::with_capacity(active.len());
    for set in active {
        let proportion = proportion(deployment, set, to_add, left);
        left = left.saturating_sub(proportion);
        steps.push(Scale { name: set.name().into(), to: size(set).saturating_add(proportion) });
    }
    if let Some(largest) = steps.first_mut() {
        largest.to = largest.to.saturating_add(left).max(0);
    }
    steps
}

fn proportion(deployment: &Deployment, set: &ReplicaSet, to_add: i32, left: i32) -> i32 {
    if to_add == 0 || left == 0 || size(set) == 0 {
        return 0;
    }
    let fraction = fraction(deployment, set);
    if to_add > 0 { fraction.min(left) } else { fraction.max(left) }
}

/// Returns the number of replicas to add to the ReplicaSet, or to remove if negative, so that it keeps its proportion of the Deployment's
/// replicas when the Deployment is scaled.
fn fraction(deployment: &Deployment, set: &ReplicaSet) -> i32 {
    if wanted(deployment) == 0 {
        return -size(set);
    }
    let before = number(set, MAX_REPLICAS).filter(|max| *max > 0);
    let before = before.or_else(|| deployment.status.as_ref()?.replicas).unwrap_or(0);
    if before == 0 {
        return 0;
    }
    let after = f64::from(max_replicas(deployment));
    let resized = f64::from(size(set)) * after / f64::from(before);
    // The cast saturates.
    resized.round() as i32 - size(set)
}

/// Returns the old ReplicaSets beyond the history limit that are idle and can be deleted, oldest revision first.
pub(super) fn surplus_history<'a>(deployment: &Deployment, old: &'a [ReplicaSet]) -> Vec<&'a ReplicaSet> {
    let limit = deployment.spec.revision_history_limit;
    let Some(limit) = limit.filter(|limit| *limit != i32::MAX) else {
        return Vec::new();
    };
    let mut sets: Vec<&ReplicaSet> = old.iter().filter(|set| !set.is_deleting()).collect();
    let surplus = sets.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    sets.sort_by(|a, b| revision(a).cmp(&revision(b)).then_with(|| a.created().cmp(&b.created())));
    let observed = |set: &ReplicaSet| set.status.as_ref().and_then(|s| s.observed_generation).unwrap_or(0);
    let idle = |set: &&ReplicaSet| actual(set) == 0 && size(set) == 0 && set.generation() <= observed(set);
    sets.into_iter().take(surplus).filter(idle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn deployment(replicas: i32, surge: &str, unavailable: &str) -> Deployment {
        let value = |text: &str| text.parse::<i32>().map_or(json!(text), |number| json!(number));
        serde_json::from_value(json!({
            "metadata": {"name": "d"},
            "spec": {"replicas": replicas, "selector": {}, "template": {}, "revisionHistoryLimit": 1,
                "strategy": {"type": "RollingUpdate",
                    "rollingUpdate": {"maxSurge": value(surge), "maxUnavailable": value(unavailable)}}},
        }))
        .expect("a deployment")
    }

    fn set(name: &str, size: i32, available: i32, max: i32) -> ReplicaSet {
        serde_json::from_value(json!({
            "metadata": {"name": name, "annotations": {MAX_REPLICAS: max.to_string(), DESIRED_REPLICAS: "10"},
                "creationTimestamp": format!("2026-01-0{}T00:00:00Z", name.len())},
            "spec": {"replicas": size, "selector": {}},
            "status": {"replicas": size, "availableReplicas": available},
        }))
        .expect("a replica set")
    }

    fn text(steps: &[Scale]) -> String {
        steps.iter().map(|s| format!("{}={}", s.name, s.to)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_rolling_update_scales_replica_sets_within_max_surge_and_max_unavailable() {
        let check = |deployment: &Deployment, new, old, expect: &str| {
            let (new, old) = (set("new", new, new, 0), [old]);
            assert_eq!(text(&rolling(deployment, &new, &old).expect("valid")), expect);
        };
        let quarter = deployment(10, "25%", "25%");
        check(&quarter, 0, set("o", 10, 10, 0), "new=3");
        check(&quarter, 3, set("o", 10, 10, 0), "o=5");
        check(&quarter, 3, set("o", 5, 5, 0), "new=8");
        check(&quarter, 10, set("o", 0, 0, 0), "");
        check(&quarter, 12, set("o", 0, 0, 0), "new=10");
        // Unhealthy old replicas go first, and healthy ones only as far as availability allows.
        check(&quarter, 3, set("o", 10, 6, 0), "o=6 o=5");
        // A status from before the last step allows no more than a current one.
        check(&quarter, 5, set("o", 8, 10, 0), "o=3");
        let no_surge = deployment(1, "0", "25%");
        check(&no_surge, 0, set("o", 1, 1, 0), "o=0");
        let no_loss = deployment(1, "1", "0");
        check(&no_loss, 0, set("o", 1, 1, 0), "new=1");
        check(&no_loss, 1, set("o", 1, 1, 0), "o=0");
    }

    #[test]
    fn an_unavailable_new_replica_set_blocks_scaling_down_the_old_one() {
        let deployment = deployment(4, "1", "0");
        let new = set("new", 1, 0, 0);
        assert_eq!(text(&rolling(&deployment, &new, &[set("o", 4, 4, 0)]).expect("valid")), "");
    }

    #[test]
    fn scaling_during_a_rollout_scales_the_old_and_new_replica_sets_proportionally() {
        // Documented example: 10 replicas (8 old, 5 new with maxSurge 3) scaled to 15 become 11 and 7.
        let deployment = deployment(15, "3", "2");
        let steps = proportional(&deployment, Some(&set("new", 5, 0, 13)), &[set("o", 8, 8, 13)]);
        assert_eq!(text(&steps), "o=11 new=7");
        assert_eq!(text(&proportional(&deployment, None, &[set("o", 8, 8, 13)])), "o=15");
        assert!(is_scaling_event(&deployment, &[&set("o", 8, 8, 13)]));
    }

    #[test]
    fn replica_set_of_the_right_size_is_scaled_only_if_it_records_other_desired_replicas() {
        assert_eq!(text(&proportional(&deployment(8, "1", "0"), None, &[set("o", 8, 8, 11)])), "o=8");
        assert_eq!(text(&proportional(&deployment(10, "1", "0"), None, &[set("o", 10, 10, 11)])), "");
    }

    #[test]
    fn history_cleanup_keeps_the_newest_replica_sets_and_those_with_replicas() {
        let deployment = deployment(1, "1", "0");
        let mut old: Vec<_> = ["a", "bb", "ccc"].map(|name| set(name, 0, 0, 0)).into();
        old.push(set("busy", 1, 0, 0));
        for (set, revision) in old.iter_mut().zip(["1", "2", "3", "0"]) {
            set.metadata
                .annotations
                .get_or_insert_default()
                .insert(super::super::revision::REVISION.into(), revision.into());
        }
        let names: Vec<_> = surplus_history(&deployment, &old).iter().map(|s| s.name()).collect();
        assert_eq!(names, ["a", "bb"]);
    }

    #[test]
    fn scaling_distributes_replicas_proportionally_among_the_replica_sets() {
        // Replicas, maxSurge, the former maximum, and the sizes of the new set and the older ones, before and after.
        type Sizes = [i32; 3];
        let table: [(i32, &str, i32, Sizes, Sizes); 13] = [
            (12, "0", 10, [10, 0, 0], [12, 0, 0]),
            (10, "0", 5, [2, 3, 0], [4, 6, 0]),
            (3, "0", 5, [2, 3, 0], [1, 2, 0]),
            (4, "0", 9, [8, 1, 0], [4, 0, 0]),
            (10, "0", 7, [2, 3, 2], [3, 4, 3]),
            (8, "0", 13, [2, 8, 3], [1, 5, 2]),
            (4, "0", 3, [1, 1, 1], [2, 1, 1]),
            (2, "0", 3, [1, 1, 1], [1, 1, 0]),
            (5, "0", 4, [0, 2, 2], [0, 3, 2]),
            (0, "0", 6, [3, 2, 1], [0, 0, 0]),
            (6, "0", 6, [0, 0, 0], [6, 0, 0]),
            (20, "2", 12, [6, 6, 0], [11, 11, 0]),
            (50, "6", 13, [5, 8, 0], [22, 34, 0]),
        ];
        for (replicas, surge, max, before, expected) in table {
            let sets = [("new", 0), ("ol", 1), ("o", 2)].map(|(name, at)| set(name, before[at], 0, max));
            let steps = proportional(&deployment(replicas, surge, "1"), Some(&sets[0]), &sets[1..]);
            let after = sets.each_ref().map(|set| {
                let step = steps.iter().find(|step| step.name == set.name());
                step.map_or(size(set), |step| step.to)
            });
            assert_eq!(after, expected, "{before:?} to {replicas}");
        }
    }
}
