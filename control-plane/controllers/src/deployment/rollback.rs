//! Rolls a Deployment back when its deprecated rollback annotation requests that. `kubectl rollout undo` does not use the annotation, but
//! older tools do. This module does no I/O.
//!
//! Upstream: `pkg/controller/deployment/rollback.go`.

use api_client::EventType;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use super::revision::{NOT_COPIED, ROLLBACK_TO, TEMPLATE_HASH, is_of, revision};
use crate::support::Meta;

/// The type, reason and message of the Event that reports the result of a rollback.
pub(super) type Report = (EventType, &'static str, String);

/// Returns the revision that the Deployment's rollback annotation requests, if any. 0 means the revision before the latest.
pub(super) fn requested(deployment: &Deployment) -> Option<i64> {
    deployment.annotation(ROLLBACK_TO)?.parse().ok()
}

/// Rolls the Deployment back to revision `to`: copies the template and annotations from the ReplicaSet of that revision, if it exists. It
/// also removes the annotation that requested the rollback, and returns the Event to record.
pub(super) fn roll_back(deployment: &mut Deployment, sets: &[&ReplicaSet], to: i64) -> Report {
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.remove(ROLLBACK_TO);
    let not_found = |message: &str| {
        let reason = "DeploymentRollbackRevisionNotFound";
        (EventType::Warning, reason, message.to_owned())
    };
    let mut revisions: Vec<i64> = sets.iter().map(|set| revision(set)).collect();
    revisions.sort_unstable();
    let to = match (to, revisions.into_iter().nth_back(1).unwrap_or(0)) {
        (0, 0) => return not_found("Unable to find last revision."),
        (0, previous) => previous,
        _ => to,
    };
    let Some(set) = sets.iter().find(|set| revision(set) == to) else {
        return not_found("Unable to find the revision to rollback to.");
    };
    let name = deployment.name().to_owned();
    if is_of(set, deployment) {
        let message = format!("The rollback revision contains the same template as current deployment \"{name}\"");
        return (EventType::Warning, "DeploymentRollbackTemplateUnchanged", message);
    }
    restore(deployment, set);
    let message = format!("Rolled back deployment \"{name}\" to revision {to}");
    (EventType::Normal, "DeploymentRollback", message)
}

fn restore(deployment: &mut Deployment, set: &ReplicaSet) {
    let template = set.spec.template.clone();
    let mut template = template.unwrap_or_default();
    if let Some(labels) = template.metadata.as_mut().and_then(|m| m.labels.as_mut()) {
        labels.remove(TEMPLATE_HASH);
    }
    deployment.spec.template = template;
    let is_copied = |key: &str| !NOT_COPIED.contains(&key);
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| !is_copied(key));
    let former = set.metadata.annotations.clone().into_iter().flatten();
    annotations.extend(former.filter(|(key, _)| is_copied(key)));
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::super::revision::REVISION;
    use super::*;

    #[test]
    fn deployment_rollback_restores_the_pod_template_and_annotations_of_the_earlier_revision() {
        let set = |number: &str| -> ReplicaSet {
            let template = json!({"metadata": {"labels": {"version": number, TEMPLATE_HASH: "hash"}}});
            let set = json!({"metadata": {"annotations": {REVISION: number, "cause": number}},
                "spec": {"selector": {}, "template": template}});
            from_value(set).expect("a replica set")
        };
        let at = |number: &str| -> Deployment {
            let deployment = json!({"metadata": {"annotations": {REVISION: "3", "cause": number}},
                "spec": {"selector": {}, "template": {"metadata": {"labels": {"version": number}}}}});
            from_value(deployment).expect("a deployment")
        };
        let sets = [&set("3"), &set("1"), &set("2")];
        // The request and how many sets there are; the resulting version, and the end of the Event's reason.
        let table = [
            ("1", 3, "1", ""),
            ("0", 3, "2", ""),
            ("3", 3, "3", "TemplateUnchanged"),
            ("7", 3, "3", "RevisionNotFound"),
            ("0", 1, "3", "RevisionNotFound"),
        ];
        for (to, count, version, reason) in table {
            let mut deployment = at("3");
            let annotations = deployment.metadata.annotations.get_or_insert_default();
            annotations.insert(ROLLBACK_TO.into(), to.into());
            let to = requested(&deployment).expect("a request");
            let (_, found, _) = roll_back(&mut deployment, &sets[..count], to);
            assert_eq!(found, format!("DeploymentRollback{reason}"));
            assert_eq!(deployment, at(version), "{to}");
        }
    }
}
