//! The ownership graph of the objects of the watched resources. It does no I/O: it takes changes and returns the UIDs to reconcile.
//!
//! An owner reference matches an object only if group, kind, name, namespace and UID all agree. What is learned from a wrong reference
//! never applies to another reference with the same UID.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;

use api_client::shrink;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{FOREGROUND, ORPHAN};
use crate::resources::Metadata;

/// The identity of an object, or of the owner that a reference names.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Identity {
    pub(super) group: String,
    pub(super) kind: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

impl Identity {
    /// Returns the identity of the owner that `reference` refers to. `namespace` is the dependent's namespace, which is also the owner's if
    /// the owner's kind is namespaced.
    pub(super) fn of_owner(reference: &OwnerReference, namespace: &str) -> Self {
        Self {
            group: group(reference).into(),
            kind: reference.kind.clone(),
            namespace: namespace.into(),
            name: reference.name.clone(),
            uid: reference.uid.clone(),
        }
    }

    /// Returns whether the owner reference `reference` points to this object. `namespace` is the namespace of the object that has the
    /// reference.
    fn is_meant(&self, reference: &OwnerReference, namespace: &str) -> bool {
        self.uid == reference.uid
            && self.name == reference.name
            && self.kind == reference.kind
            && self.group == group(reference)
            && (self.namespace.is_empty() || self.namespace == namespace)
    }
}

fn group(reference: &OwnerReference) -> &str {
    let split = reference.api_version.split_once('/');
    split.map_or("", |(group, _)| group)
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} {}/{} ({})", self.group, self.kind, self.namespace, self.name, self.uid)
    }
}

/// The phase of an object's deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Living,
    /// The object is waiting until its dependents are deleted.
    DeletingDependents,
    /// The object is being deleted with orphan propagation, and waits until its dependents no longer refer to it.
    Orphaning,
    /// The object is being deleted, but has neither of the garbage collector's finalizers, `orphan` and `foregroundDeletion`.
    Deleting,
}

impl Phase {
    pub(super) fn of(metadata: &Metadata) -> Self {
        match metadata.deletion_timestamp {
            None => Self::Living,
            Some(_) if metadata.has_finalizer(ORPHAN) => Self::Orphaning,
            Some(_) if metadata.has_finalizer(FOREGROUND) => Self::DeletingDependents,
            Some(_) => Self::Deleting,
        }
    }

    fn waits_for_dependents(self) -> bool {
        matches!(self, Self::DeletingDependents | Self::Orphaning)
    }
}

/// A node of the ownership graph, which represents one object that a watch has reported.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) identity: Identity,
    pub(super) phase: Phase,
    owners: Vec<OwnerReference>,
}

impl Node {
    fn references_to<'a>(&'a self, owner: &'a Self) -> impl Iterator<Item = &'a OwnerReference> {
        let references = self.owners.iter();
        references.filter(move |r| owner.identity.is_meant(r, &self.identity.namespace))
    }

    fn blocks(&self, owner: &Self) -> bool {
        let mut references = self.references_to(owner);
        references.any(|r| r.block_owner_deletion == Some(true))
    }
}

/// The objects whose `ownerReferences` name the same owner UID, as the garbage collector tracks them.
#[derive(Default)]
struct Referrers {
    uids: BTreeSet<String>,
    /// The owner references to this UID whose target was looked up in the API and does not exist, each as group, kind, namespace, name and
    /// UID. There can be several, because references to the same UID can differ in the other fields.
    absent: HashSet<Identity>,
}

/// The garbage collector's ownership graph: all objects by UID, and the owner references between them.
#[derive(Default)]
pub(super) struct Graph {
    /// The objects by UID. They are boxed, because up to half of a hash table's slots are empty.
    nodes: HashMap<String, Box<Node>>,
    referrers: HashMap<String, Referrers>,
}

