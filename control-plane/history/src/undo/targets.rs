//! Computes what an undo of several changes does with each object, and in which order. It does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use api_machinery::Timestamp;

use super::cascade::Index;
use super::kinds::{Stage, stage};
use crate::api::{Action, Change};
use crate::journal::Entry;

/// The maximum depth to which owner references are followed, because they may form a cycle.
const DEPTH_LIMIT: usize = 16;

/// The net effect that an undo has on one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The object was created, so the undo deletes it.
    Delete,
    /// The object was only updated, so the undo reverts the updates.
    Revert,
    /// The object was deleted, perhaps after updates, so the undo restores it.
    Restore,
    /// The object is a PersistentVolumeClaim that a StatefulSet's scale-down is about to delete together with its pod. The undo prevents
    /// that deletion.
    Keep,
}

/// The ID and time of the recorded change whose reversal makes an undo act on an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cause {
    pub id: u64,
    pub time: Timestamp,
}

impl Cause {
    pub fn of(entry: &Entry) -> Self {
        let Change { id, time, .. } = entry.change;
        Self { id, time }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Target {
    pub goal: Goal,
    /// The journal entry that the undo reverses for this object. It records a creation if the undo deletes the object, the newest update if
    /// the undo reverts updates, and a deletion if the undo restores the object.
    pub entry: Entry,
    /// The updates to revert, the newest first.
    pub updates: Vec<Entry>,
    pub cause: Cause,
    /// Whether the change to undo was made to this object directly. It is false if the object was deleted in a cascade, along with another
    /// object.
    pub is_root: bool,
    /// The ID and action of the newest change that was made to the object after the change in `entry`. Changes that this undo reverts do
    /// not count. It is `None` if there is no such change.
    pub later: Option<(u64, Action)>,
    pub creator: Creator,
}

/// What the journal tells about the creation of an object. It records none that the cluster's own controllers make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Creator {
    /// One of the object's owners, or its namespace, was created by a change that is being undone.
    UndoneChange,
    /// The journal has the object's creation, so it decides whether that is undone.
    Recorded,
    Unknown,
}

impl Target {
    pub fn new(goal: Goal, entry: Entry, cause: Cause) -> Self {
        Self { goal, entry, updates: Vec::new(), cause, is_root: true, later: None, creator: Creator::Unknown }
    }

    /// Returns whether an object with the `creationTimestamp` `created` appeared only within the period that begins at `since`. If only
    /// some users' changes are undone, what others have caused meanwhile does not count.
    pub fn appeared_within(&self, since: Timestamp, is_of_some_users: bool, created: Timestamp) -> bool {
        match self.creator {
            // A creationTimestamp has no fraction of a second.
            Creator::UndoneChange => created.as_second() >= since.as_second(),
            Creator::Recorded => false,
            Creator::Unknown => !is_of_some_users && created >= since,
        }
    }

