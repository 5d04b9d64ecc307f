//! The current objects of one kind in a watch cache, sorted by key, with an optional index by node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::CachedObject;
use crate::storage::scope::Keys;

/// The size in bytes that the cache assumes for an object if it has read only the object's key at startup, and not its value.
const UNKNOWN_SIZE: u32 = 64 << 10;

/// Which data a cache holds in memory about the objects of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Whole,
    /// The cache holds the whole objects, and also indexes them by `spec.nodeName`.
    ByNode,
    /// The cache holds only the keys and recent changes. The objects are read from the store.
    KeysOnly,
}

#[derive(Debug)]
pub(super) struct Objects {
    layout: Layout,
    by_key: BTreeMap<Arc<str>, Arc<CachedObject>>,
    by_node: BTreeMap<Box<str>, BTreeSet<Arc<str>>>,
    /// The size of each object by key. Used instead of `by_key` with [`Layout::KeysOnly`].
    keys: BTreeMap<Box<str>, u32>,
}

impl Objects {
    pub fn new(layout: Layout) -> Self {
        Self { layout, by_key: BTreeMap::new(), by_node: BTreeMap::new(), keys: BTreeMap::new() }
    }

    pub fn len(&self) -> usize {
        self.held() + self.keys.len()
    }

    /// Returns the number of objects whose content is in memory. It is zero for a cache that holds only keys.
    pub fn held(&self) -> usize {
        self.by_key.len()
    }

    pub fn get(&self, key: &str) -> Option<&Arc<CachedObject>> {
        self.by_key.get(key)
    }

    /// Returns each key in `keys` with the size of its object in bytes.
    pub fn keys(&self, keys: &Keys) -> impl Iterator<Item = (&str, usize)> {
        let held = self.by_key.range::<str, _>(keys.bounds()).map(|(key, object)| (&**key, object.json_len()));
        held.chain(self.keys.range::<str, _>(keys.bounds()).map(|(key, size)| (&**key, *size as usize)))
    }

    pub fn within(&self, keys: &Keys) -> impl Iterator<Item = &Arc<CachedObject>> {
        let objects = self.by_key.range::<str, _>(keys.bounds());
        objects.map(|(_, object)| object)
    }

    /// Returns the cached objects in the range `keys`, like [`Objects::within`]. If `node` is given and the cache has an index by node, it
    /// returns only the objects that are bound to that node.
    pub fn candidates<'a>(
        &'a self,
        keys: &'a Keys,
        node: Option<&str>,
    ) -> Box<dyn Iterator<Item = &'a Arc<CachedObject>> + 'a> {
        let Some(node) = node.filter(|_| self.layout == Layout::ByNode) else {
            return Box::new(self.within(keys));
        };
        let bound = self.by_node.get(node).into_iter();
        let bound = bound.flat_map(|bound| bound.range::<str, _>(keys.bounds()));
        Box::new(bound.filter_map(|key| self.get(key)))
    }

    /// Inserts an object and returns the one that it replaces.
    pub fn insert(&mut self, object: &Arc<CachedObject>) -> Option<Arc<CachedObject>> {
        if self.layout == Layout::KeysOnly {
            self.keys.insert((*object.key).into(), object.json_len() as u32);
            return None;
        }
        let previous = self.by_key.insert(object.key.clone(), object.clone());
        self.reindex(&object.key, previous.as_deref(), Some(object));
        previous
    }

    /// Inserts a key without its object, for [`Layout::KeysOnly`].
    pub fn insert_key(&mut self, key: &str) {
        assert_eq!(self.layout, Layout::KeysOnly, "other layouts hold the object of each key");
        self.keys.insert(key.into(), UNKNOWN_SIZE);
    }

    /// Removes a key and returns its object, if that was in memory.
    pub fn remove(&mut self, key: &str) -> Option<Arc<CachedObject>> {
        self.keys.remove(key);
        let previous = self.by_key.remove(key)?;
        self.reindex(&previous.key, Some(&previous), None);
        Some(previous)
    }

    fn reindex(&mut self, key: &Arc<str>, old: Option<&CachedObject>, new: Option<&CachedObject>) {
        if self.layout != Layout::ByNode {
            return;
        }
        let [old, new] = [old, new].map(|object| object?.node());
        if old == new {
            return;
        }
        if let Some(node) = old.as_deref() {
            let bound = self.by_node.get_mut(node).expect("the node of a bound object is indexed");
            let was_indexed = bound.remove(key);
            assert!(was_indexed, "a bound object is indexed under its node");
            if bound.is_empty() {
                self.by_node.remove(node);
            }
        }
        if let Some(node) = new {
            self.by_node.entry(node.into()).or_default().insert(key.clone());
        }
    }
}
