//! How an undo reverts an update or a creation.

use std::collections::BTreeSet;

use api_machinery::{ObjectExt, ObjectMutExt, Status};
use serde_json::{Value, json};

use super::Undo;
use super::decision::Decision;
use super::reactions::owners_without_pods;
use super::restore::{OWNERS, put};
use super::targets::Target;
use crate::api::Effect;
use crate::journal;
use crate::states::{States, content};

const MANAGERS: &[&str] = &["metadata", "managedFields"];
/// The maximum number of fields that are named in the message that reports which fields have changed again since the change to undo.
const NAMED_FIELDS_LIMIT: usize = 5;

/// Returns whether `current` is still the object that the change to undo applied to: it has the same UID, and is not being deleted.
fn is_same(target: &Target, current: &Value) -> bool {
    current.uid() == target.entry.change.uid && !current.is_being_deleted()
}

/// Removes a claim's owner references to pods, so that the garbage collector does not delete the claim with its pod.
pub(super) fn keep_claim(target: &Target, current: Option<Value>) -> Decision {
    let claim = current.filter(|claim| is_same(target, claim));
    let Some((owners, mut claim)) = claim.and_then(|claim| Some((owners_without_pods(&claim)?, claim))) else {
        return Decision::unchanged();
    };
    put(&mut claim, OWNERS, (!owners.is_empty()).then(|| owners.into()));
    Decision::write(Effect::Revert, claim).noted("the claim is no longer deleted with its pod")
}

impl Undo<'_> {
    pub(super) fn decide_creation(&self, target: &Target, current: Option<&Value>) -> Decision {
        let entry = &target.entry;
        if !current.is_some_and(|current| is_same(target, current)) {
            return Decision::unchanged();
        }
        if let Some((id, _)) = target.later
            && !self.caller.query.overwrite
        {
            let note = format!("change {id} has modified it since; --overwrite deletes it anyway");
            return Decision::new(Effect::Conflict, note);
        }
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background", "preconditions": {"uid": entry.change.uid}});
        Decision::write(Effect::Delete, options).noted("with all that it owns or contains")
    }

    pub(super) async fn decide_updates(&self, target: &Target, current: Option<Value>) -> Result<Decision, Status> {
        match current.filter(|current| current.uid() == target.entry.change.uid) {
            Some(current) => self.revert_updates(target, &current).await,
            None => Ok(Decision::new(Effect::Conflict, "it has been deleted since; first undo that")),
        }
    }

    /// Reverts the recorded updates of `target` in a copy of `object`, the object's current state. Returns the decision on what the undo
    /// should do with the object, such as leave it unchanged or report a conflict.
    ///
    /// It loads the before and after states of only one update at a time, because an object can have thousands of updates.
    pub(super) async fn revert_updates(&self, target: &Target, object: &Value) -> Result<Decision, Status> {
        if target.updates.is_empty() {
            return Ok(Decision::unchanged());
        }
        let mut revert = Revert::new(object);
        for update in &target.updates {
            let Some(states) = journal::states(self.caller.host.store(), update).await? else {
                return Ok(Decision::unreadable());
            };
            let versions = [states.before.api_version(), states.after.api_version()];
            if versions != [target.entry.api_version.as_str(); 2] {
                let note = format!("change {} was stored in another version", update.change.id);
                return Ok(Decision::new(Effect::Conflict, note));
            }
            revert.update(&states);
        }
        Ok(revert.decide(self.caller.query.overwrite))
    }
}

/// Reverts the fields that updates have changed to their earlier values, and leaves all other fields as they are now. A list is treated as
/// a single field.
struct Revert<'a> {
    current: &'a Value,
    object: Value,
    /// The paths of the fields that conflict with the undo, because they no longer have the value that the reverted update gave them.
    conflicts: BTreeSet<Vec<String>>,
    has_content: bool,
    /// Whether the object's `managedFields` are reverted too. This stays `true` as long as no other write has changed them.
    keeps_managers: bool,
}

impl<'a> Revert<'a> {
    fn new(current: &'a Value) -> Self {
        Self { current, object: current.clone(), conflicts: BTreeSet::new(), has_content: false, keeps_managers: true }
    }

    /// Reverts one update of the object. Updates must be reverted from the newest to the oldest.
    fn update(&mut self, states: &States) {
        let (before, after) = (content(&states.before), content(&states.after));
        self.has_content |= before != after;
        let mut merge = Merge { object: &mut self.object, path: Vec::new(), conflicts: &mut self.conflicts };
        merge.field(Some(&before), Some(&after));
        self.keeps_managers &= managers(&self.object, false) == managers(&states.after, false);
        if self.current.field(MANAGERS).is_some() {
            let earlier = [managers(&states.before, false), managers(self.current, true)];
            self.object.set(MANAGERS, earlier.concat());
        }
    }

