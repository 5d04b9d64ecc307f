//! Parsed forms of cached objects, shared by the readers inside the API server. A parsed form takes ten times the memory of its JSON, so
//! only a limited amount is kept. All are dropped periodically and when the limit is reached, and those still in use are parsed again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::CachedObject;

/// The maximum total size of the JSON of the objects whose parsed forms are kept.
const JSON_BYTES_LIMIT: usize = 8 << 20;
/// How long parsed forms are kept before they make room for others. Until then, further objects are parsed for each reader, so that a
/// reader of more than the limit does not keep evicting what it and the others use.
const MIN_LIFETIME: Duration = Duration::from_secs(3);

/// The cached objects that currently hold a parsed copy of their JSON, so that those copies can be dropped periodically.
#[derive(Default)]
pub(crate) struct Parsed(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    objects: Vec<Weak<CachedObject>>,
    json_bytes: usize,
    /// When the first of `objects` was added.
    since: Option<Instant>,
}

impl Parsed {
    /// Returns the object's cached parsed form, creating it with `parse` if there is none.
    pub fn get(&self, object: &Arc<CachedObject>, parse: fn(&CachedObject) -> Value) -> Arc<Value> {
        let mut held = object.parsed.lock();
        if let Some(parsed) = &*held {
            return parsed.clone();
        }
        let parsed = Arc::new(parse(object));
        let Some(evicted) = self.admit(object) else {
            return parsed;
        };
        *held = Some(parsed.clone());
        // No thread holds the locks of two objects, so that two evictions cannot wait for each other.
        drop(held);
        evicted.release();
        parsed
    }

    /// Counts `object` as kept, and returns the objects that must make room for it. Returns `None` if there is no room.
    fn admit(&self, object: &Arc<CachedObject>) -> Option<Kept> {
        let mut kept = self.0.lock();
        let is_full = kept.json_bytes + object.json_len() > JSON_BYTES_LIMIT;
        if is_full && kept.since.is_none_or(|since| since.elapsed() < MIN_LIFETIME) {
            return None;
        }
        let evicted = if is_full { std::mem::take(&mut *kept) } else { Kept::default() };
        kept.json_bytes += object.json_len();
        kept.objects.push(Arc::downgrade(object));
        kept.since.get_or_insert_with(Instant::now);
        Some(evicted)
    }

    pub fn clear(&self) {
        let kept = std::mem::take(&mut *self.0.lock());
        kept.release();
    }
}

impl Kept {
    fn release(self) {
        for object in self.objects.iter().filter_map(Weak::upgrade) {
            *object.parsed.lock() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::store::Entry;

    #[tokio::test(start_paused = true)]
    async fn parsed_forms_are_kept_up_to_the_limit_and_later_make_room_for_others() {
        let value = format!(r#"{{"metadata":{{}},"text":"{}"}}"#, "x".repeat(JSON_BYTES_LIMIT / 2));
        let entry = Entry { key: "/a".into(), value: value.into(), create_revision: 1, mod_revision: 1, lease: 0 };
        let [first, second] = ["a", "b"].map(|key| Arc::new(CachedObject::new(key.into(), &entry).expect("an object")));
        let parsed = Parsed::default();
        let is_kept = |object| Arc::ptr_eq(&parsed.get(object, |_| Value::Null), &parsed.get(object, |_| Value::Null));
        assert!(is_kept(&first));
        assert!(!is_kept(&second));
        tokio::time::advance(MIN_LIFETIME).await;
        assert!(is_kept(&second));
        assert!(first.parsed.lock().is_none());
        parsed.clear();
        assert!(second.parsed.lock().is_none());
    }
}
