//! Decides whether a controller could answer a write of an undo by deleting a claim or a volume. Every write of a plan passes [`guard`].
//! It does no I/O.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::Value;

use super::decision::Decision;
use super::kinds::{Stage, stage};
use super::reactions::{HELM_CHARTS, STATEFUL_SETS, claim_ordinal, deletes_claims_when_scaled, ordinals};
use crate::api::Effect;
use crate::journal::{CLAIMS, Entry, VOLUMES};

const RECLAIM_POLICY: &[&str] = &["spec", "persistentVolumeReclaimPolicy"];
/// The maximum number of claims that a note names.
const NAMED_CLAIMS_LIMIT: usize = 5;

/// What the cluster holds now.
pub(super) trait Claims {
    /// Returns whether the object owns a claim, directly or through other objects.
    fn is_owner(&self, uid: &str) -> bool;

    /// Returns whether the object that an owner reference or a `claimRef` names exists with that UID, and is not being deleted.
    fn is_alive(&self, reference: &Value, namespace: &str) -> bool;

    /// Returns the names of the namespace's claims.
    fn names(&self, namespace: &str) -> Vec<String>;
}

/// The object that an undo would write, and what the user has asked for.
pub(super) struct Write<'a> {
    pub entry: &'a Entry,
    /// The object as it is now, unless it is gone.
    pub current: Option<&'a Value>,
    /// Whether the undo covers a period, so that the user has not chosen this object.
    pub is_of_period: bool,
    /// Whether the user has named this very change with `--change`.
    pub is_named: bool,
    pub overwrite: bool,
}

