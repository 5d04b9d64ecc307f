//! Selects the changes in the journal that an undo refers to, when the user gives an object name or a time period. It does no I/O.

use std::collections::HashSet;

use api_machinery::SignedDuration;

use crate::api::Action;
use crate::journal::{CLAIMS, Entry};

/// The time after an undo has restored an object within which updates of it by other users count as reactions to that restore. An undo that
/// names only the object does not select such updates.
const REACTION: SignedDuration = SignedDuration::from_mins(1);

/// The changes that a user may want to undo when the undo request names only an object. The object's creation is never among them, because
/// undoing it would delete the object.
#[derive(Default)]
pub(super) struct Candidates<'a> {
    /// The journal entry for the most recent deletion of an object with the name that the user asked to undo.
    pub deletion: Option<&'a Entry>,
    /// The journal entry for the most recent update of the object that the user asked to undo, unless the object was deleted after it.
    pub update: Option<&'a Entry>,
    /// Whether an earlier undo has already restored the object whose deletion the field `deletion` records.
    pub is_restored: bool,
}

/// Finds the changes that an undo could revert, among the sorted journal `entries` of one object name. Writes that an earlier undo made are
/// ignored, so that repeating the command refers to the same change.
pub(super) fn by_name<'a>(entries: &'a [Entry], user: &str) -> Candidates<'a> {
    let (mut found, mut restored) = (Candidates::default(), None);
    for entry in entries {
        let change = &entry.change;
        let is_reaction =
            change.user != user && restored.is_some_and(|time| change.time.duration_since(time) < REACTION);
        let deletion = found.deletion.map(|deletion| &deletion.change);
        let was_deleted = deletion.is_some_and(|deletion| deletion.uid == change.uid);
        match change.action {
            Action::Create => {
                restored = change.undo_of.map(|_| change.time);
                found.is_restored |= was_deleted;
            }
            Action::Update if change.undo_of.is_some() || is_reaction => {}
            Action::Update => found.update = Some(entry),
            Action::Finalize if was_deleted && !found.is_restored => {}
            Action::Delete | Action::Finalize => {
                found = Candidates { deletion: Some(entry), ..Candidates::default() };
            }
        }
    }
    found
}

/// The changes in the journal that are selected when a user asks to undo a period of time.
pub(super) struct Period<'a> {
    pub changes: Vec<&'a Entry>,
    /// The changes that were made after an earlier undo of the same period. They may be a user's own repairs, so running the undo command
    /// again does not revert them.
    pub after_undo: Vec<&'a Entry>,
}

/// Selects the changes to undo from a period of the journal: those for which `is_wanted` returns true. `entries` are all entries of the
/// period, sorted, including those that `is_wanted` rejects. Cascading deletions are not selected, because they are undone together with
/// the deletion that caused them.
pub(super) fn in_period<'a>(entries: &'a [Entry], is_wanted: impl Fn(&Entry) -> bool) -> Period<'a> {
    let (mut changes, mut after_undo) = (Vec::new(), Vec::new());
    let (mut ids, mut deleted, mut is_undone) = (HashSet::new(), HashSet::new(), false);
    for entry in entries {
        let change = &entry.change;
        is_undone |= change.undo_of.is_some_and(|id| ids.contains(&id));
        if change.action == Action::Delete {
            deleted.insert(&change.uid);
        }
        let is_cause = match change.action {
            Action::Finalize => change.group_resource() == CLAIMS && !deleted.contains(&change.uid),
            _ => !change.cascade && change.undo_of.is_none(),
        };
        if !is_cause || !is_wanted(entry) {
            continue;
        }
        if is_undone {
            after_undo.push(entry);
        } else {
            ids.insert(change.id);
            changes.push(entry);
        }
    }
    Period { changes, after_undo }
}

#[cfg(test)]
mod tests {
    use super::super::targets::tests::journal;
    use super::*;

    #[test]
    fn undo_by_name_picks_the_objects_last_deletion_or_an_update_after_that_deletion() {
        let check = |actions: &[&str], expect: (Option<u64>, Option<u64>, bool)| {
            let lines = actions.iter().map(|line| line.replacen(' ', " namespaces/shop ", 1));
            let lines = Vec::from_iter(lines);
            let entries = journal(&Vec::from_iter(lines.iter().map(String::as_str)));
            let found = by_name(&entries, "");
            let id = |entry: Option<&Entry>| entry.map(|entry| entry.change.id);
            assert_eq!((id(found.deletion), id(found.update), found.is_restored), expect, "{actions:?}");
        };
        check(&["create a"], (None, None, false));
        check(&["update a", "update a undo=1"], (None, Some(1), false));
        check(&["update a", "delete a", "finalize a"], (Some(2), None, false));
        check(&["finalize a"], (Some(1), None, false));
        check(&["delete a", "create b", "update b"], (Some(1), Some(3), false));
        check(&["delete a", "create a undo=1", "update a"], (Some(1), Some(3), true));
        check(&["delete a", "create a undo=1", "finalize a"], (Some(3), None, false));
    }

    #[test]
    fn repeated_undo_of_a_time_period_excludes_changes_made_after_the_first_undo() {
        let entries = journal(&[
            "update secrets/earlier a undo=99",
            "delete deployments.apps/web b user=ci",
            "delete replicasets.apps/web-1 c owner=b cascade",
            "update secrets/other d user=operator",
            "delete persistentvolumeclaims/data e user=ci",
            "finalize persistentvolumeclaims/data e",
            "finalize persistentvolumeclaims/old f",
            "create persistentvolumeclaims/data e undo=5",
            "update namespaces/shop n user=ci",
        ]);
        let check = |user: Option<&str>, changes: &[u64]| {
            let period = in_period(&entries, |entry| user.is_none_or(|user| user == entry.change.user));
            let ids = |entries: Vec<&Entry>| Vec::from_iter(entries.iter().map(|entry| entry.change.id));
            assert_eq!((ids(period.changes), ids(period.after_undo)), (changes.to_vec(), vec![9]));
        };
        check(None, &[2, 4, 5, 7]);
        check(Some("ci"), &[2, 5]);
    }
}
