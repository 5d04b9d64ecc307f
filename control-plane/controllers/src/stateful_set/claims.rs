//! Computes the PersistentVolumeClaims of a StatefulSet's pods, and who owns them under the StatefulSet's retention policy. It does no I/O.

use api_client::Kind;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::identity::ordinal;
use crate::support::{Meta, controller_of, is_controlled_by, owner_reference};

pub(super) fn templates(set: &StatefulSet) -> &[PersistentVolumeClaim] {
    set.spec.volume_claim_templates.as_deref().unwrap_or_default()
}

pub(super) fn name(set: &StatefulSet, template: &str, ordinal: i32) -> String {
    format!("{}{ordinal}", name_prefix(set, template))
}

fn name_prefix(set: &StatefulSet, template: &str) -> String {
    format!("{template}-{}-", set.name())
}

/// Builds the PersistentVolumeClaims for one pod of a StatefulSet from the set's claim templates.
pub(super) fn of_pod(set: &StatefulSet, pod: &Pod) -> Vec<PersistentVolumeClaim> {
    let Some(ordinal) = ordinal(set, pod) else {
        return Vec::new();
    };
    let selected = set.spec.selector.match_labels.clone().unwrap_or_default();
    templates(set)
        .iter()
        .map(|template| {
            let mut claim = template.clone();
            claim.metadata.name = Some(name(set, template.name(), ordinal));
            claim.metadata.namespace = set.metadata.namespace.clone();
            claim.metadata.labels.get_or_insert_default().extend(selected.clone());
            claim.status = None;
            if deletes(set).0 && controller_of(&claim).is_none() {
                claim.metadata.owner_references.get_or_insert_default().push(owner_reference(set));
            }
            claim
        })
        .collect()
}

/// Returns whether the retention policy deletes claims when the set is deleted, and whether it does when the set is scaled down.
fn deletes(set: &StatefulSet) -> (bool, bool) {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    let delete = |value: Option<&String>| value.is_some_and(|v| v == "Delete");
    policy.map_or((false, false), |p| (delete(p.when_deleted.as_ref()), delete(p.when_scaled.as_ref())))
}

/// Returns whether the claim's name matches one of the set's claim templates.
pub(super) fn is_of(set: &StatefulSet, claim: &PersistentVolumeClaim) -> bool {
    templates(set).iter().any(|template| {
        let rest = claim.name().strip_prefix(&name_prefix(set, template.name()));
        rest.is_some_and(|ordinal| ordinal.parse::<i32>().is_ok())
    })
}

/// Returns whether the PersistentVolumeClaim is owned by an earlier pod that had the same name as `pod`, and is about to be deleted with
/// that pod. The new pod would then lose the claim.
pub(super) fn goes_with_former_pod(set: &StatefulSet, pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    let mut former = owners.filter(|owner| is_former(owner, pod));
    deletes(set).1 && former.next().is_some()
}

/// Returns whether the owner reference has the kind and name of `object` but another UID, so that it refers to an earlier object of that
/// name.
fn is_former<K: Kind>(owner: &OwnerReference, object: &K) -> bool {
    owner.api_version == K::API_VERSION
        && owner.kind == K::KIND
        && owner.name == object.name()
        && owner.uid != object.uid()
}

/// Returns whether another controller manages the claim, in which case the set's retention policy does not apply.
pub(super) fn has_other_controller(set: &StatefulSet, pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let controller = controller_of(claim);
    deletes(set) != (false, false) && controller.is_some_and(|owner| owner.uid != set.uid() && owner.uid != pod.uid())
}

/// Returns the PersistentVolumeClaim with the owner references that the StatefulSet's retention policy requires, or `None` if it needs no
/// change. `condemned` means that `pod` is being removed by a scale-down.
pub(super) fn with_owner(
    set: &StatefulSet,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
    condemned: bool,
) -> Option<PersistentVolumeClaim> {
    let current = claim.metadata.owner_references.clone().unwrap_or_default();
    if current.iter().any(|r| is_former(r, set) || is_former(r, pod)) {
        // The garbage collector is about to take it.
        return None;
    }
    let (when_deleted, when_scaled) = deletes(set);
    let is_free = !has_other_controller(set, pod, claim);
    let by_pod = is_free && when_scaled && condemned;
    let by_set = is_free && when_deleted && !by_pod;
    let ours = |r: &OwnerReference| r.uid == set.uid() || r.uid == pod.uid();
    let mut wanted: Vec<OwnerReference> = current.iter().filter(|r| !ours(r)).cloned().collect();
    if by_set {
        wanted.push(owner_reference(set));
    }
    if by_pod {
        wanted.push(owner_reference(pod));
    }
    let owners = |all: &[OwnerReference]| {
        let mut owners: Vec<_> = all.iter().map(|r| (r.uid.clone(), ours(r) && r.controller == Some(true))).collect();
        owners.sort();
        owners
    };
    if owners(&wanted) == owners(&current) {
        return None;
    }
    let mut changed = claim.clone();
    changed.metadata.owner_references = Some(wanted).filter(|all| !all.is_empty());
    Some(changed)
}

