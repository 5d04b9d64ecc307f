//! Shares the objects that readers have read from the store and still hold. Other readers get the same copies, so that many slow lists and
//! watches together use no more memory than a single one.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::CachedObject;
use crate::storage::store::Revision;

type Version = (Arc<str>, Revision);

/// Weak references to the objects of one kind that readers currently hold, by key and revision.
#[derive(Debug, Default)]
pub(super) struct InUse(Mutex<HashMap<Version, Weak<CachedObject>>>);

impl InUse {
    /// Returns a shared copy of `object`, to save memory. If another reader already holds the same revision of the object, that copy is
    /// returned. Otherwise `object` itself is returned, and is remembered for later readers.
    pub fn share(&self, object: Arc<CachedObject>) -> Arc<CachedObject> {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|_, held| held.strong_count() > 0);
            // The next sweep comes after as many insertions as there are objects left.
            let left = all.len();
            all.reserve(left);
        }
        let held = all.entry((object.key.clone(), object.revision)).or_default();
        held.upgrade().unwrap_or_else(|| {
            *held = Arc::downgrade(&object);
            object
        })
    }

    /// Makes later readers share none of the objects that are in use now.
    pub fn forget(&self) {
        self.0.lock().clear();
    }

    /// Removes the weak references to objects that no reader holds any more, to free memory.
    pub fn shrink(&self) {
        let mut all = self.0.lock();
        all.retain(|_, held| held.strong_count() > 0);
        all.shrink_to_fit();
    }
}
