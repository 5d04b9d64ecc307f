//! ControllerRevisions: the stored pod templates of a DaemonSet or StatefulSet, for rolling updates and undo.
//!
//! Their data is written exactly as upstream's controllers write it, because those recognize a revision by its bytes.
//!
//! Upstream: `pkg/controller/history`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Client, DeleteOptions, Informer, Kind, is_already_exists, is_not_found};
use api_machinery::go_json;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};

use super::hash::{computed_hash, hash_of_bytes};
use super::{Meta, Selector, claim_objects, owned_and_orphans, owner_reference};
use crate::error::{Error, Outcome};

/// The label on pods that names the revision from which they were created. A DaemonSet's revisions have it too.
pub(crate) const REVISION_HASH: &str = "controller-revision-hash";
/// The maximum number of characters of the owner's name that are used as the prefix of a ControllerRevision's name.
const NAME_PREFIX_LIMIT: usize = 223;

/// How a workload kind names its ControllerRevisions: the function that hashes a pod template, and the label that holds the hash.
pub(crate) struct Naming {
    label: &'static str,
    hash: fn(&PodTemplateSpec, &Value, Option<i32>) -> String,
}

/// The naming of StatefulSet revisions, which is the same as upstream's: the hash is computed from the revision's data.
pub(crate) const STATEFUL_SET: Naming = Naming {
    label: "controller.kubernetes.io/hash",
    hash: |_, data, collisions| {
        let mut bytes = go_json(data).into_bytes();
        bytes.extend(collisions.unwrap_or(0).to_string().bytes());
        hash_of_bytes(&bytes)
    },
};

/// The label and hash function that name a DaemonSet's ControllerRevisions. These hashes differ from upstream's, because upstream hashes
/// Go's printout of the template's in-memory form, which cannot be reproduced.
pub(crate) const DAEMON_SET: Naming =
    Naming { label: REVISION_HASH, hash: |template, _, collisions| computed_hash(template, collisions) };

/// Returns the `data` of the ControllerRevision for a pod template: a patch that restores the template in the owning workload. Its keys are
/// sorted.
pub(crate) fn revision_data(template: &PodTemplateSpec) -> Value {
    let mut template = json!(template);
    template["$patch"] = json!("replace");
    let mut data = json!({"spec": {"template": template}});
    data.sort_all_objects();
    data
}

/// Returns all ControllerRevisions of `owner`, oldest first. Orphaned revisions that match `selector`, which a former owner of the same
/// pods left behind, are adopted and included.
pub(crate) async fn revisions_of<O: Kind>(
    client: &Client,
    revisions: &Informer<ControllerRevision>,
    owner: &O,
    selector: &Selector,
) -> Outcome<Vec<Arc<ControllerRevision>>> {
    let candidates = owned_and_orphans(revisions, owner, selector);
    let mut all = claim_objects(client, owner, selector, candidates, None).await?;
    all.sort_by(|a, b| {
        a.revision.cmp(&b.revision).then_with(|| a.created().cmp(&b.created())).then_with(|| a.name().cmp(b.name()))
    });
    Ok(all)
}

/// The result of looking up the ControllerRevision of an owner's current template. It is either that revision or a hash collision. After a
/// collision, the owner's collision count must be raised before the next attempt.
pub(crate) enum Current {
    Revision(Arc<ControllerRevision>),
    Collision,
}

/// Finds or creates the ControllerRevision for `template`. If a matching revision exists but is not the newest, as after `kubectl rollout
/// undo`, it is given the highest revision number.
pub(crate) async fn ensure_current<O: Kind>(
    client: &Client,
    owner: &O,
    naming: &Naming,
    template: &PodTemplateSpec,
    collision_count: Option<i32>,
    all: &[Arc<ControllerRevision>],
) -> Outcome<Current> {
    let data = revision_data(template);
    // Kubernetes before 1.34 wrote `creationTimestamp: null`, which is no reason to replace the pods of an imported cluster.
    let same = |r: &&Arc<ControllerRevision>| r.data.0 == data || template_of(r).as_ref() == Some(template);
    let highest = all.last().and_then(|r| r.revision).unwrap_or(0);
    if let Some(found) = all.iter().rev().find(same) {
        if found.revision.unwrap_or(0) == highest {
            return Ok(Current::Revision(found.clone()));
        }
        let raised = ControllerRevision { revision: Some(highest.saturating_add(1)), ..(**found).clone() };
        return Ok(Current::Revision(Arc::new(client.update(&raised).await?)));
    }
    let mut revision = new_revision(owner, naming, template, data, collision_count);
    revision.revision = Some(highest.saturating_add(1));
    match client.create(Some(Meta::namespace(owner)), &revision).await {
        Ok(created) => Ok(Current::Revision(Arc::new(created))),
        Err(status) if is_already_exists(&status) => {
            let existing: ControllerRevision = client.get(Some(Meta::namespace(owner)), revision.name()).await?;
            if existing.data == revision.data {
                Ok(Current::Revision(Arc::new(existing)))
            } else {
                Ok(Current::Collision)
            }
        }
        Err(status) => Err(status.into()),
    }
}

