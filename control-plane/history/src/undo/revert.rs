//! How an undo reverts an update or a creation.

use std::collections::BTreeSet;

use api_machinery::{ObjectExt, ObjectMutExt, Status};
use serde_json::{Value, json};

use super::Undo;
use super::decision::Decision;
use super::kinds::{Stage, stage};
use super::restore::put;
use crate::api::Effect;
use crate::journal::{self, Entry};
use crate::states::{States, content};

const MANAGERS: &[&str] = &["metadata", "managedFields"];
/// Conflicting fields that a note names.
const NAMED_FIELDS_LIMIT: usize = 5;

impl Undo<'_> {
    pub(super) fn decide_creation(&self, entry: &Entry, current: Option<Value>) -> Decision {
        let uid = &entry.change.uid;
        if current.is_none_or(|current| current.uid() != uid || current.is_being_deleted()) {
            return Decision::unchanged();
        }
        if let Some((id, _)) = self
            .cascade
            .later(entry)
            .filter(|_| !self.caller.query.overwrite)
        {
            return Decision::new(
                Effect::Conflict,
                format!("change {id} has modified it since; --overwrite deletes it anyway"),
            );
        }
        if stage(entry) == Stage::Container && !self.caller.query.overwrite {
            return Decision::new(
                Effect::Conflict,
                "it may contain newer objects; --overwrite deletes them too",
            );
        }
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background", "preconditions": {"uid": uid}});
        Decision::write(Effect::Delete, options).noted("with all that it owns or contains")
    }

    pub(super) async fn decide_update(
        &self,
        entry: &Entry,
        current: Option<Value>,
    ) -> Result<Decision, Status> {
        let Some(current) = current.filter(|current| current.uid() == entry.change.uid) else {
            return Ok(Decision::new(
                Effect::Conflict,
                "it has been deleted since; first undo that",
            ));
        };
        let states = journal::states(self.caller.host.store(), entry).await?;
        Ok(states.map_or_else(Decision::unreadable, |states| {
            revert(&states, current, self.caller.query.overwrite)
        }))
    }
}

/// Gives the fields that the change touched their earlier values, and leaves all others as they are now. A list is one field.
fn revert(states: &States, current: Value, overwrite: bool) -> Decision {
    if states.before.api_version() != states.after.api_version() {
        return Decision::new(
            Effect::Conflict,
            "this change also moved it to another storage version",
        );
    }
    let (before, after) = (content(&states.before), content(&states.after));
    if before == after {
        return Decision::new(
            Effect::Skip,
            "the change touched only its status or its field managers",
        );
    }
    let mut merge = Merge {
        object: current.clone(),
        path: Vec::new(),
        conflicts: Vec::new(),
    };
    merge.field(Some(&before), Some(&after));
    let Merge {
        mut object,
        mut conflicts,
        ..
    } = merge;
    if object == current {
        return Decision::unchanged();
    }
    conflicts.truncate(NAMED_FIELDS_LIMIT);
    let note = format!("{} changed again since", conflicts.join(", "));
    // Later writes have their own managers. The undo then owns what it changes, like any other update.
    let keeps_managers = managers(&current, false) == managers(&states.after, false);
    if keeps_managers && current.field(MANAGERS).is_some() {
        object.set(
            MANAGERS,
            [managers(&states.before, false), managers(&current, true)].concat(),
        );
    }
    let mut decision = match (conflicts.is_empty(), overwrite) {
        (true, _) => Decision::write(Effect::Revert, object),
        (false, true) => Decision::write(Effect::Overwrite, object).noted(note),
        (false, false) => Decision::new(
            Effect::Conflict,
            format!("{note}; --overwrite discards that"),
        ),
    };
    decision.marks.keeps_managers = keeps_managers;
    decision
}

fn managers(object: &Value, of_status: bool) -> Vec<Value> {
    object
        .list(MANAGERS)
        .iter()
        .filter(|manager| (manager["subresource"] == "status") == of_status)
        .cloned()
        .collect()
}

/// A three-way merge into `object`.
struct Merge<'a> {
    object: Value,
    path: Vec<&'a str>,
    conflicts: Vec<String>,
}

impl<'a> Merge<'a> {
    fn field(&mut self, before: Option<&'a Value>, after: Option<&'a Value>) {
        let now = self
            .path
            .iter()
            .try_fold(&self.object, |value, key| value.get(key));
        if before == after || now == before {
            return;
        }
        let are_maps = now.is_some_and(Value::is_object)
            && [before, after].into_iter().flatten().all(Value::is_object);
        if now != after && are_maps {
            let maps = [before, after]
                .into_iter()
                .flatten()
                .filter_map(Value::as_object);
            for key in BTreeSet::from_iter(maps.flat_map(|map| map.keys())) {
                self.path.push(key);
                self.field(
                    before.and_then(|map| map.get(key)),
                    after.and_then(|map| map.get(key)),
                );
                self.path.pop();
            }
            return;
        }
        if now != after {
            self.conflicts.push(self.path.join("."));
        }
        put(&mut self.object, &self.path, before.cloned());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn spec() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(json!(1)),
            Just(json!(2)),
            Just(json!([1])),
            Just(Value::Null)
        ];
        leaf.prop_recursive(3, 12, 3, |inner| {
            prop::collection::btree_map("[abc]", inner, 0..3).prop_map(Value::from_iter)
        })
    }

    proptest! {
        #[test]
        fn a_revert_keeps_later_changes_and_can_be_repeated(before in spec(), after in spec(), later in spec()) {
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