    fn name(&self) -> [String; 4] {
        let change = &self.entry.change;
        [&change.group, &change.resource, &change.namespace, &change.name].map(String::clone)
    }
}

/// Returns the objects that an undo of `changes` must write: one target for each object on which these changes and their cascading
/// deletions had a net effect. The flag is true if the journal lacks some of those cascading deletions.
///
/// Both `changes` and `related` must be sorted.
pub(super) fn of(changes: &[(Entry, Cause)], related: &[Entry]) -> (Vec<Target>, bool) {
    let (index, mut is_incomplete) = (Index::new(related), false);
    let mut undone = BTreeMap::<&str, BTreeMap<u64, (&Entry, Cause, bool)>>::new();
    for (change, cause) in changes {
        let members = match change.change.action {
            Action::Create | Action::Update => vec![change],
            Action::Delete | Action::Finalize => {
                let cascade = index.cascade(change);
                is_incomplete |= cascade.is_incomplete;
                cascade.members
            }
        };
        for (position, entry) in members.into_iter().enumerate() {
            let own = undone.entry(&entry.change.uid).or_default();
            if position == 0 || !own.contains_key(&entry.change.id) {
                own.insert(entry.change.id, (entry, *cause, position == 0));
            }
        }
    }
    let mut targets = Vec::new();
    for own in undone.values() {
        let Some(mut target) = net_effect(&Vec::from_iter(own.values().copied())) else {
            continue;
        };
        let others = index.of_object(&target.entry).iter();
        let mut others = others.map(|entry| (entry.change.id, entry.change.action));
        target.later = others
            .rfind(|(id, action)| *id > target.entry.change.id && *action != Action::Finalize && !own.contains_key(id));
        if index.of_object(&target.entry).iter().any(|entry| entry.change.action == Action::Create) {
            target.creator = Creator::Recorded;
        }
        targets.push(target);
    }
    let creations = changes.iter().map(|(entry, _)| &entry.change).filter(|change| change.action == Action::Create);
    mark_dependents(&mut targets, creations.map(|change| change.uid.clone()).collect());
    // Of several deleted objects with one name, the oldest had it before the changes.
    targets.sort_by_key(|target| target.entry.change.id);
    let mut names = HashSet::new();
    targets.retain(|target| target.goal != Goal::Restore || names.insert(target.name()));
    (targets, is_incomplete)
}

/// Marks the targets that are owned by one of the objects `created`, directly or not, or are in such a namespace.
fn mark_dependents(targets: &mut [Target], mut created: HashSet<String>) {
    for _ in 0..DEPTH_LIMIT {
        let known = created.len();
        for target in &mut *targets {
            let entry = &target.entry;
            if entry.owners.iter().chain([&entry.namespace_uid]).any(|uid| created.contains(uid)) {
                created.insert(entry.change.uid.clone());
                target.creator = Creator::UndoneChange;
            }
        }
        if created.len() == known {
            return;
        }
    }
}

/// Returns what an undo must do to one object in order to reverse its `changes`: delete it, restore it, or revert its updates. `changes`
/// are ordered oldest first. Returns `None` if the changes created the object and deleted it again.
fn net_effect(changes: &[(&Entry, Cause, bool)]) -> Option<Target> {
    let newest = |actions: &[Action]| {
        let mut all = changes.iter();
        all.rfind(|(entry, ..)| actions.contains(&entry.change.action))
    };
    let deletion = newest(&[Action::Delete]).or_else(|| newest(&[Action::Finalize]));
    let (goal, (entry, cause, is_root)) = match (newest(&[Action::Create]), deletion) {
        (Some(creation), Some(deletion)) if creation.0.change.id < deletion.0.change.id => {
            return None;
        }
        (Some(creation), _) => (Goal::Delete, creation),
        (None, Some(deletion)) => (Goal::Restore, deletion),
        (None, None) => (Goal::Revert, changes.last()?),
    };
    let updates = changes.iter().rev().map(|(entry, ..)| *entry);
    let updates = updates.filter(|entry| entry.change.action == Action::Update);
    Some(Target {
        updates: updates.cloned().collect(),
        is_root: *is_root,
        ..Target::new(goal, Entry::clone(entry), *cause)
    })
}

/// Returns the namespaces in which the undo deletes an object in order to restore an earlier object with the same name.
pub(super) fn namespaces_with_replacements<'a>(targets: impl Iterator<Item = &'a Target>) -> HashSet<&'a str> {
    let (created, others): (Vec<_>, Vec<_>) = targets.partition(|one| one.goal == Goal::Delete);
    let names = HashSet::<_>::from_iter(created.into_iter().map(Target::name));
    let restored = others.into_iter().filter(|one| one.goal == Goal::Restore);
    let replaced = restored.filter(|one| names.contains(&one.name()));
    replaced.map(|one| one.entry.change.namespace.as_str()).collect()
}