fn new_revision<O: Kind>(
    owner: &O,
    naming: &Naming,
    template: &PodTemplateSpec,
    data: Value,
    collision_count: Option<i32>,
) -> ControllerRevision {
    let hash = (naming.hash)(template, &data, collision_count);
    let prefix: String = Meta::name(owner).chars().take(NAME_PREFIX_LIMIT).collect();
    let mut labels: BTreeMap<String, String> =
        template.metadata.as_ref().and_then(|m| m.labels.clone()).unwrap_or_default();
    labels.insert(naming.label.into(), hash.clone());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{prefix}-{hash}")),
            namespace: Some(Meta::namespace(owner).into()),
            labels: Some(labels),
            annotations: owner.metadata().annotations.clone(),
            owner_references: Some(vec![owner_reference(owner)]),
            ..ObjectMeta::default()
        },
        data: RawExtension(data),
        revision: None,
    }
}

/// Returns the hash by which the labels of pods refer to this ControllerRevision: the value of its hash label, or else its name.
pub(crate) fn revision_hash(revision: &ControllerRevision) -> &str {
    revision.labels().get(REVISION_HASH).map_or_else(|| revision.name(), String::as_str)
}

/// Deletes the oldest unused revisions beyond `limit`. A negative limit keeps all.
pub(crate) async fn truncate_history(
    client: &Client,
    all: &[Arc<ControllerRevision>],
    limit: i32,
    in_use: impl Fn(&ControllerRevision) -> bool,
) -> Outcome {
    let unused: Vec<_> = all.iter().filter(|r| !in_use(r)).collect();
    let surplus = unused.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    for revision in unused.into_iter().take(surplus) {
        let options = DeleteOptions { uid: revision.metadata.uid.clone(), ..DeleteOptions::default() };
        match client.delete::<ControllerRevision>(Some(revision.namespace()), revision.name(), &options).await {
            Err(status) if !is_not_found(&status) => return Err(Error::Api(status)),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the pod template that is stored in a ControllerRevision.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.0.get("spec")?.get("template")?.clone();
    template.as_object_mut()?.shift_remove("$patch");
    // By way of text: a second reader of pods would add much to the binary.
    serde_json::from_str(&template.to_string()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::DaemonSet;

    #[test]
    fn controller_revision_stores_the_pod_template_and_is_named_after_its_hash() {
        let set: DaemonSet = serde_json::from_value(json!({
            "metadata": {"name": "logs", "namespace": "ns", "uid": "u"},
            "spec": {"selector": {}, "template": {"metadata": {"labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}},
        }))
        .expect("a daemon set");
        let template = set.spec.template.clone();
        let make = |collisions| {
            let data = revision_data(&template);
            new_revision(&set, &DAEMON_SET, &template, data, collisions)
        };
        let revision = make(None);
        assert_eq!(template_of(&revision), Some(template.clone()));
        assert_eq!(revision.name(), format!("logs-{}", revision_hash(&revision)));
        assert_eq!(revision.data.0["spec"]["template"]["$patch"], "replace");
        assert_ne!(make(Some(1)).name(), revision.name());
    }

    #[test]
    fn the_data_and_hash_of_a_stateful_set_revision_match_upstream() {
        let template = json!({"spec": {"containers": [{"name": "c", "image": "i<1>", "resources": {}}]},
            "metadata": {"labels": {"app": "db"}}});
        let template: PodTemplateSpec = serde_json::from_value(template).expect("a template");
        let data = revision_data(&template);
        assert_eq!(
            go_json(&data),
            r#"{"spec":{"template":{"$patch":"replace","metadata":{"labels":{"app":"db"}},"spec":{"containers":[{"image":"i\u003c1\u003e","name":"c","resources":{}}]}}}}"#
        );
        assert_eq!((STATEFUL_SET.hash)(&template, &data, None), "56cb64b776");
        assert_eq!((STATEFUL_SET.hash)(&template, &data, Some(2)), "56cb64b778");
    }
}