impl Graph {
    pub(super) fn get(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid).map(AsRef::as_ref)
    }

    /// Returns the object to which `reference`, held by a dependent in `namespace`, refers.
    pub(super) fn owner(&self, reference: &OwnerReference, namespace: &str) -> Option<&Node> {
        let node = self.get(&reference.uid);
        node.filter(|node| node.identity.is_meant(reference, namespace))
    }

    /// Returns whether every owner of the object is in the graph, and none of them is deleting its dependents. The garbage collector then
    /// keeps the object.
    pub(super) fn is_kept(&self, node: &Node) -> bool {
        node.owners.iter().all(|reference| {
            let owner = self.owner(reference, &node.identity.namespace);
            owner.is_some_and(|owner| owner.phase != Phase::DeletingDependents)
        })
    }

    /// Returns the UIDs of the objects that may need to be collected, because at least one of their owners is not in the graph or is
    /// deleting its dependents.
    pub(super) fn in_doubt(&self) -> Vec<String> {
        let nodes = self.nodes.values().filter(|node| !self.is_kept(node));
        nodes.map(|node| node.identity.uid.clone()).collect()
    }

    pub(super) fn dependents<'a>(&'a self, owner: &'a Node) -> impl Iterator<Item = &'a Node> {
        let referrers = self.referrers(&owner.identity.uid);
        referrers.filter(move |node| node.references_to(owner).next().is_some())
    }

    fn referrers(&self, uid: &str) -> impl Iterator<Item = &Node> {
        let uids = self.referrers.get(uid).into_iter().flat_map(|r| &r.uids);
        uids.filter_map(|uid| self.get(uid))
    }

    /// Returns whether a dependent must be deleted before the owner can be. A dependent that itself waits for the owner, in a cycle, does
    /// not block it.
    pub(super) fn is_blocked(&self, owner: &Node) -> bool {
        let mut waiting = HashSet::new();
        let mut next = vec![owner];
        while let Some(node) = next.pop() {
            let owners = node.owners.iter().filter_map(|r| self.get(&r.uid));
            for above in owners {
                let waits = above.phase == Phase::DeletingDependents && node.blocks(above);
                if waits && waiting.insert(&above.identity.uid) {
                    next.push(above);
                }
            }
        }
        let mut dependents = self.dependents(owner);
        dependents.any(|node| node.blocks(owner) && !waiting.contains(&node.identity.uid))
    }

    pub(super) fn is_absent(&self, reference: &OwnerReference, namespace: &str) -> bool {
        let referrers = self.referrers.get(&reference.uid);
        referrers.is_some_and(|referrers| {
            let has = |namespace| referrers.absent.contains(&Identity::of_owner(reference, namespace));
            has(namespace) || has("")
        })
    }

    /// Records that the object `owner` does not exist. The record is kept only for as long as some object refers to its UID.
    pub(super) fn mark_absent(&mut self, owner: Identity) {
        if let Some(referrers) = self.referrers.get_mut(&owner.uid) {
            referrers.absent.insert(owner);
        }
    }

    /// Adds or updates an object in the ownership graph. Returns the UIDs of the objects that the garbage collector must reconcile as a
    /// result.
    pub(super) fn apply(&mut self, identity: Identity, metadata: Metadata) -> BTreeSet<String> {
        let uid = identity.uid.clone();
        let node = Node { identity, phase: Phase::of(&metadata), owners: metadata.owner_references };
        let mut affected = BTreeSet::new();
        if self.get(&uid) == Some(&node) {
            return affected;
        }
        let old = self.nodes.insert(uid.clone(), Box::new(node.clone()));
        for reference in &node.owners {
            let referrers = self.referrers.entry(reference.uid.clone()).or_default();
            referrers.uids.insert(uid.clone());
        }
        if let Some(referrers) = self.referrers.get_mut(&uid) {
            referrers.absent.clear();
        }
        if let Some(old) = &old {
            self.unlink(old, &node.owners, &mut affected);
        }
        if node.phase.waits_for_dependents() || !self.is_kept(&node) {
            affected.insert(uid.clone());
        }
        if old.is_none_or(|old| old.phase != node.phase) {
            let in_doubt = self.referrers(&uid).filter(|node| !self.is_kept(node));
            affected.extend(in_doubt.map(|node| node.identity.uid.clone()));
        }
        affected
    }

    /// Removes an object that was deleted or is no longer watched from the ownership graph. Returns the UIDs of the objects that the
    /// garbage collector must reconcile as a result.
    pub(super) fn remove(&mut self, identity: &Identity) -> BTreeSet<String> {
        let mut affected = BTreeSet::new();
        // An aggregated API may show another resource's objects, uids included.
        if self.get(&identity.uid).is_some_and(|node| node.identity == *identity)
            && let Some(node) = self.nodes.remove(&identity.uid)
        {
            self.unlink(&node, &[], &mut affected);
            shrink(&mut self.nodes);
            shrink(&mut self.referrers);
            let referrers = self.referrers(&identity.uid);
            affected.extend(referrers.map(|node| node.identity.uid.clone()));
        }
        affected
    }

    /// Removes the edges from the object `old` to its owners in the ownership graph, except those to the owners in `keeps`. Each owner of
    /// `old` whose deletion is waiting for its dependents has its UID added to `affected`.
    fn unlink(&mut self, old: &Node, keeps: &[OwnerReference], affected: &mut BTreeSet<String>) {
        let keeps: HashSet<&str> = keeps.iter().map(|r| r.uid.as_str()).collect();
        for OwnerReference { uid, .. } in &old.owners {
            if self.get(uid).is_some_and(|owner| owner.phase.waits_for_dependents()) {
                affected.insert(uid.clone());
            }
            if !keeps.contains(uid.as_str())
                && let Some(referrers) = self.referrers.get_mut(uid)
            {
                referrers.uids.remove(&old.identity.uid);
                if referrers.uids.is_empty() {
                    self.referrers.remove(uid);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn identity(uid: &str, namespace: &str) -> Identity {
        Identity::of_owner(&reference(uid, false), namespace)
    }

    fn reference(uid: &str, blocks: bool) -> OwnerReference {
        OwnerReference {
            api_version: "v1".into(),
            kind: "ConfigMap".into(),
            name: uid.into(),
            uid: uid.into(),
            block_owner_deletion: Some(blocks),
            controller: None,
        }
    }

    fn apply(graph: &mut Graph, uid: &str, namespace: &str, metadata: Value) -> String {
        let metadata = serde_json::from_value(metadata).expect("metadata");
        Vec::from_iter(graph.apply(identity(uid, namespace), metadata)).join(" ")
    }

    fn remove(graph: &mut Graph, uid: &str) -> String {
        Vec::from_iter(graph.remove(&identity(uid, "ns"))).join(" ")
    }

    fn owned_by(uid: &str, blocks: bool) -> Value {
        json!({"ownerReferences": [reference(uid, blocks)]})
    }

    fn deleting(finalizer: &str, mut metadata: Value) -> Value {
        metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        metadata["finalizers"] = json!([finalizer]);
        metadata
    }

    fn is_blocked(graph: &Graph, uid: &str) -> bool {
        graph.is_blocked(graph.get(uid).expect("known"))
    }

    #[test]
    fn garbage_collector_queues_only_dependents_whose_owner_is_missing() {
        let (graph, owned) = (&mut Graph::default(), || owned_by("owner", false));
        assert_eq!(apply(graph, "early", "ns", owned()), "early");
        assert_eq!(apply(graph, "owner", "ns", json!({})), "");
        assert_eq!(apply(graph, "late", "ns", owned()), "");
        assert_eq!(apply(graph, "elsewhere", "other", owned()), "elsewhere");
        assert_eq!(graph.in_doubt(), ["elsewhere"]);
        assert_eq!(remove(graph, "owner"), "early elsewhere late");
    }

    #[test]
    fn garbage_collector_remembers_a_missing_owner_per_reference_until_its_last_dependent_is_gone() {
        let (graph, right) = (&mut Graph::default(), reference("owner", false));
        let typo = OwnerReference { name: "typo".into(), ..right.clone() };
        apply(graph, "child", "ns", json!({"ownerReferences": [right, typo]}));
        graph.mark_absent(Identity::of_owner(&typo, "ns"));
        assert!(graph.is_absent(&typo, "ns"));
        assert!(!graph.is_absent(&right, "ns") && !graph.is_absent(&typo, "other"));
        remove(graph, "child");
        assert!(graph.nodes.is_empty() && graph.referrers.is_empty());
    }

    #[test]
    fn a_foreground_deletion_waits_for_blocking_dependents() {
        let graph = &mut Graph::default();
        apply(graph, "owner", "ns", json!({}));
        apply(graph, "blocking", "ns", owned_by("owner", true));
        apply(graph, "free", "ns", owned_by("owner", false));
        let affected = apply(graph, "owner", "ns", deleting(FOREGROUND, json!({})));
        assert_eq!(affected, "blocking free owner");
        assert!(is_blocked(graph, "owner"));
        assert_eq!(remove(graph, "blocking"), "owner");
        assert!(!is_blocked(graph, "owner"));
    }

    #[test]
    fn a_cycle_of_foreground_deletions_does_not_deadlock() {
        let graph = &mut Graph::default();
        apply(graph, "a", "ns", deleting(FOREGROUND, owned_by("c", true)));
        apply(graph, "b", "ns", deleting(FOREGROUND, owned_by("a", true)));
        apply(graph, "c", "ns", owned_by("b", true));
        assert!(is_blocked(graph, "a") && is_blocked(graph, "b"));
        apply(graph, "c", "ns", deleting(FOREGROUND, owned_by("b", true)));
        assert!(!is_blocked(graph, "c"));
    }

    #[test]
    fn owner_being_deleted_with_the_orphan_finalizer_is_queued_only_once() {
        let (graph, orphaning) = (&mut Graph::default(), || deleting(ORPHAN, json!({})));
        apply(graph, "owner", "ns", json!({}));
        assert_eq!(apply(graph, "owner", "ns", orphaning()), "owner");
        assert_eq!(apply(graph, "owner", "ns", orphaning()), "");
    }
}
