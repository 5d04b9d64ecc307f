//! Finds the objects that were deleted as a consequence of another object's deletion. It does no I/O.

use std::collections::{HashMap, HashSet, VecDeque};

use api_machinery::SignedDuration;

use super::kinds::SERVICES;
use crate::api::Action;
use crate::journal::{CLAIMS, CRDS, ENDPOINTS, Entry, NAMESPACES};

/// How long before a namespace's deletion the same user's deletions in it may belong to the same command.
const SAME_COMMAND: SignedDuration = SignedDuration::from_secs(60);

/// Returns whether the journal entry is relevant to finding the objects of a cascading deletion. That is the case if it records the
/// deletion of an object, or the creation of an object by an undo.
pub(super) fn may_concern(entry: &Entry) -> bool {
    match entry.change.action {
        Action::Delete | Action::Finalize => true,
        Action::Create => entry.change.undo_of.is_some(),
        Action::Update => false,
    }
}

/// If `deletion` is that of a namespace, returns what the same user deleted in it just before, as Flux and `kubectl delete -f` can. Those
/// objects are not part of the cascade.
pub(super) fn preceding<'a>(deletion: &Entry, entries: &'a [Entry]) -> Vec<&'a Entry> {
    let root = &deletion.change;
    if root.group_resource() != NAMESPACES || root.action != Action::Delete {
        return Vec::new();
    }
    let precedes = |entry: &&Entry| {
        let change = &entry.change;
        let is_just_before = change.id < root.id && root.time.duration_since(change.time) < SAME_COMMAND;
        is_just_before && entry.namespace_uid == root.uid && change.action == Action::Delete && change.user == root.user
    };
    entries.iter().filter(precedes).collect()
}

/// The relation between an object deleted in a cascade and the object whose deletion caused it.
#[derive(PartialEq, Eq, Hash)]
enum Link<'a> {
    /// The object was deleted because its namespace was. Holds the UID of that namespace.
    Namespace(&'a str),
    /// The object was an instance of the CRD with this plural and group.
    Crd((&'a str, &'a str)),
    /// The object was deleted in a cascade because its owner was. Holds the UID of that owner.
    Owner(&'a str),
    /// The object is an Endpoints object that was deleted because its Service was. Holds the namespace and name of that Service.
    Service(&'a str, &'a str),
}

/// A part of the change journal, indexed so that thousands of cascading deletions can be looked up in it.
pub(super) struct Index<'a> {
    by_uid: HashMap<&'a str, Vec<&'a Entry>>,
    deletions: HashMap<Link<'a>, Vec<&'a Entry>>,
}

/// A deletion, with the deletions that followed from it.
pub(super) struct Cascade<'a> {
    /// The journal entries of the cascading deletion, one for each object. The object whose deletion started the cascade comes first.
    pub members: Vec<&'a Entry>,
    /// Whether some deletions of this cascading delete are missing from the change journal, because it has dropped them or never recorded
    /// them.
    pub is_incomplete: bool,
}

impl<'a> Index<'a> {
    /// Builds an index of the journal's `entries` by object UID, and of its deletions by the objects that may have caused them. `entries`
    /// must be sorted by change ID.
    pub fn new(entries: &'a [Entry]) -> Self {
        let (mut by_uid, mut deletions) = (HashMap::new(), HashMap::new());
        for entry in entries {
            let change = &entry.change;
            let own: &mut Vec<_> = by_uid.entry(change.uid.as_str()).or_default();
            own.push(entry);
            let mut links = Vec::new();
            if change.action == Action::Delete || change.action == Action::Finalize && change.group_resource() == CLAIMS
            {
                links.push(Link::Namespace(&entry.namespace_uid));
                links.push(Link::Crd((&change.resource, &change.group)));
            }
            if change.cascade {
                links.extend(entry.owners.iter().map(|uid| Link::Owner(uid)));
                if change.group_resource() == ENDPOINTS {
                    links.push(Link::Service(&change.namespace, &change.name));
                }
            }
            for link in links {
                deletions.entry(link).or_insert_with(Vec::new).push(entry);
            }
        }
        Self { by_uid, deletions }
    }

    /// Returns all journal entries about the same object as `entry`, oldest first.
    pub fn of_object(&self, entry: &Entry) -> &[&'a Entry] {
        let found = self.by_uid.get(entry.change.uid.as_str());
        found.map_or(&[], Vec::as_slice)
    }

