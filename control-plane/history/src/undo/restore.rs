//! Restores one deleted object during an undo.

use api_client::{ClaimData, recover_claim};
use api_machinery::{ObjectExt, ObjectMutExt, Reason, SignedDuration, Status, Timestamp};
use serde_json::{Value, json};

use super::decision::Decision;
use super::kinds::{self, ACCOUNTS, PODS, SERVICES};
use super::targets::{Goal, Target};
use super::{EXCEEDED_QUOTA, MISSING_ACCOUNT, Undo};
use crate::api::{Action, Effect};
use crate::caller::namespace_uid;
use crate::journal::{self, CLAIMS, CRDS, Entry, NAMESPACES, SECRETS, VOLUMES};
use crate::record::TOKEN_ACCOUNT;
use crate::states::content;

pub(super) const OWNERS: &[&str] = &["metadata", "ownerReferences"];
/// How long controllers may take to delete a workload's pods after the workload was deleted together with its PersistentVolumeClaim.
const POD_DELETION_LAG: SignedDuration = SignedDuration::from_secs(10);
/// The fields that keep their current values when an undo overwrites an object.
const KEPT: [&[&str]; 7] = [
    &["metadata", "uid"],
    &["metadata", "resourceVersion"],
    &["metadata", "creationTimestamp"],
    &["metadata", "finalizers"],
    OWNERS,
    &["spec", "clusterIP"],
    &["spec", "clusterIPs"],
];