/// How a write could lead to a loss.
enum Risk {
    /// Deleting data is what undoing the change means. The note names the data, and the user may insist with `--overwrite`.
    Intended { what: String, overwrite: &'static str },
    /// Another program acts on the object, and may delete claims.
    Unknown(&'static str),
    /// The write would undo what keeps data from being deleted. It is never made.
    Unprotecting(&'static str),
}

/// Returns `decision` if its write cannot lead to a loss, or if the user has agreed to that. Otherwise the object is left out or is a
/// conflict, and the note says why.
pub(super) fn guard(mut decision: Decision, write: &Write<'_>, claims: &dyn Claims) -> Decision {
    let risk = match (decision.effect, write.current) {
        (Effect::Delete, _) => of_deletion(write, claims),
        (Effect::Restore, _) if write.entry.change.group_resource() == VOLUMES => {
            if !may_be_reclaimed(&decision.body, write, claims) {
                return decision;
            }
            decision.body.set(RECLAIM_POLICY, "Retain");
            return decision.noted(
                "its driver may have deleted the data; it gets the policy Retain, so that nothing more is deleted",
            );
        }
        // It adopts the pods that its deletion has orphaned, whatever their ordinals are.
        (Effect::Restore, _) if write.entry.change.group_resource() == STATEFUL_SETS => {
            let absent = serde_json::json!({"metadata": {"namespace": write.entry.change.namespace}});
            of_scaling(&absent, &decision.body, claims)
        }
        (effect, Some(current)) if effect.writes() && effect != Effect::Restore => {
            of_update(current, &decision.body, write, claims)
        }
        _ => None,
    };
    match risk {
        None => decision,
        Some(Risk::Intended { what, .. }) if write.overwrite => decision.also_noted(&what),
        Some(Risk::Intended { what, overwrite }) => {
            Decision::new(Effect::Conflict, format!("{what}; --overwrite {overwrite}"))
        }
        Some(Risk::Unknown(why)) if write.overwrite || !write.is_of_period => decision.also_noted(why),
        Some(Risk::Unknown(why)) => {
            let id = write.entry.change.id;
            Decision::held_back(format!("{why}; `xebec undo --change {id}` reverts it anyway"))
        }
        Some(Risk::Unprotecting(why)) => Decision::held_back(why),
    }
}

fn of_deletion(write: &Write<'_>, claims: &dyn Claims) -> Option<Risk> {
    let change = &write.entry.change;
    let (what, overwrite) = if stage(write.entry) == Stage::Container {
        ("it may contain newer objects", "deletes them too")
    } else if matches!(change.group_resource(), CLAIMS | VOLUMES) && !write.is_named {
        ("its volume may hold data", "deletes it anyway")
    } else if claims.is_owner(&change.uid) {
        ("it owns claims, whose volumes may hold data", "deletes them too")
    } else {
        return None;
    };
    Some(Risk::Intended { what: what.to_owned(), overwrite })
}

fn of_update(current: &Value, new: &Value, write: &Write<'_>, claims: &dyn Claims) -> Option<Risk> {
    let resource = write.entry.change.group_resource();
    let differs = |path: &[&str]| current.field(path) != new.field(path);
    if resource == VOLUMES
        && (differs(RECLAIM_POLICY) || differs(&["spec", "claimRef"]))
        && may_be_reclaimed(new, write, claims)
    {
        return Some(Risk::Unprotecting("with its earlier reclaim policy and claim, its data could be deleted"));
    }
    let mut new_owners = new.owner_references().iter().filter(|owner| !current.owner_references().contains(owner));
    let has_dead_owner = new_owners.any(|owner| !claims.is_alive(owner, current.namespace()));
    let ends_deletion = current.is_being_deleted() && differs(&["metadata", "finalizers"]);
    let holds_data = || {
        matches!(resource, CLAIMS | VOLUMES) || stage(write.entry) == Stage::Container || claims.is_owner(current.uid())
    };
    if has_dead_owner && holds_data() {
        return Some(Risk::Unprotecting("its earlier owner is gone, so it would be deleted with its data"));
    }
    if ends_deletion && holds_data() {
        return Some(Risk::Unprotecting("it is being deleted, and only its finalizers keep its data"));
    }
    match resource {
        STATEFUL_SETS => of_scaling(current, new, claims),
        _ if !differs(&["spec"]) => None,
        HELM_CHARTS => Some(Risk::Unknown("Helm may delete claims when the chart's values or version change")),
        _ if write.entry.is_custom && claims.is_owner(current.uid()) => {
            Some(Risk::Unknown("it owns claims, which its operator may delete when it changes"))
        }
        _ => None,
    }
}

/// Returns whether the volume could be released under a policy that deletes its data. Within a period, a claim that exists is no
/// protection: the policy `Retain` was usually set to rescue the volume, and the undo itself may have restored that claim.
fn may_be_reclaimed(volume: &Value, write: &Write<'_>, claims: &dyn Claims) -> bool {
    let claim = &volume["spec"]["claimRef"];
    if volume.text(RECLAIM_POLICY) == "Retain" || claim.text(&["uid"]).is_empty() {
        return false;
    }
    let reference = serde_json::json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "name": claim["name"], "uid": claim["uid"]});
    // Its claim may be alive, but bound to another volume.
    let is_released = write.current.is_some_and(|current| current["status"]["phase"] == "Released");
    write.is_of_period || is_released || !claims.is_alive(&reference, claim.text(&["namespace"]))
}

fn of_scaling(current: &Value, new: &Value, claims: &dyn Claims) -> Option<Risk> {
    if !deletes_claims_when_scaled(new) {
        return None;
    }
    // Under the policy `Retain`, pods beyond the current replicas may still be terminating.
    let may_have_pod = |ordinal: &i64| ordinals(current).contains(ordinal) || !deletes_claims_when_scaled(current);
    let mut doomed = claims.names(current.namespace());
    doomed.retain(|name| claim_ordinal(new, name).is_some_and(|at| may_have_pod(&at) && !ordinals(new).contains(&at)));
    let more = match doomed.len() {
        0 => return None,
        1..=NAMED_CLAIMS_LIMIT => String::new(),
        all => format!(" and {} more", all - NAMED_CLAIMS_LIMIT),
    };
    doomed.truncate(NAMED_CLAIMS_LIMIT);
    let what = format!("scaling it down deletes the claims {}{more}", doomed.join(", "));
    Some(Risk::Intended { what, overwrite: "does that anyway" })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::targets::tests::journal;
    use super::*;

    /// A cluster in which the object with the UID `owner` owns claims, and only the UID `alive` exists.
    struct Cluster;

    impl Claims for Cluster {
        fn is_owner(&self, uid: &str) -> bool {
            uid == "owner"
        }

        fn is_alive(&self, reference: &Value, _: &str) -> bool {
            reference["uid"] == "alive"
        }

        fn names(&self, _: &str) -> Vec<String> {
            ["data-db-0", "data-db-1", "data-db-7", "data-db-old-1"].map(str::to_owned).into()
        }
    }

    /// Guards a write of `new` over `current`, which is null for a restore. `flags` may have the words `period` and `overwrite`.
    fn guarded(resource: &str, current: &Value, new: &Value, flags: &str) -> Decision {
        let mut entry = journal(&[&format!("update {resource}/db uid")]).remove(0);
        entry.is_custom = resource.ends_with(".example.com");
        let current = Some(current).filter(|current| !current.is_null());
        let effect = if current.is_some() { Effect::Revert } else { Effect::Restore };
        let write = Write {
            entry: &entry,
            current,
            is_of_period: flags.contains("period"),
            is_named: false,
            overwrite: flags.contains("overwrite"),
        };
        guard(Decision::write(effect, new.clone()), &write, &Cluster)
    }

    fn volume(policy: &str, claim_uid: &str) -> Value {
        json!({"spec": {"persistentVolumeReclaimPolicy": policy, "claimRef": {"name": "data", "uid": claim_uid}}})
    }

    #[test]
    fn undo_never_lets_a_volume_be_released_under_a_policy_that_deletes_it() {
        for (current, new, flags, expected) in [
            (volume("Retain", "gone"), volume("Delete", "gone"), "overwrite", Effect::Skip),
            (volume("Retain", "gone"), volume("Recycle", "gone"), "", Effect::Skip),
            (volume("Retain", "alive"), volume("Delete", "alive"), "period overwrite", Effect::Skip),
            (volume("Delete", "alive"), volume("Delete", "gone"), "", Effect::Skip),
            (json!({"status": {"phase": "Released"}}), volume("Delete", "alive"), "", Effect::Skip),
            (volume("Retain", "alive"), volume("Delete", "alive"), "", Effect::Revert),
            (volume("Delete", "gone"), volume("Retain", "gone"), "period", Effect::Revert),
            (volume("Delete", "alive"), volume("Delete", "alive"), "period", Effect::Revert),
        ] {
            assert_eq!(guarded("persistentvolumes", &current, &new, flags).effect, expected, "{current} {new} {flags}");
        }
        let restored = guarded("persistentvolumes", &Value::Null, &volume("Delete", "gone"), "");
        assert_eq!((restored.effect, restored.body), (Effect::Restore, volume("Retain", "gone")));
    }

    #[test]
    fn undo_does_not_hand_data_to_the_garbage_collector() {
        let owned = |uid: &str, owner: &str| json!({"metadata": {"uid": uid, "ownerReferences": [{"uid": owner}]}});
        let bare = |uid: &str| json!({"metadata": {"uid": uid}});
        let terminating =
            |finalizers: &[&str]| json!({"metadata": {"deletionTimestamp": "now", "finalizers": finalizers}});
        for (resource, current, new, expected) in [
            ("persistentvolumeclaims", bare("a"), owned("a", "gone"), Effect::Skip),
            ("persistentvolumeclaims", bare("a"), owned("a", "alive"), Effect::Revert),
            ("statefulsets.apps", bare("owner"), owned("owner", "gone"), Effect::Skip),
            ("configmaps", bare("a"), owned("a", "gone"), Effect::Revert),
            ("persistentvolumeclaims", terminating(&["a/b"]), terminating(&[]), Effect::Skip),
            ("configmaps", terminating(&["a/b"]), terminating(&[]), Effect::Revert),
        ] {
            assert_eq!(guarded(resource, &current, &new, "overwrite").effect, expected, "{resource}: {new}");
        }
    }

    #[test]
    fn undo_of_a_scale_up_names_the_claims_that_it_deletes_and_needs_overwrite() {
        let set = |replicas: i64, policy: &str| {
            json!({"metadata": {"name": "db"}, "spec": {"replicas": replicas, "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
                "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}}})
        };
        let note = "scaling it down deletes the claims data-db-1";
        let careful = guarded("statefulsets.apps", &set(3, "Delete"), &set(1, "Delete"), "");
        assert_eq!((careful.effect, careful.note), (Effect::Conflict, format!("{note}; --overwrite does that anyway")));
        assert_eq!(guarded("statefulsets.apps", &Value::Null, &set(1, "Delete"), "").effect, Effect::Conflict);
        let forced = guarded("statefulsets.apps", &set(3, "Delete"), &set(1, "Delete"), "overwrite");
        assert_eq!((forced.effect, forced.note.as_str()), (Effect::Revert, note));
        for (current, new) in [(set(3, "Delete"), set(1, "Retain")), (set(1, "Delete"), set(3, "Delete"))] {
            assert_eq!(guarded("statefulsets.apps", &current, &new, "").effect, Effect::Revert);
        }
    }

    #[test]
    fn undo_of_a_period_leaves_out_objects_whose_operators_might_delete_claims() {
        let object = |uid: &str, instances: u8| json!({"metadata": {"uid": uid}, "spec": {"instances": instances}});
        for (resource, uid, flags, expected) in [
            ("databases.example.com", "owner", "period", Effect::Skip),
            ("databases.example.com", "owner", "period overwrite", Effect::Revert),
            ("databases.example.com", "owner", "", Effect::Revert),
            ("databases.example.com", "other", "period", Effect::Revert),
            ("helmcharts.helm.cattle.io", "other", "period", Effect::Skip),
        ] {
            assert_eq!(
                guarded(resource, &object(uid, 3), &object(uid, 1), flags).effect,
                expected,
                "{resource} {flags}"
            );
        }
    }
}
