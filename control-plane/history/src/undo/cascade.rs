//! Which change an undo means, what a deletion took along, and in which order it comes back. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use api_machinery::SignedDuration;

use super::kinds::{SERVICES, stage};
use crate::api::Action;
use crate::journal::{CRDS, ENDPOINTS, Entry, NAMESPACES};

/// What others write this soon after an object's restoration is their reaction to it.
const REACTION: SignedDuration = SignedDuration::from_mins(1);

/// The change that `user` means by naming only the object, whose `entries` are sorted. A second undo means the same change as the
/// first, so repeating a command is safe. It is never a creation, whose undo would delete.
pub(super) fn latest<'a>(entries: &'a [Entry], user: &str) -> Option<&'a Entry> {
    let (mut found, mut restored): (Option<&Entry>, _) = (None, None);
    for entry in entries {
        let change = &entry.change;
        let is_reaction = change.user != user
            && restored.is_some_and(|time| change.time.duration_since(time) < REACTION);
        let ends_found = found.is_some_and(|found| {
            found.change.action == Action::Delete && found.change.uid == change.uid
        });
        match change.action {
            Action::Create => restored = change.undo_of.map(|_| change.time),
            Action::Update if change.undo_of.is_some() || is_reaction => {}
            Action::Finalize if ends_found => {}
            Action::Update | Action::Delete | Action::Finalize => found = Some(entry),
        }
    }
    found
}

/// Whether [`Cascade::of`] may need the entry.
pub(super) fn may_concern(root: &Entry, entry: &Entry) -> bool {
    let is_deletion = entry.change.action == Action::Delete;
    let is_restoration = entry.change.action == Action::Create && entry.change.undo_of.is_some();
    entry.change.uid == root.change.uid
        || match root.change.action {
            Action::Create | Action::Update => false,
            Action::Delete => (is_deletion || is_restoration) && entry.change.id > root.change.id,
            Action::Finalize => is_deletion || is_restoration,
        }
}

/// A change, with the deletions that followed from it.
pub(super) struct Cascade {
    /// Dependents come before their owners, so that no controller replaces one with a blank object.
    pub stages: Vec<Vec<Entry>>,
    /// The UIDs of all these objects.
    pub uids: HashSet<String>,
    /// For each UID, the newest of the changes that [`may_concern`] the root.
    newest: HashMap<String, (u64, Action)>,
    /// The journal has dropped or missed a part.
    pub is_incomplete: bool,
}

impl Cascade {
    /// `related` is sorted.
    pub fn of(root: &Entry, related: &[Entry]) -> Self {
        let own = |action| {
            related.iter().filter(move |entry| {
                entry.change.uid == root.change.uid && entry.change.action == action
            })
        };
        let mut root = root;
        if root.change.action == Action::Finalize {
            root = own(Action::Delete)
                .rfind(|entry| entry.change.id < root.change.id)
                .unwrap_or(root);
        }
        let id = root.change.id;
        let first_from = |action, from| {
            own(action)
                .map(|entry| entry.change.id)
                .find(|id| *id >= from)
        };
        let removed = first_from(Action::Finalize, id);
        // Without the beginning of a namespace's deletion, the journal has nothing older of that namespace.
        let begin = if root.change.action == Action::Finalize {
            0
        } else {
            id + 1
        };
        let span = begin..first_from(Action::Delete, id + 1).unwrap_or(u64::MAX);
        let restored = first_from(Action::Create, id).unwrap_or(u64::MAX);
        let is_content = |entry: &Entry| {
            let change = &entry.change;
            change.id < restored
                && match root.change.group_resource() {
                    NAMESPACES => entry.namespace_uid == root.change.uid,
                    CRDS => {
                        root.change.name.split_once('.') == Some((&change.resource, &change.group))
                    }
                    _ => false,
                }
        };
        let deletions = related.iter().filter(|entry| {
            entry.change.action == Action::Delete && span.contains(&entry.change.id)
        });
        let content = Vec::from_iter(deletions.clone().filter(|entry| is_content(entry)));
        let is_incomplete = match (root.change.action, root.change.group_resource()) {
            (Action::Finalize, _) => true,
            (Action::Delete, NAMESPACES) => removed.is_none(),
            _ => content.len() < root.instances,
        };
        let collected = deletions.filter(|entry| entry.change.cascade);
        let members = with_dependents([root].into_iter().chain(content), collected);
        let newest = related
            .iter()
            .filter(|entry| entry.change.action != Action::Finalize);
        Self {
            stages: stages(&members),
            uids: members.keys().map(|uid| (*uid).to_owned()).collect(),
            newest: newest
                .map(|entry| {
                    (
                        entry.change.uid.clone(),
                        (entry.change.id, entry.change.action),
                    )
                })
                .collect(),
            is_incomplete,
        }
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.stages.iter().flatten()
    }

    /// A change of the entry's object after the entry's own.
    pub fn later(&self, entry: &Entry) -> Option<(u64, Action)> {
        self.newest
            .get(&entry.change.uid)
            .copied()
            .filter(|(id, _)| *id > entry.change.id)
    }
}

type ByUid<'a> = BTreeMap<&'a str, &'a Entry>;

/// The `first` entries, and those of the `collected` that they owned, directly or not.
fn with_dependents<'a>(
    first: impl Iterator<Item = &'a Entry>,
    collected: impl Iterator<Item = &'a Entry>,
) -> ByUid<'a> {
    let mut dependents = HashMap::<&str, Vec<&Entry>>::new();
    let name = |entry: &'a Entry| (&entry.change.namespace, &entry.change.name);
    let mut endpoints = HashMap::new();
    for entry in collected {
        if entry.change.group_resource() == ENDPOINTS {
            endpoints.entry(name(entry)).or_insert(entry);
        }
        for owner in &entry.owners {
            dependents.entry(owner).or_default().push(entry);
        }
    }
    let (mut members, mut queue) = (ByUid::new(), VecDeque::from_iter(first));
    while let Some(entry) = queue.pop_front() {
        members.entry(&entry.change.uid).or_insert(entry);
        if entry.change.group_resource() == SERVICES {
            queue.extend(endpoints.remove(&name(entry)));
        }
        queue.extend(
            dependents
                .remove(entry.change.uid.as_str())
                .unwrap_or_default(),
        );
    }
    members
}

fn stages(members: &ByUid<'_>) -> Vec<Vec<Entry>> {
    /// Owner references may form a cycle.
    const DEPTH_LIMIT: usize = 16;
    let mut stages = BTreeMap::<_, Vec<Entry>>::new();
    for entry in members.values() {
        let ancestors = std::iter::successors(Some(entry), |entry| {
            entry
                .owners
                .iter()
                .find_map(|uid| members.get(uid.as_str()))
        });
        let depth = ancestors.take(DEPTH_LIMIT).count();
        stages
            .entry((stage(entry), Reverse(depth)))
            .or_default()
            .push(Entry::clone(entry));
    }
    for entries in stages.values_mut() {
        entries.sort_by_cached_key(|entry| (entry.change.namespace.clone(), entry.change.object()));
    }
    stages.into_values().collect()
}