impl Undo<'_> {
    /// Decides how to undo the deletion of the object that `target` describes. `current` is the object that now exists under the same name,
    /// if there is one.
    pub(super) async fn decide_deletion(&self, target: &Target, current: Option<Value>) -> Result<Decision, Status> {
        let entry = &target.entry;
        let is_replaced = current.as_ref().is_some_and(|current| self.deletes(current));
        let current = current.filter(|_| !is_replaced);
        let restored =
            current.as_ref().filter(|current| current.uid() == entry.change.uid && !current.is_being_deleted());
        let is_back = restored.is_some();
        if let Some(restored) = restored.filter(|_| entry.owners.is_empty()) {
            // An undo of the deletion alone has left the updates before it.
            let reverted = self.revert_updates(target, restored).await?;
            return Ok(if reverted.effect.writes() { reverted } else { Decision::unchanged() });
        }
        if !is_back && let Some(later) = target.later {
            return Ok(match later {
                (id, Action::Delete) if target.is_root => {
                    Decision::new(Effect::Conflict, format!("it was restored, and deleted again by change {id}"))
                }
                _ => Decision::new(Effect::Skip, "it was restored, and has been deleted since"),
            });
        }
        let states = journal::states(self.caller.host.store(), entry).await?;
        if states.as_ref().is_some_and(|states| self.came_and_went(target, &states.before)) {
            return Ok(Decision::new(Effect::Skip, "it did not exist before the period"));
        }
        if !is_back && let Some(why) = self.obstacle(entry) {
            return Ok(Decision::new(Effect::Conflict, why));
        }
        let Some(states) = states else {
            return Ok(Decision::unreadable());
        };
        if let Some(why) = kinds::reason_to_skip(entry, &states.before, target.is_root) {
            let held_back = entry.change.group_resource() == ("", "nodes") && current.is_none();
            return Ok(Decision { held_back, ..Decision::new(Effect::Skip, why) });
        }
        let reverted = self.revert_updates(target, &states.before).await?;
        let mut earlier = match reverted.effect {
            Effect::Conflict if !is_back => return Ok(reverted),
            effect if effect.writes() => reverted.body,
            _ => states.before,
        };
        for field in ["resourceVersion", "deletionTimestamp", "deletionGracePeriodSeconds"] {
            earlier.remove_field(&["metadata", field]);
        }
        Ok(match current {
            None if is_replaced && !self.caller.query.overwrite => {
                self.admitted(target, self.restore(target, earlier).await?).await
            }
            None => self.restore(target, earlier).await?,
            Some(current) if current.is_being_deleted() => {
                let mut decision = waiting(&current);
                if self.caller.query.partial && self.is_held_by_pod(entry, &current) {
                    decision.effect = Effect::Conflict;
                }
                decision
            }
            Some(current) if is_back => link(current, self.living_owners(&earlier).await?),
            Some(current) => self.replace(target, earlier, &current),
        })
    }

    /// Returns whether the undo covers a period, and the `deleted` object was created within it.
    fn came_and_went(&self, target: &Target, deleted: &Value) -> bool {
        let query = &self.caller.query;
        match (query.since, deleted.text(&["metadata", "creationTimestamp"]).parse()) {
            (Some(since), Ok(created)) if query.all => target.appeared_within(since, query.user.is_some(), created),
            _ => false,
        }
    }

    /// Returns whether `object` is a PersistentVolumeClaim whose deletion is blocked, because a pod that is not being deleted uses it.
    fn is_held_by_pod(&self, entry: &Entry, object: &Value) -> bool {
        let change = &entry.change;
        let is_user = |pod: &Value| {
            let mut volumes = pod.list(&["spec", "volumes"]).iter();
            !pod.is_being_deleted()
                && volumes.any(|one| one.text(&["persistentVolumeClaim", "claimName"]) == object.name())
        };
        if change.group_resource() != CLAIMS || Timestamp::now().duration_since(change.time) <= POD_DELETION_LAG {
            return false;
        }
        let mut is_held = false;
        self.caller.host.reader().visit(PODS.0, PODS.1, Some(&change.namespace), &mut |pod| is_held |= is_user(pod));
        is_held
    }

    /// Whether an earlier stage of this undo deletes the object.
    fn deletes(&self, object: &Value) -> bool {
        let target = self.target(object.uid(), Goal::Delete);
        target.is_some_and(|target| {
            self.guard(self.decide_creation(target, Some(object)), target, Some(object)).effect.writes()
        })
    }

    /// Tests the decision `restore` with a dry run. Returns it unchanged if the API would accept the object, and a conflict otherwise. This
    /// way no newer object is deleted to make room for one that admission then rejects.
    async fn admitted(&self, target: &Target, restore: Decision) -> Decision {
        if !restore.effect.writes() {
            return restore;
        }
        let (entry, mut trial) = (&target.entry, restore.clone());
        trial.marks.is_dry_run = true;
        match trial.send(self.caller, entry, target.cause.id).await {
            Ok(()) => restore,
            Err(status) if is_cleared_by_undo(&status) => restore,
            Err(status) => Decision::new(
                Effect::Conflict,
                format!(
                    "a newer object has this name, and this one would be rejected: {}; --overwrite deletes the newer one anyway",
                    status.message
                ),
            ),
        }
    }

    /// Returns the reason why the object cannot be restored, such as its namespace being gone or its version no longer being served.
    /// Returns `None` if there is no such reason.
    fn obstacle(&self, entry: &Entry) -> Option<String> {
        let (change, namespace) = (&entry.change, &entry.change.namespace);
        if !namespace.is_empty() && !self.restores(&entry.namespace_uid) {
            match namespace_uid(self.caller.host, namespace) {
                None => {
                    return Some(format!("its namespace is gone; first run `xebec undo namespace/{namespace}`"));
                }
                Some(uid) if uid != entry.namespace_uid && !self.caller.query.overwrite => {
                    return Some(
                        "it was in an earlier namespace of this name; --overwrite restores it into the new one"
                            .to_owned(),
                    );
                }
                Some(_) => {}
            }
        }
        let crd = format!("{}.{}", change.resource, change.group);
        if self.objects.kind(entry).is_some() {
            let is_served = self.objects.serves_version(entry);
            return (!is_served)
                .then(|| format!("it was stored as {}; let the CRD {crd} serve that version", entry.api_version));
        }
        let restored = self.targets().filter(|other| other.goal == Goal::Restore);
        let comes_back = restored
            .map(|other| &other.entry)
            .take_while(|other| kinds::stage(other) == kinds::Stage::Container)
            .any(|other| other.change.group_resource() == CRDS && other.change.name == crd);
        (!comes_back).then(|| format!("its CRD is gone; first run `xebec undo crd/{crd}`"))
    }

    /// Returns the owner references of `object` that point to existing owners. If this undo restores an owner by overwriting another object
    /// of the same name, the reference gets that object's UID. References to missing owners are left out, because the garbage collector
    /// would otherwise delete `object`.
    async fn living_owners(&self, object: &Value) -> Result<Vec<Value>, Status> {
        let mut living = Vec::new();
        for reference in object.owner_references() {
            let earlier = reference.text(&["uid"]);
            let now = self.objects.owner_uid(reference, object.namespace()).await?;
            if let Some(uid) = now.filter(|uid| uid == earlier || self.restores(earlier)) {
                let mut reference = reference.clone();
                reference.set(&["uid"], uid);
                living.push(reference);
            }
        }
        Ok(living)
    }

    async fn restore(&self, target: &Target, mut object: Value) -> Result<Decision, Status> {
        let entry = &target.entry;
        let owners = self.living_owners(&object).await?;
        put(&mut object, OWNERS, (!owners.is_empty()).then(|| owners.into()));
        let change = &entry.change;
        let mut decision = Decision::write(Effect::Restore, object);
        decision.marks.uid = Some(change.uid.clone());
        decision.marks.generation = decision.body.number(&["metadata", "generation"]);
        Ok(match change.group_resource() {
            PODS => kinds::pod(decision),
            ("batch", "jobs") => kinds::job(decision, target.cause.time),
            ("batch", "cronjobs") => kinds::cron_job(decision),
            ("apps", "statefulsets") => kinds::stateful_set(decision),
            SECRETS => self.restore_secret(decision).await?,
            SERVICES => kinds::service(decision, self.objects.taken_addresses()),
            ACCOUNTS => decision.noted("its unexpired tokens become valid again"),
            VOLUMES if decision.body["spec"]["persistentVolumeReclaimPolicy"] == "Delete" => {
                decision.noted("its driver may have deleted the data")
            }
            CLAIMS => {
                let former = entry.volume.clone().unwrap_or_default();
                let (data, body) = recover_claim(&self.objects.client, &decision.body, &former).await?;
                if data == ClaimData::Deleting {
                    decision.effect = Effect::Wait;
                }
                Decision { body, ..decision }.noted(data.to_string())
            }
            // Operators keep there what they have done, such as a finished backup.
            (group, resource) if entry.is_custom && decision.body.get("status").is_some() => {
                let status = format!("{resource}/status");
                if self.caller.may("update", (group, &status), &change.namespace, &change.name).await {
                    decision.marks.status = decision.body.get("status").cloned();
                } else if self.objects.kind(entry).is_none_or(|kind| kind.has_status()) {
                    decision.note = format!("its status is lost, because you may not update {status}");
                }
                decision
            }
            _ => decision,
        })
    }

    /// Adjusts an undo's `decision` to restore a ServiceAccount token Secret, so that it fits the ServiceAccount that exists now. The token
    /// controller would delete the Secret if that account were missing or had a UID other than the one in the Secret.
    async fn restore_secret(&self, mut decision: Decision) -> Result<Decision, Status> {
        let secret = &decision.body;
        let Some(earlier) = kinds::token_account(secret) else {
            return Ok(decision);
        };
        let name = secret.annotation("kubernetes.io/service-account.name").unwrap_or_default();
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "name": name});
        let now = self.objects.owner_uid(&account, secret.namespace()).await?;
        Ok(match now {
            Some(uid) if uid != earlier => {
                decision.body.set(TOKEN_ACCOUNT, uid);
                decision.body.remove_field(&["data", "token"]);
                decision.noted("its ServiceAccount was replaced, so it gets a new token")
            }
            None if !self.restores(earlier) => Decision::new(
                Effect::Conflict,
                format!("its ServiceAccount is gone; first undo the deletion of serviceaccount/{name}"),
            ),
            // The controller may create this ServiceAccount before the undo does.
            None if name == "default" => decision.noted("it may get a new token"),
            _ => decision,
        })
    }

    /// Decides how to restore the `earlier` object when another object, `current`, has taken its name.
    fn replace(&self, target: &Target, mut earlier: Value, current: &Value) -> Decision {
        let entry = &target.entry;
        for field in KEPT {
            put(&mut earlier, field, current.field(field).cloned());
        }
        let (now, overwrite) = (content(current), self.caller.query.overwrite);
        let conflict = |note| Decision::new(Effect::Conflict, note);
        // What a controller has replaced is no omission, unless the user has named it.
        let is_named = target.is_root && !self.caller.query.all;
        let skip = |note| Decision { held_back: is_named, ..Decision::new(Effect::Skip, note) };
        match entry.change.group_resource() {
            PODS => skip("a pod of this name exists"),
            CLAIMS if self.caller.query.all => {
                conflict("a newer claim has this name; scale its workload to 0, delete it, and run this command again")
            }
            CLAIMS => Decision::new(
                Effect::Conflict,
                format!(
                    "a newer claim has this name; scale its workload to 0, delete it, and undo with --change {}",
                    target.cause.id
                ),
            ),
            SECRETS
                if kinds::token_account(&earlier)
                    .zip(kinds::token_account(current))
                    .is_some_and(|(old, new)| old != new) =>
            {
                skip("a newer ServiceAccount has a token of this name")
            }
            NAMESPACES if !overwrite => {
                conflict("a newer namespace has this name; --overwrite restores the objects into it")
            }
            _ if content(&earlier) == now => Decision::unchanged(),
            _ if kinds::is_rollout_history(entry) => Decision::new(Effect::Skip, "its controller has made it again"),
            _ if overwrite || kinds::is_blank_account(entry, &now) => Decision::write(Effect::Overwrite, earlier),
            _ => conflict("a newer object has this name; --overwrite replaces it"),
        }
    }
}

