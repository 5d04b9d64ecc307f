//! Parsed forms of cached objects, shared by the readers inside the API server. A parsed form takes ten times the memory of its JSON, so
//! only a limited amount is kept. All are dropped periodically, and those still in use are parsed again.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde_json::Value;

use super::CachedObject;

/// The maximum total size of the JSON of the objects whose parsed forms are kept. Further objects are parsed for each reader.
const JSON_BYTES_LIMIT: usize = 8 << 20;

/// The cached objects that currently hold a parsed copy of their JSON, so that those copies can be dropped periodically.
#[derive(Default)]
pub(crate) struct Parsed(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    objects: Vec<Weak<CachedObject>>,
    json_bytes: usize,
}

impl Parsed {
    /// Returns the object's cached parsed form, creating it with `parse` if there is none.
    pub fn get(&self, object: &Arc<CachedObject>, parse: fn(&CachedObject) -> Value) -> Arc<Value> {
        let mut held = object.parsed.lock();
        if let Some(parsed) = &*held {
            return parsed.clone();
        }
        let parsed = Arc::new(parse(object));
        if self.make_room_for(object) {
            *held = Some(parsed.clone());
        }
        parsed
    }

    fn make_room_for(&self, object: &Arc<CachedObject>) -> bool {
        let mut kept = self.0.lock();
        if kept.json_bytes + object.json_len() > JSON_BYTES_LIMIT {
            return false;
        }
        kept.json_bytes += object.json_len();
        kept.objects.push(Arc::downgrade(object));
        true
    }

    pub fn clear(&self) {
        let kept = std::mem::take(&mut *self.0.lock());
        for object in kept.objects.iter().filter_map(Weak::upgrade) {
            *object.parsed.lock() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::store::Entry;

    #[test]
    fn parsed_forms_are_kept_only_up_to_the_limit_until_they_are_cleared() {
        let value = format!(r#"{{"metadata":{{}},"text":"{}"}}"#, "x".repeat(JSON_BYTES_LIMIT / 2));
        let entry = Entry { key: "/a".into(), value: value.into(), create_revision: 1, mod_revision: 1, lease: 0 };
        let [first, second] = ["a", "b"].map(|key| Arc::new(CachedObject::new(key.into(), &entry).expect("an object")));
        let parsed = Parsed::default();
        let is_kept = |object| Arc::ptr_eq(&parsed.get(object, |_| Value::Null), &parsed.get(object, |_| Value::Null));
        assert!(is_kept(&first));
        assert!(!is_kept(&second));
        parsed.clear();
        assert!(is_kept(&second));
    }
}