    fn decide(self, overwrite: bool) -> Decision {
        let Self { current, mut object, .. } = self;
        if !self.has_content {
            let note = "the change touched only its status or its field managers";
            return Decision::new(Effect::Skip, note);
        }
        if content(&object) == content(current) {
            return Decision::unchanged();
        }
        // Later writes have their own managers. The undo then owns what it changes, like any other update.
        if !self.keeps_managers {
            put(&mut object, MANAGERS, current.field(MANAGERS).cloned());
        }
        // A field that has its first value again is no conflict, whatever values it had in between.
        let changed = self.conflicts.iter().filter(|path| {
            let path = Vec::from_iter(path.iter().map(String::as_str));
            object.field(&path) != current.field(&path)
        });
        let fields = Vec::from_iter(changed.take(NAMED_FIELDS_LIMIT).map(|path| path.join(".")));
        let note = format!("{} changed again since", fields.join(", "));
        let mut decision = match (fields.is_empty(), overwrite) {
            (true, _) => Decision::write(Effect::Revert, object),
            (false, true) => Decision::write(Effect::Overwrite, object).noted(note),
            (false, false) => Decision::new(Effect::Conflict, format!("{note}; --overwrite discards that")),
        };
        decision.marks.keeps_managers = self.keeps_managers;
        decision
    }
}

fn managers(object: &Value, of_status: bool) -> Vec<Value> {
    object.list(MANAGERS).iter().filter(|manager| (manager["subresource"] == "status") == of_status).cloned().collect()
}

/// The state of a three-way merge that reverts one update in `object`. Each field that the update changed gets back its earlier value. A
/// field that has been changed again since the update is also recorded as a conflict.
struct Merge<'a> {
    object: &'a mut Value,
    path: Vec<&'a str>,
    conflicts: &'a mut BTreeSet<Vec<String>>,
}

impl<'a> Merge<'a> {
    fn field(&mut self, before: Option<&'a Value>, after: Option<&'a Value>) {
        let now = self.path.iter().try_fold(&*self.object, |value, key| value.get(key));
        if before == after || now == before {
            return;
        }
        let are_maps = now.is_some_and(Value::is_object) && [before, after].into_iter().flatten().all(Value::is_object);
        if now != after && are_maps {
            let maps = [before, after].into_iter().flatten().filter_map(Value::as_object);
            for key in BTreeSet::from_iter(maps.flat_map(|map| map.keys())) {
                self.path.push(key);
                self.field(before.and_then(|map| map.get(key)), after.and_then(|map| map.get(key)));
                self.path.pop();
            }
            return;
        }
        if now != after {
            let path = self.path.iter().map(|key| (*key).to_owned());
            self.conflicts.insert(path.collect());
        }
        put(self.object, &self.path, before.cloned());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::targets::{self, Cause, Goal};
    use super::*;

    fn spec() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(json!(1)), Just(json!(2)), Just(json!([1])), Just(Value::Null)];
        leaf.prop_recursive(3, 12, 3, |inner| {
            prop::collection::btree_map("[abc]", inner, 0..3).prop_map(Value::from_iter)
        })
    }

    fn revert_all(updates: &[States], current: &Value, overwrite: bool) -> Decision {
        let mut revert = Revert::new(current);
        updates.iter().rev().for_each(|states| revert.update(states));
        revert.decide(overwrite)
    }

    fn revert(states: &States, current: Value, overwrite: bool) -> Decision {
        let (before, after) = (states.before.clone(), states.after.clone());
        revert_all(&[States { before, after }], &current, overwrite)
    }

    #[test]
    fn a_kept_claim_is_still_owned_by_its_stateful_set() {
        let entries = targets::tests::journal(&["update persistentvolumeclaims/data-db-1 u"]);
        let target = Target::new(Goal::Keep, entries[0].clone(), Cause::of(&entries[0]));
        let claim = |owners: Value| json!({"metadata": {"uid": "u", "ownerReferences": owners}});
        let decision = keep_claim(&target, Some(claim(json!([{"kind": "Pod"}, {"kind": "StatefulSet"}]))));
        assert_eq!(decision.body, claim(json!([{"kind": "StatefulSet"}])));
    }

    proptest! {
        #[test]
        fn reverting_several_updates_restores_the_first_state_and_a_second_revert_changes_nothing(specs in prop::collection::vec(spec(), 2..6)) {
            let objects = Vec::from_iter(specs.iter().map(|spec| json!({"kind": "Widget", "spec": spec})));
            let (first, last) = (&objects[0], &objects[objects.len() - 1]);
            prop_assume!(first != last);
            let updates = Vec::from_iter(objects.windows(2).map(|pair| States { before: pair[0].clone(), after: pair[1].clone() }));
            let decision = revert_all(&updates, last, false);
            prop_assert_eq!((decision.effect, &decision.body), (Effect::Revert, first));
            prop_assert_eq!(revert_all(&updates, first, false).effect, Effect::Unchanged);
        }

        #[test]
        fn undoing_an_update_keeps_later_changes_to_other_fields_and_is_idempotent(before in spec(), after in spec(), later in spec()) {
            prop_assume!(before != after);
            let object = |spec: &Value, other: &Value| json!({"kind": "Widget", "spec": spec, "other": other});
            let states = States { before: object(&before, &json!(0)), after: object(&after, &json!(0)) };
            let decision = revert(&states, object(&after, &later), false);
            prop_assert_eq!((decision.effect, decision.body), (Effect::Revert, object(&before, &later)));

            let (careful, forced) = (revert(&states, object(&later, &later), false), revert(&states, object(&later, &later), true));
            prop_assert_eq!(careful.effect == Effect::Conflict, forced.effect == Effect::Overwrite);
            if !later.is_object() && later != before && later != after {
                prop_assert_eq!(careful.effect, Effect::Conflict);
            }
            if forced.effect.writes() {
                prop_assert_eq!(revert(&states, forced.body, false).effect, Effect::Unchanged);
            }
        }
    }
}
