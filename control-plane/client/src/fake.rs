//! In-memory fakes of this crate's traits, for the tests of the crates that use them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use api_machinery::{LabelSelector, ObjectExt, Status};
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::StreamExt;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use crate::{AdminKind, Backend, Call, ChangedObject, ChangedObjects, ObjectReader, Unparsed, WatchStream};

type Key = (String, String, String, String);

/// A fake [`ObjectReader`] that keeps its objects in a map.
#[derive(Default)]
pub struct Objects {
    by_key: RwLock<BTreeMap<Key, Arc<Value>>>,
    /// The revision at which each object in this fake reader last changed, including objects that were deleted.
    revisions: Mutex<BTreeMap<Key, u64>>,
    changes: Arc<AtomicU64>,
    /// The number of objects that [`ObjectReader::visit`] has passed on, each of which the API server would have parsed.
    pub visited: AtomicUsize,
}

fn key(group: &str, plural: &str, namespace: &str, name: &str) -> Key {
    (group.into(), plural.into(), namespace.into(), name.into())
}

impl Objects {
    pub fn put(&self, group: &str, plural: &str, object: Value) {
        let meta = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        let key = key(group, plural, &meta("namespace"), &meta("name"));
        self.by_key.write().insert(key.clone(), Arc::new(object));
        self.record_change(key);
    }

    pub fn remove(&self, group: &str, plural: &str, namespace: &str, name: &str) {
        let key = key(group, plural, namespace, name);
        self.by_key.write().remove(&key);
        self.record_change(key);
    }

    fn all(&self, group: &str, plural: &str, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let objects = self.by_key.read();
        let wanted = objects
            .iter()
            .filter(|((g, p, n, _), _)| g == group && p == plural && namespace.is_none_or(|wanted| wanted == n));
        wanted.map(|(_, object)| object.clone()).collect()
    }

    fn record_change(&self, key: Key) {
        let mut revisions = self.revisions.lock();
        revisions.insert(key, self.changes.fetch_add(1, Ordering::Release) + 1);
    }
}

#[dyn_async]
impl ObjectReader for Objects {
    fn get(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.by_key.read().get(&key(group, plural, namespace, name)).cloned()
    }

    fn list(&self, kind: AdminKind, namespace: Option<&str>) -> Vec<Arc<Value>> {
        self.all(kind.group(), kind.plural(), namespace)
    }

    fn count(&self, group: &str, plural: &str, namespace: Option<&str>) -> usize {
        self.all(group, plural, namespace).len()
    }

    fn names(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<String> {
        let objects = self.all(group, plural, Some(namespace));
        let selected = objects.iter().filter(|object| selector.matches(&object.map(&["metadata", "labels"])));
        selected.map(|object| object.name().to_owned()).collect()
    }

    fn select(&self, group: &str, plural: &str, namespace: &str, selector: &LabelSelector) -> Vec<Unparsed> {
        let names = self.names(group, plural, namespace, selector);
        let objects = names.iter().filter_map(|name| self.get(group, plural, namespace, name));
        objects.map(|object| -> Unparsed { Box::new(|| object) }).collect()
    }

    fn visit(&self, group: &str, plural: &str, namespace: Option<&str>, visitor: &mut dyn FnMut(&Value)) {
        for object in self.all(group, plural, namespace) {
            self.visited.fetch_add(1, Ordering::Relaxed);
            visitor(&object);
        }
    }

    fn changes(&self, _: &str, _: &str) -> Arc<AtomicU64> {
        self.changes.clone()
    }

    fn changed_since(&self, group: &str, plural: &str, since: Option<u64>) -> ChangedObjects {
        let revisions = self.revisions.lock();
        let changed =
            revisions.iter().filter(|((g, p, _, _), revision)| g == group && p == plural && since < Some(**revision));
        let objects = changed.map(|((_, _, namespace, name), revision)| ChangedObject {
            namespace: namespace.clone(),
            name: name.clone(),
            revision: *revision,
            json: self.get(group, plural, namespace, name).map(|object| object.to_string().into()),
        });
        ChangedObjects {
            revision: self.changes.load(Ordering::Acquire),
            is_full_list: since.is_none(),
            objects: objects.collect(),
        }
    }

    async fn get_latest(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status> {
        Ok(self.get(group, plural, namespace, name))
    }
}

/// A [`Backend`] that accepts every write and records its path and body.
#[derive(Default)]
pub struct Calls(Mutex<Vec<(String, Value)>>);

impl Calls {
    /// Returns the path and body of each API request that this fake backend has recorded, and clears the record.
    pub fn take(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.0.lock())
    }
}

#[dyn_async]
impl Backend for Calls {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        let body = serde_json::from_slice(&call.body).expect("JSON");
        self.0.lock().push((call.path, body));
        Ok(call.body)
    }

    fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
        Ok(futures::stream::pending().boxed())
    }
}
