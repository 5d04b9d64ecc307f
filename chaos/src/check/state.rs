//! Replays the store's history, to give the value of each key at each revision.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Event, Key, Seen};

pub struct States<'a> {
    /// The versions of each key, by the revision at which each version began. `None` stands for a deletion.
    versions: HashMap<Key, BTreeMap<i64, Option<&'a Seen>>>,
}

impl<'a> States<'a> {
    pub fn of(events: &'a [Event]) -> Self {
        let mut versions: HashMap<Key, BTreeMap<i64, Option<&Seen>>> = HashMap::new();
        for event in events {
            let key = versions.entry(event.key).or_default();
            key.insert(event.revision, event.put.as_ref());
        }
        Self { versions }
    }

    /// Returns the key's state at `revision`, or `None` if it did not exist then.
    pub fn at(&self, key: Key, revision: i64) -> Option<&'a Seen> {
        let versions = self.versions.get(&key)?;
        versions.range(..=revision).next_back()?.1.as_ref().copied()
    }

    /// Returns the change to the key at exactly `revision`, if there was one. The inner `None` stands for a deletion.
    pub fn change(&self, key: Key, revision: i64) -> Option<Option<&'a Seen>> {
        self.versions.get(&key)?.get(&revision).copied()
    }
}
