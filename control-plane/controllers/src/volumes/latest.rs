//! Gives a controller the latest known version of an object: the informer's copy, or the result of the controller's own later write.
//!
//! Binding a claim to a volume takes four writes. With the informer alone, the controller would see each intermediate state again and start
//! over from it.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{Client, Informer, Kind, ObjectKey};
use parking_lot::Mutex;

use crate::context::Context;
use crate::error::Outcome;
use crate::support::Meta;

pub(crate) struct AssumeCache<K> {
    client: Client,
    informer: Informer<K>,
    /// The objects that this controller wrote and that the informer does not show in that version yet.
    written: Mutex<HashMap<ObjectKey, Arc<K>>>,
}

impl<K: Kind> AssumeCache<K> {
    pub(crate) fn new(context: &Context) -> Self {
        Self { client: context.client.clone(), informer: context.informer::<K>(), written: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        let Some(shown) = self.informer.get(key) else {
            self.written.lock().remove(key);
            return None;
        };
        Some(self.newest(key, shown))
    }

    /// As [`get`](Self::get), but if the informer shows no such object, the API is asked for it.
    pub(crate) async fn find(&self, key: &ObjectKey) -> Outcome<Option<Arc<K>>> {
        if let Some(known) = self.get(key) {
            return Ok(Some(known));
        }
        match self.client.get::<K>(key.namespace(), &key.name).await {
            Ok(object) => Ok(Some(Arc::new(object))),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Returns the objects that the informer's `index` lists under `value`, each in its latest known version. If this controller has just
    /// written an object, that version may no longer match `value`.
    pub(crate) fn by_index(&self, index: &str, value: &str) -> Vec<Arc<K>> {
        let shown = self.informer.by_index(index, value).into_iter();
        shown.map(|object| self.newest(&ObjectKey::of(object.as_ref()), object)).collect()
    }

    pub(crate) async fn update(&self, object: &K) -> Outcome<Arc<K>> {
        Ok(self.remember(self.client.update(object).await?))
    }

    pub(crate) async fn update_status(&self, object: &K, status: &impl serde::Serialize) -> Outcome<Arc<K>> {
        Ok(self.remember(self.client.update_status(object, status).await?))
    }

    fn newest(&self, key: &ObjectKey, shown: Arc<K>) -> Arc<K> {
        let mut written = self.written.lock();
        match written.get(key) {
            Some(ours) if revision(ours.as_ref()) > revision(shown.as_ref()) => ours.clone(),
            Some(_) => {
                written.remove(key);
                shown
            }
            None => shown,
        }
    }

    fn remember(&self, object: K) -> Arc<K> {
        let object = Arc::new(object);
        let mut written = self.written.lock();
        let known = written.entry(ObjectKey::of(object.as_ref())).or_insert_with(|| object.clone());
        if revision(known.as_ref()) < revision(object.as_ref()) {
            *known = object.clone();
        }
        object
    }
}

fn revision(object: &impl Meta) -> u64 {
    let version = object.object_meta().resource_version.as_deref();
    version.and_then(|v| v.parse().ok()).unwrap_or_default()
}
