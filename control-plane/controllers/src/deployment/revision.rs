//! Finds or builds a Deployment's current ReplicaSet, and tracks revision numbers in annotations. It does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::plan::{max_replicas, new_replicas, size, wanted};
use crate::error::Outcome;
use crate::support::{Meta, computed_hash, owner_reference, total};

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
pub(super) const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
pub(super) const NOT_COPIED: [&str; 6] =
    [LAST_APPLIED, REVISION, REVISION_HISTORY, DESIRED_REPLICAS, MAX_REPLICAS, ROLLBACK_TO];
/// The label that distinguishes the ReplicaSets of one Deployment. Its value is a hash of the pod template.
pub(super) const TEMPLATE_HASH: &str = "pod-template-hash";
/// The maximum length of a ReplicaSet's annotation that lists its former revisions, in characters.
const HISTORY_LIMIT: usize = 2000;
/// The maximum length of an object's name.
const NAME_LIMIT: usize = 253;

/// Splits the ReplicaSets into the one with the current template (the oldest, if there are several) and all others.
pub(super) fn split(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> (Option<ReplicaSet>, Vec<ReplicaSet>) {
    let mut sets: Vec<ReplicaSet> = sets.iter().map(|s| (**s).clone()).collect();
    sets.sort_by(|a, b| a.created().cmp(&b.created()).then_with(|| a.name().cmp(b.name())));
    let new = sets.iter().position(|set| is_of(set, deployment)).map(|at| sets.remove(at));
    (new, sets)
}

/// Returns whether the ReplicaSet has the same pod template as the Deployment, ignoring the label `pod-template-hash`.
pub(super) fn is_of(set: &ReplicaSet, deployment: &Deployment) -> bool {
    let (Some(set), deployment) = (&set.spec.template, &deployment.spec) else {
        return false;
    };
    set.spec == deployment.template.spec && plain_metadata(set) == plain_metadata(&deployment.template)
}

fn plain_metadata(template: &PodTemplateSpec) -> ObjectMeta {
    let mut metadata = template.metadata.clone().unwrap_or_default();
    metadata.labels.get_or_insert_default().remove(TEMPLATE_HASH);
    metadata.annotations.get_or_insert_default();
    metadata
}

pub(super) fn revision(set: &ReplicaSet) -> i64 {
    set.annotation(REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub(super) fn highest(sets: &[ReplicaSet]) -> i64 {
    sets.iter().map(revision).max().unwrap_or(0)
}

/// Builds the new ReplicaSet for the Deployment's current template. `old` are the Deployment's existing ReplicaSets.
pub(super) fn new_replica_set(deployment: &Deployment, old: &[ReplicaSet]) -> Outcome<ReplicaSet> {
    let spec = deployment.spec.clone();
    let collision_count = deployment.status.as_ref().and_then(|s| s.collision_count);
    let hash = computed_hash(&spec.template, collision_count);
    let mut template = spec.template;
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(TEMPLATE_HASH.into(), hash.clone());
    let labels = labels.clone();
    let mut selector = spec.selector;
    selector.match_labels.get_or_insert_default().insert(TEMPLATE_HASH.into(), hash.clone());
    let longest = NAME_LIMIT - 1 - hash.len();
    let name: String = deployment.name().chars().take(longest).collect();
    let existing = total(old.iter().map(size));
    let mut set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{name}-{hash}")),
            namespace: deployment.metadata.namespace.clone(),
            owner_references: Some(vec![owner_reference(deployment)]),
            labels: Some(labels),
            ..ObjectMeta::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(new_replicas(deployment, existing, 0)?),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        },
        status: None,
    };
    let annotations = set.metadata.annotations.get_or_insert_default();
    annotate(deployment, annotations, highest(old).saturating_add(1));
    annotate_replicas(deployment, annotations);
    Ok(set)
}

/// Returns a copy of `set`, the Deployment's new ReplicaSet, with its annotations and `minReadySeconds` updated from the Deployment.
/// Returns `None` if they are already up to date.
pub(super) fn synced(deployment: &Deployment, set: &ReplicaSet, next: i64) -> Option<ReplicaSet> {
    let mut changed = set.clone();
    annotate(deployment, changed.metadata.annotations.get_or_insert_default(), next);
    let min_ready_seconds = deployment.spec.min_ready_seconds;
    if changed.spec.min_ready_seconds.unwrap_or(0) != min_ready_seconds.unwrap_or(0) {
        changed.spec.min_ready_seconds = min_ready_seconds;
    }
    if set.metadata.annotations.is_none() && changed.metadata.annotations.as_ref().is_some_and(BTreeMap::is_empty) {
        changed.metadata.annotations = None;
    }
    (changed != *set).then_some(changed)
}

/// Returns the ReplicaSet scaled to `to`, or `None` if neither its size nor its annotations change.
pub(super) fn scaled(deployment: &Deployment, set: &ReplicaSet, to: i32) -> Option<ReplicaSet> {
    let mut changed = set.clone();
    annotate_replicas(deployment, changed.metadata.annotations.get_or_insert_default());
    changed.spec.replicas = Some(to);
    (changed != *set).then_some(changed)
}

fn annotate_replicas(deployment: &Deployment, annotations: &mut BTreeMap<String, String>) {
    let wanted = wanted(deployment);
    annotations.insert(DESIRED_REPLICAS.into(), wanted.to_string());
    annotations.insert(MAX_REPLICAS.into(), max_replicas(deployment).to_string());
}

/// Copies the Deployment's annotations into `annotations`, those of a ReplicaSet, and raises the revision annotation to `next`. The former
/// revision is appended to the revision history annotation.
fn annotate(deployment: &Deployment, annotations: &mut BTreeMap<String, String>, next: i64) {
    for (key, value) in deployment.metadata.annotations.iter().flatten() {
        if !NOT_COPIED.contains(&key.as_str()) {
            annotations.insert(key.clone(), value.clone());
        }
    }
    let former = annotations.get(REVISION).cloned();
    let Ok(current) = former.as_deref().unwrap_or("0").parse::<i64>() else {
        return;
    };
    if current >= next {
        return;
    }
    annotations.insert(REVISION.into(), next.to_string());
    if let Some(former) = former {
        let history = annotations.get(REVISION_HISTORY).map_or("", String::as_str);
        annotations.insert(REVISION_HISTORY.into(), appended(history, &former));
    }
}

/// Appends `revision` to the list of former revisions, and drops the oldest entries if the list grows too long.
fn appended(history: &str, revision: &str) -> String {
    let mut entries: Vec<&str> = history.split(',').filter(|entry| !entry.is_empty()).collect();
    entries.push(revision);
    let mut from = 0;
    while from + 1 < entries.len() && entries[from..].join(",").len() > HISTORY_LIMIT {
        from += 1;
    }
    entries[from..].join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn deployment() -> Deployment {
        serde_json::from_value(json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "d", "annotations": {"note": "x", LAST_APPLIED: "{}"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "strategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
                "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}},
        }))
        .expect("a deployment")
    }

    #[test]
    fn a_new_replica_set_matches_its_deployment_and_carries_the_template_hash() {
        let deployment = deployment();
        let set = new_replica_set(&deployment, &[]).expect("valid");
        assert!(is_of(&set, &deployment));
        let hash = set.labels()[TEMPLATE_HASH].clone();
        assert_eq!(set.name(), format!("web-{hash}"));
        let spec = &set.spec;
        assert_eq!(spec.selector.match_labels.as_ref().expect("labels")[TEMPLATE_HASH], hash);
        let annotations = set.metadata.annotations.clone().expect("annotations");
        let text: Vec<_> = annotations.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            text,
            [
                "deployment.kubernetes.io/desired-replicas=3",
                "deployment.kubernetes.io/max-replicas=4",
                "deployment.kubernetes.io/revision=1",
                "note=x"
            ]
        );
        assert_eq!(spec.replicas, Some(3));
        let mut other = deployment.clone();
        other.spec.template.spec.as_mut().expect("a spec").containers[0].image = Some("j".into());
        assert!(!is_of(&set, &other));
        assert_ne!(new_replica_set(&other, &[]).expect("valid").name(), set.name());
    }

    #[test]
    fn rollback_gives_the_replica_set_a_higher_revision_and_records_its_previous_one() {
        let deployment = deployment();
        let set = new_replica_set(&deployment, &[]).expect("valid");
        assert_eq!(synced(&deployment, &set, 1), None, "nothing to do");
        let raised = synced(&deployment, &set, 3).expect("a change");
        assert_eq!(revision(&raised), 3);
        assert_eq!(raised.annotation(REVISION_HISTORY), Some("1"));
        let again = synced(&deployment, &raised, 5).expect("a change");
        assert_eq!(again.annotation(REVISION_HISTORY), Some("1,3"));
    }
}