    /// If `entry` is the final removal of an object, returns the journal entry of the earlier delete request that marked the object for
    /// deletion. Returns `entry` itself if it is no final removal, or if the journal no longer has that request.
    fn request_of(&self, entry: &'a Entry) -> &'a Entry {
        let mut own = self.of_object(entry).iter().copied();
        let previous = own.rfind(|other| other.change.id < entry.change.id);
        let is_request =
            |previous: &&Entry| (previous.change.action, entry.change.action) == (Action::Delete, Action::Finalize);
        previous.filter(is_request).unwrap_or(entry)
    }

    pub fn cascade(&self, deletion: &'a Entry) -> Cascade<'a> {
        let root = self.request_of(deletion);
        let (change, id) = (&root.change, root.change.id);
        let next = |action| {
            let own = self.of_object(root).iter().map(|entry| &entry.change);
            let mut later = own.filter(|other| other.id > id && other.action == action);
            later.next().map(|other| other.id)
        };
        // Without the beginning of a namespace's deletion, the journal has nothing older of that namespace.
        let lacks_request = change.action == Action::Finalize;
        let span = if lacks_request { 0 } else { id + 1 }..next(Action::Delete).unwrap_or(u64::MAX);
        let linked = |link: Link<'a>| {
            let all = self.deletions.get(&link).into_iter().flatten().copied();
            Vec::from_iter(all.filter(|entry| span.contains(&entry.change.id)))
        };
        let mut content = match (change.group_resource(), change.name.split_once('.')) {
            (NAMESPACES, _) => linked(Link::Namespace(&change.uid)),
            (CRDS, Some(resource)) => linked(Link::Crd(resource)),
            _ => Vec::new(),
        };
        let restored = next(Action::Create).unwrap_or(u64::MAX);
        content.retain(|entry| entry.change.id < restored);
        let is_incomplete = match change.group_resource() {
            NAMESPACES => lacks_request || next(Action::Finalize).is_none(),
            _ => content.len() < root.instances,
        };
        let (mut members, mut seen) = (Vec::new(), HashSet::new());
        let mut queue = VecDeque::from_iter([root].into_iter().chain(content));
        while let Some(entry) = queue.pop_front() {
            let change = &entry.change;
            if !seen.insert(&change.uid) {
                continue;
            }
            members.push(entry);
            if change.group_resource() == SERVICES {
                let endpoints = linked(Link::Service(&change.namespace, &change.name));
                queue.extend(endpoints.first());
            }
            queue.extend(linked(Link::Owner(&change.uid)));
        }
        Cascade { members, is_incomplete }
    }
}

#[cfg(test)]
mod tests {
    use super::super::targets::tests::journal;
    use super::*;

    /// Returns the IDs of the journal entries in the cascading deletion that the change `id` caused, and whether that list is incomplete.
    fn cascade_of(entries: &[Entry], id: usize) -> (Vec<u64>, bool) {
        let index = Index::new(entries);
        let cascade = index.cascade(&entries[id - 1]);
        let ids = Vec::from_iter(cascade.members.iter().map(|entry| entry.change.id));
        (ids, cascade.is_incomplete)
    }

    #[test]
    fn cascade_follows_owner_references_and_excludes_objects_that_a_user_deleted_directly() {
        let entries = journal(&[
            "delete deployments.apps/web d",
            "delete replicasets.apps/web-1 r owner=d cascade",
            "delete secrets/of-the-set s owner=r cascade",
            "delete secrets/by-hand h owner=d",
            "delete secrets/of-another a owner=x cascade",
        ]);
        assert_eq!(cascade_of(&entries, 1), (vec![1, 2, 3], false));
    }

    #[test]
    fn undo_keeps_the_cascades_apart_when_an_object_is_deleted_restored_and_deleted_again() {
        let entries = journal(&[
            "delete deployments.apps/web d",
            "delete replicasets.apps/web-1 r1 owner=d cascade",
            "create deployments.apps/web d undo=1",
            "delete deployments.apps/web d",
            "delete replicasets.apps/web-2 r2 owner=d cascade",
        ]);
        assert_eq!(cascade_of(&entries, 1), (vec![1, 2], false));
        assert_eq!(cascade_of(&entries, 4), (vec![4, 5], false));
    }

    #[test]
    fn journal_of_a_namespace_deletion_is_complete_only_with_both_its_request_and_final_removal() {
        let lines = [
            "delete secrets/earlier e",
            "delete namespaces/shop n",
            "delete secrets/content c cascade",
            "finalize namespaces/shop n",
        ];
        assert_eq!(cascade_of(&journal(&lines), 2), (vec![2, 3], false));
        assert_eq!(cascade_of(&journal(&lines), 4), (vec![2, 3], false));
        assert_eq!(cascade_of(&journal(&lines[..3]), 2), (vec![2, 3], true));
        assert_eq!(cascade_of(&journal(&lines[2..]), 2), (vec![2, 1], true));
    }

    #[test]
    fn crd_deletion_cascade_is_incomplete_if_the_journal_lacks_a_deleted_custom_resource() {
        let mut entries = journal(&[
            "delete customresourcedefinitions.apiextensions.k8s.io/widgets.example.com c",
            "delete widgets.example.com/a w cascade",
            "delete gadgets.example.com/a g cascade",
        ]);
        for (instances, is_incomplete) in [(1, false), (2, true)] {
            entries[0].instances = instances;
            assert_eq!(cascade_of(&entries, 1), (vec![1, 2], is_incomplete));
        }
    }

    #[test]
    fn undo_links_a_service_deletion_only_to_the_first_later_deletion_of_its_endpoints() {
        let entries = journal(&[
            "delete services/web s",
            "delete endpoints/other o cascade",
            "delete endpoints/web e1 cascade",
            "delete endpoints/web e2 cascade",
        ]);
        assert_eq!(cascade_of(&entries, 1), (vec![1, 3], false));
    }
}
