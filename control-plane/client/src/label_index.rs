//! Indexes that find the objects that a selector may match, and the selectors that may match an object, without scanning them all.
//!
//! Both indexes know labels only by their hashes, so they return candidates that the caller must still match.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use corev1_helpers::Labels;
use foldhash::{HashMap, HashSet};

use crate::ObjectKey;

/// The key and value of a label.
pub type Label<'a> = (&'a str, &'a str);

/// The pseudo-label under which every object of a namespace is indexed. No real label has an empty key.
const ANY: Label<'static> = ("", "");

/// Returns the labels as the key-value pairs that the indexes use.
pub fn label_pairs(labels: &Labels) -> impl Iterator<Item = Label<'_>> {
    labels.iter().map(|(k, v)| (k.as_str(), v.as_str()))
}

/// Shrinks a map once most of its capacity is unused. Call it after a removal.
pub fn shrink<K: Eq + Hash, V, S: BuildHasher>(map: &mut std::collections::HashMap<K, V, S>) {
    if map.capacity() > 8 * map.len() + 8 {
        map.shrink_to(2 * map.len());
    }
}

/// An index that finds objects by their namespace and one label.
#[derive(Debug)]
pub struct LabelIndex<T>(HashMap<u64, BTreeSet<T>>);

impl<T> Default for LabelIndex<T> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<T: Ord + Clone> LabelIndex<T> {
    pub fn insert(&mut self, namespace: &str, labels: &Labels, object: &T) {
        for label in label_pairs(labels).chain([ANY]) {
            self.link(self.hash(namespace, label), object.clone());
        }
    }

    pub fn remove(&mut self, namespace: &str, labels: &Labels, object: &T) {
        for label in label_pairs(labels).chain([ANY]) {
            self.unlink(self.hash(namespace, label), object);
        }
    }

    /// Returns the objects in `namespace` that may match a selector that requires the labels in `required`. These are the objects that have
    /// the rarest of those labels, or all objects in the namespace if `required` is empty.
    pub fn candidates(&self, namespace: &str, required: &[Label<'_>]) -> impl Iterator<Item = &T> {
        self.bucket(self.rarest(namespace, required))
    }

    fn rarest(&self, namespace: &str, labels: &[Label<'_>]) -> u64 {
        let hashes = labels.iter().map(|label| self.hash(namespace, *label));
        let rarest = hashes.min_by_key(|hash| self.0.get(hash).map_or(0, BTreeSet::len));
        rarest.unwrap_or_else(|| self.hash(namespace, ANY))
    }

    fn hash(&self, namespace: &str, label: Label<'_>) -> u64 {
        self.0.hasher().hash_one((namespace, label))
    }

    fn bucket(&self, hash: u64) -> impl Iterator<Item = &T> {
        self.0.get(&hash).into_iter().flatten()
    }

    fn link(&mut self, hash: u64, object: T) {
        self.0.entry(hash).or_default().insert(object);
    }

    fn unlink(&mut self, hash: u64, object: &T) {
        if let Some(bucket) = self.0.get_mut(&hash)
            && bucket.remove(object)
            && bucket.is_empty()
        {
            self.0.remove(&hash);
            shrink(&mut self.0);
        }
    }
}

/// An index of objects that have a label selector, for finding those whose selector may match a given set of labels. Each object is indexed
/// under one of the labels that its selector requires.
#[derive(Debug, Default)]
pub struct SelectorIndex {
    by_label: LabelIndex<Arc<ObjectKey>>,
    label_of: HashMap<Arc<ObjectKey>, u64>,
}

impl SelectorIndex {
    /// Indexes `owner`, an object that has a label selector, by the labels that the selector requires. `required` holds those labels, or is
    /// `None` if the owner was deleted or selects nothing.
    pub fn set(&mut self, owner: &ObjectKey, required: Option<&[Label<'_>]>) {
        if let Some((owner, hash)) = self.label_of.remove_entry(owner) {
            self.by_label.unlink(hash, &owner);
            shrink(&mut self.label_of);
        }
        if let Some(required) = required {
            let hash = self.by_label.rarest(&owner.namespace, required);
            let owner = Arc::new(owner.clone());
            self.by_label.link(hash, owner.clone());
            self.label_of.insert(owner, hash);
        }
    }

    /// Returns the keys of the owners in `namespace` whose selectors might match an object with these labels.
    pub fn candidates(&self, namespace: &str, labels: &Labels) -> Vec<Arc<ObjectKey>> {
        let labels = label_pairs(labels).chain([ANY]);
        let owners = labels.flat_map(|label| self.by_label.bucket(self.by_label.hash(namespace, label)));
        owners.filter(|owner| owner.namespace == namespace).cloned().collect()
    }
}

/// Keeps one shared copy of each distinct set of labels. This saves memory, because the pods of one template all have the same labels.
#[derive(Default)]
pub(crate) struct LabelInterner {
    sets: HashSet<Arc<Labels>>,
    releases: usize,
}

impl LabelInterner {
    pub fn intern(&mut self, labels: &Labels) -> Arc<Labels> {
        if let Some(known) = self.sets.get(labels) {
            return known.clone();
        }
        let labels = Arc::new(labels.clone());
        self.sets.insert(labels.clone());
        labels
    }

    /// Records that one user of an interned label set has dropped it. Once the number of such releases exceeds half the number of sets, all
    /// sets that nobody uses are removed.
    pub fn release(&mut self) {
        self.releases += 1;
        if 2 * self.releases > self.sets.len() {
            self.releases = 0;
            self.sets.retain(|labels| Arc::strong_count(labels) > 1);
            self.sets.shrink_to(2 * self.sets.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(app: usize) -> Labels {
        let app = ("app".to_owned(), app.to_string());
        [("a-common-label".to_owned(), "x".to_owned()), app].into()
    }

    #[test]
    fn label_index_narrows_the_candidates_even_if_all_objects_share_one_label() {
        let (mut pods, mut services) = (LabelIndex::default(), SelectorIndex::default());
        let service = |app: usize| ObjectKey::new("ns", app.to_string());
        for app in 0..1000 {
            let labels = labels(app);
            pods.insert("ns", &labels, &app);
            services.set(&service(app), Some(&Vec::from_iter(label_pairs(&labels))));
        }
        assert_eq!(pods.candidates("ns", &[]).count(), 1000);
        assert_eq!(pods.candidates("other", &[]).count(), 0);
        for app in (0..1000).rev() {
            let labels = labels(app);
            let required = Vec::from_iter(label_pairs(&labels));
            assert_eq!(Vec::from_iter(pods.candidates("ns", &required)), [&app]);
            let found = services.candidates("ns", &labels);
            assert!(found.len() <= 2 && found.contains(&Arc::new(service(app))));
            pods.remove("ns", &labels, &app);
            services.set(&service(app), None);
        }
        assert!(pods.0.capacity() + services.by_label.0.capacity() < 32);
    }
}