/// The order of an undo's writes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    /// The phase of an undo that deletes objects in order to free their names. Each such object was created by a change that is being
    /// undone, and has the name of an object that is to be restored.
    FreeName(Reverse<Stage>),
    /// Restores or reverts an object. The second value is the number of the object's direct and indirect owners. Dependents are written
    /// before their owners, so that an owner's controller does not create a blank object in a dependent's place.
    Write(Stage, Reverse<usize>),
    /// Deletes an object that an undone change created, if it was not already deleted to free its name. These deletions come last in an
    /// undo, when nothing uses the objects any more.
    Delete(Reverse<Stage>),
}

/// Groups the objects to undo into stages, which are written one after another. The objects of one stage can be written concurrently.
pub(super) fn stages(targets: Vec<Target>) -> Vec<Vec<Target>> {
    let restored = targets.iter().filter(|target| target.goal == Goal::Restore);
    let names = HashSet::<_>::from_iter(restored.clone().map(Target::name));
    let by_uid = restored.map(|target| (target.entry.change.uid.as_str(), &target.entry));
    let by_uid = HashMap::<_, _>::from_iter(by_uid);
    let order = |target: &Target| {
        let stage = stage(&target.entry);
        let ancestors = std::iter::successors(Some(&target.entry), |entry| {
            let mut owners = entry.owners.iter();
            owners.find_map(|uid| by_uid.get(uid.as_str()).copied())
        });
        match target.goal {
            Goal::Delete if names.contains(&target.name()) => Order::FreeName(Reverse(stage)),
            Goal::Delete => Order::Delete(Reverse(stage)),
            // Until it is scaled up, the StatefulSet would hand the claim to its pod again.
            Goal::Keep => Order::Write(Stage::Rest, Reverse(0)),
            Goal::Revert | Goal::Restore => Order::Write(stage, Reverse(ancestors.take(DEPTH_LIMIT).count())),
        }
    };
    let orders = Vec::from_iter(targets.iter().map(order));
    let mut stages = BTreeMap::<_, Vec<Target>>::new();
    for (order, target) in orders.into_iter().zip(targets) {
        stages.entry(order).or_default().push(target);
    }
    for targets in stages.values_mut() {
        targets.sort_by_cached_key(|target| {
            let change = &target.entry.change;
            (change.namespace.clone(), change.object())
        });
    }
    stages.into_values().collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds journal entries from lines of the form `ACTION RESOURCE/NAME UID`, followed by any of `owner=UID`, `undo=ID`, `user=NAME` and
    /// `cascade`. IDs count from 1, and the changes are an hour apart.
    pub fn journal(lines: &[&str]) -> Vec<Entry> {
        let entry = |(id, line): (u64, &&str)| {
            let words = Vec::from_iter(line.split(' '));
            let value = |key: &str| words.iter().find_map(|word| word.strip_prefix(key));
            let (resource, name) = words[1].split_once('/').unwrap();
            let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
            let change = Change {
                id,
                time: Timestamp::from_second(3600 * id as i64).unwrap(),
                action: serde_json::from_value(words[0].into()).unwrap(),
                group: group.into(),
                resource: resource.into(),
                name: name.into(),
                uid: words[2].into(),
                user: value("user=").unwrap_or_default().into(),
                cascade: words.contains(&"cascade"),
                undo_of: value("undo=").map(|id| id.parse().unwrap()),
                ..Change::default()
            };
            Entry {
                change,
                namespace_uid: "n".into(),
                owners: Vec::from_iter(value("owner=").map(str::to_owned)),
                ..Entry::default()
            }
        };
        (1..).zip(lines).map(entry).collect()
    }

    /// Computes which objects an undo must act on, and compares the result with `expect`. `lines` describes the entries of the journal, and
    /// `ids` selects the changes to undo. In `expect`, each object is written as the undo's `Goal` for it, its UID and the IDs of its
    /// updates.
    fn check(lines: &[&str], ids: &[u64], expect: &str) {
        let all = journal(lines);
        let chosen = all.iter().filter(|entry| ids.contains(&entry.change.id));
        let chosen = Vec::from_iter(chosen.map(|entry| (entry.clone(), Cause::of(entry))));
        let shown = stages(of(&chosen, &all).0).concat().into_iter().map(|target| {
            let updates = target.updates.iter().map(|entry| format!(" {}", entry.change.id));
            let later = target.later.map(|(id, _)| format!(" later {id}"));
            let details = String::from_iter(updates.chain(later));
            format!("{:?} {}{details}", target.goal, target.entry.change.uid)
        });
        assert_eq!(Vec::from_iter(shown).join(", "), expect, "{lines:?}");
    }

    #[test]
    fn undo_reverses_the_net_effect_of_all_selected_changes_to_an_object() {
        let life = ["create secrets/s a", "update secrets/s a", "update secrets/s a", "delete secrets/s a"];
        check(&life, &[2, 3, 4], "Restore a 3 2");
        check(&life, &[1, 2, 3, 4], "");
        check(&life[..3], &[2, 3], "Revert a 3 2");
        check(&life[..3], &[1, 2, 3], "Delete a 3 2");
        check(&life[..3], &[1, 3], "Delete a 3 later 2");
    }

    #[test]
    fn undo_deletes_the_object_that_reused_a_name_and_restores_the_original_object() {
        let replaced = ["delete secrets/s a", "create secrets/s b", "create secrets/t c"];
        check(&replaced, &[1, 2, 3], "Delete b, Restore a, Delete c");
        check(&["delete secrets/s a", "delete secrets/s b"], &[1, 2], "Restore a");
    }

    #[test]
    fn what_controllers_made_within_the_period_is_not_restored() {
        let all = journal(&[
            "create cronjobs.batch/trial trial",
            "delete cronjobs.batch/trial trial",
            "delete jobs.batch/trial-1 job owner=trial cascade",
            "delete persistentvolumeclaims/data-db-1 claim",
        ]);
        let chosen = Vec::from_iter(all.iter().map(|entry| (entry.clone(), Cause::of(entry))));
        let targets = of(&chosen, &all).0;
        let since = Timestamp::from_millisecond(10_500).unwrap();
        let appeared = |is_of_some_users, second| {
            let created = Timestamp::from_second(second).unwrap();
            let new = targets.iter().filter(|target| target.appeared_within(since, is_of_some_users, created));
            Vec::from_iter(new.map(|target| target.entry.change.uid.as_str())).join(" ")
        };
        assert_eq!(appeared(false, 9), "");
        assert_eq!(appeared(false, 10), "job");
        assert_eq!(appeared(false, 11), "job claim");
        // Another user's scale-up may have made the claim, and that is not undone.
        assert_eq!(appeared(true, 11), "job");
    }

    #[test]
    fn claims_and_dependents_are_restored_before_their_workloads() {
        let uninstalled = [
            "delete statefulsets.apps/db set",
            "delete controllerrevisions.apps/db-1 revision owner=set cascade",
            "delete persistentvolumeclaims/data claim",
            "finalize persistentvolumeclaims/data claim",
            "delete secrets/other other owner=set",
        ];
        check(&uninstalled, &[1, 3], "Restore claim, Restore revision, Restore set");
    }

    #[test]
    fn claim_is_restored_before_a_limit_range_that_could_reject_it() {
        let all = journal(&["delete persistentvolumeclaims/data a", "delete limitranges/small b", "delete pods/web c"]);
        assert!(all.iter().map(stage).is_sorted_by(|one, next| one < next));
    }

    #[test]
    fn undo_restores_a_pvc_even_if_the_journal_has_its_removal_but_not_its_delete_request() {
        let removal = "finalize persistentvolumeclaims/data claim";
        check(&[removal], &[1], "Restore claim");
        let namespace = ["delete namespaces/shop n", removal, "finalize namespaces/shop n"];
        check(&namespace, &[1], "Restore n, Restore claim");
        check(&namespace, &[3], "Restore n, Restore claim");
    }
}