/// Returns the claim without its reference to the set, if the set still controls it although the policy is `whenDeleted: Retain`.
pub(super) fn retained(set: &StatefulSet, claim: &PersistentVolumeClaim) -> Option<PersistentVolumeClaim> {
    if deletes(set).0 || claim.namespace() != set.namespace() || !is_controlled_by(claim, set) || !is_of(set, claim) {
        return None;
    }
    let mut changed = claim.clone();
    changed.metadata.owner_references.as_mut()?.retain(|owner| owner.uid != set.uid());
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn set(deleted: &str, scaled: &str) -> StatefulSet {
        let policy = json!({"whenDeleted": deleted, "whenScaled": scaled});
        let set = json!({"metadata": {"name": "db", "uid": "set"}, "spec": {"selector": {}, "template": {},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}}], "persistentVolumeClaimRetentionPolicy": policy}});
        serde_json::from_value(set).expect("a stateful set")
    }

    fn pod() -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "db-0", "uid": "pod"}})).expect("a pod")
    }

    /// Returns a claim with one owner reference. `owner` has the form `KIND NAME UID` for a controller, or `KIND NAME UID plain` for an
    /// owner that is not the controller.
    fn claim(owner: &str) -> PersistentVolumeClaim {
        let parts: Vec<&str> = owner.split(' ').collect();
        let version = if parts[0] == "Pod" { "v1" } else { "apps/v1" };
        let owners = match parts.as_slice() {
            [kind, name, uid, rest @ ..] => {
                json!([{"apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": rest.is_empty()}])
            }
            _ => json!([]),
        };
        let claim = json!({"metadata": {"name": "data-db-0", "ownerReferences": owners}});
        serde_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn claim_retention_policy_decides_whether_the_stateful_set_or_the_pod_owns_a_claim() {
        let check = |deleted: &str, scaled: &str, condemned, before: &str, expect: Option<&[&str]>| {
            let changed = with_owner(&set(deleted, scaled), &pod(), &claim(before), condemned);
            let owners = changed.map(|c| c.metadata.owner_references.unwrap_or_default());
            let uids = owners.map(|all| all.into_iter().map(|r| r.uid).collect::<Vec<_>>());
            let expect = expect.map(|all| all.iter().map(|uid| (*uid).to_owned()).collect());
            assert_eq!(uids, expect, "{deleted} {scaled} {condemned} {before}");
        };
        check("Retain", "Retain", true, "", None);
        check("Delete", "Retain", false, "", Some(&["set"]));
        check("Delete", "Delete", false, "", Some(&["set"]));
        check("Delete", "Delete", true, "", Some(&["pod"]));
        check("Retain", "Delete", false, "", None);
        check("Retain", "Delete", true, "", Some(&["pod"]));
        check("Delete", "Delete", true, "StatefulSet db set", Some(&["pod"]));
        check("Retain", "Retain", false, "StatefulSet db set", Some(&[]));
        check("Delete", "Retain", false, "StatefulSet db set", None);
        check("Delete", "Retain", false, "StatefulSet db set plain", Some(&["set"]));
        // Others manage it, or soon nobody.
        check("Delete", "Delete", true, "Operator db other", None);
        check("Delete", "Retain", false, "StatefulSet db former", None);
        check("Delete", "Delete", true, "Pod db-0 former", None);
    }

    #[test]
    fn new_claim_keeps_the_owners_of_its_template() {
        for (owner, expected) in [("Operator db other plain", "other set"), ("Operator db other", "other")] {
            let mut set = set("Delete", "Retain");
            set.spec.volume_claim_templates = Some(vec![claim(owner)]);
            let owners = of_pod(&set, &pod()).remove(0).metadata.owner_references.unwrap();
            assert_eq!(Vec::from_iter(owners.into_iter().map(|owner| owner.uid)).join(" "), expected);
        }
    }

    #[test]
    fn stateful_set_detects_a_pvc_that_will_be_deleted_with_an_earlier_pod_of_the_same_name() {
        let check = |scaled: &str, owner: &str, expect| {
            let goes = goes_with_former_pod(&set("Retain", scaled), &pod(), &claim(owner));
            assert_eq!(goes, expect, "{scaled} {owner}");
        };
        check("Delete", "Pod db-0 former", true);
        check("Delete", "Pod db-0 pod", false);
        check("Delete", "StatefulSet db set", false);
        check("Retain", "Pod db-0 former", false);
    }

    #[test]
    fn the_claims_of_a_stateful_set_are_recognized_by_their_names() {
        let check = |name: &str, expect| {
            let mut claim = claim("");
            claim.metadata.name = Some(name.into());
            assert_eq!(is_of(&set("Retain", "Retain"), &claim), expect, "{name}");
        };
        check("data-db-0", true);
        check("data-db-x-0", false);
        check("logs-db-0", false);
    }
}
