//! Parsed forms of cached objects, shared by the readers inside the API server. A parsed form takes ten times the memory of its JSON, so
//! all are dropped periodically, and those still in use are parsed again.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde_json::Value;

use super::CachedObject;

/// The list of cached objects that currently hold a parsed copy of their JSON, so that those copies can be dropped periodically.
#[derive(Default)]
pub(crate) struct Parsed(Mutex<Vec<Weak<CachedObject>>>);

impl Parsed {
    /// Returns the object's cached parsed form, creating it with `parse` if there is none.
    pub fn get(&self, object: &Arc<CachedObject>, parse: fn(&CachedObject) -> Value) -> Arc<Value> {
        let make = || {
            self.0.lock().push(Arc::downgrade(object));
            Arc::new(parse(object))
        };
        object.parsed.lock().get_or_insert_with(make).clone()
    }

    pub fn clear(&self) {
        let objects = std::mem::take(&mut *self.0.lock());
        for object in objects.iter().filter_map(Weak::upgrade) {
            *object.parsed.lock() = None;
        }
    }
}