/// Returns whether the dry run of restoring an object was rejected for a reason that the undo removes before the real write. One such
/// reason is that a newer object, which the undo deletes, holds the name, a cluster IP, a node port or a part of a quota. The other is that
/// a ServiceAccount has not been restored yet.
fn is_cleared_by_undo(rejection: &Status) -> bool {
    let causes = rejection.details.iter().flat_map(|details| &details.causes);
    let mut fields = causes.map(|cause| &cause.field);
    rejection.reason == Reason::AlreadyExists
        || fields.any(|field| field.starts_with("spec.clusterIP") || field.to_lowercase().ends_with("nodeport"))
        || [EXCEEDED_QUOTA, MISSING_ACCOUNT].iter().any(|text| rejection.message.contains(text))
}

/// Sets the field at `path` in `object` to `value`, or removes the field if `value` is `None`.
pub(super) fn put(object: &mut Value, path: &[&str], value: Option<Value>) {
    match value {
        Some(value) => object.set(path, value),
        None => drop(object.remove_field(path)),
    }
}

fn waiting(object: &Value) -> Decision {
    let finalizers = Vec::from_iter(object.finalizers()).join(", ");
    let note = match finalizers.as_str() {
        "" => "it is still being deleted".to_owned(),
        "kubernetes.io/pvc-protection" => {
            "its deletion must end first, and a pod still uses it; scale that workload to 0".to_owned()
        }
        _ => format!("it is still being deleted, and waits for the finalizer {finalizers}"),
    };
    Decision::new(Effect::Wait, note)
}

/// Returns an undo's decision to add the owner references in `owners` to `object`, where it lacks them. A controller reference is skipped
/// if a controller has already adopted the object.
fn link(mut object: Value, mut owners: Vec<Value>) -> Decision {
    let present = object.owner_references();
    let clashes = |one: &Value, other: &Value| {
        one["uid"] == other["uid"] || one["controller"] == true && other["controller"] == true
    };
    owners.retain(|owner| !present.iter().any(|other| clashes(owner, other)));
    if owners.is_empty() {
        return Decision::unchanged();
    }
    let all = [present, &owners].concat();
    object.set(OWNERS, all);
    Decision::write(Effect::Link, object).noted("it gets its owner references")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_gets_its_missing_owners_back_but_no_second_controller() {
        let owner = |uid: &str, is_controller: bool| serde_json::json!({"uid": uid, "controller": is_controller});
        let object =
            serde_json::json!({"metadata": {"ownerReferences": [owner("adopter", true), owner("kept", false)]}});
        let linked = link(object, vec![owner("former", true), owner("kept", false), owner("missing", false)]);
        assert_eq!(
            linked.body.owner_references(),
            [owner("adopter", true), owner("kept", false), owner("missing", false)]
        );
    }
}
