//! The in-memory store of the API objects that the node keeps for offline operation. An object that is known not to exist is stored as
//! `null`, since a pod may refer to it as optional.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;

/// The JSON of each object by its key, which is its path in the API.
pub type Snapshot = BTreeMap<String, Bytes>;

/// The in-memory store of the API objects that the node keeps for offline operation. Clones share their content.
#[derive(Clone, Default)]
pub struct Store(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    objects: Snapshot,
    generation: u64,
}

impl Store {
    pub fn get(&self, key: &str) -> Option<Value> {
        let text = self.0.lock().objects.get(key)?.clone();
        serde_json::from_slice(&text).ok()
    }

    pub fn contains(&self, key: &str) -> bool {
        self.0.lock().objects.contains_key(key)
    }

    /// Stores an object under `key`, replacing any previous version.
    pub fn put(&self, key: &str, object: Value) {
        let text = compact(object);
        let mut state = self.0.lock();
        if state.objects.get(key) != Some(&text) {
            state.objects.insert(key.to_owned(), text);
            state.generation += 1;
        }
    }

    /// Adds an API object to the node's offline store. An existing object with the same key is kept, because it may be newer.
    pub fn add(&self, key: &str, object: Value) {
        self.add_all(Snapshot::from([(key.to_owned(), compact(object))]));
    }

    /// Adds the objects that an earlier run of the agent has stored. Like [`Self::add`], it skips each object whose key the store already
    /// has.
    pub fn add_all(&self, objects: Snapshot) {
        let mut state = self.0.lock();
        for (key, text) in objects {
            state.objects.entry(key).or_insert(text);
        }
        state.generation += 1;
    }

    /// Removes the API objects whose key `is_needed` rejects from the node's offline store, and returns the remaining ones.
    pub fn retain(&self, is_needed: impl Fn(&str) -> bool) -> Snapshot {
        let mut state = self.0.lock();
        state.objects.retain(|key, _| is_needed(key));
        state.objects.clone()
    }

    /// Returns a counter that increases whenever an object is added or changed.
    pub fn generation(&self) -> u64 {
        self.0.lock().generation
    }
}

/// Serializes an object without the fields whose changes are irrelevant to the node, since they would cause writes to its disk.
fn compact(mut object: Value) -> Bytes {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        metadata.remove("resourceVersion");
    }
    Bytes::copy_from_slice(object.to_string().as_bytes())
}
