//! Keeps an informer current from its watch, and calls its event handlers.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/cache/reflector.go`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api_machinery::{Status, scan};
use bytes::Bytes;
use futures::StreamExt;
use health::Check;
use tokio_util::sync::CancellationToken;

use super::factory::{Filter, NAMESPACE};
use super::store::{AnyArc, Entry};
use super::{Callback, Change, Informer, ObjectKey, PARSED_ON_DEMAND};
use crate::backend::{Backend, RawEvent};
use crate::kind::Kind;

/// The interval at which an informer drops the parsed copies of objects that have not been used. An unused object stays parsed for between
/// one and two intervals.
const EXPIRY: Duration = Duration::from_secs(10);
/// The number of events after which the informer yields to other tasks. It is large, so that an informer does not fall behind the writers
/// that cause its work.
const TURN: usize = 4096;
/// The number of events after which the informer yields to other tasks during its initial list. It is small so that event handlers can be
/// added early, because each new handler is called for all objects received so far.
const FIRST_TURN: usize = 64;

impl<K: Kind> Informer<K> {
    /// Keeps the informer current from its watch until the task is aborted.
    pub(super) async fn run(self, backend: Arc<dyn Backend>, only: Option<Filter>, check: Check) {
        let _end = ClearCallbacksOnDrop(self.clone());
        let watch = || self.clone().watch(backend.clone(), only);
        let expire = async {
            while PARSED_ON_DEMAND.contains(&K::KIND) {
                tokio::time::sleep(EXPIRY).await;
                self.expire();
            }
        };
        tokio::join!(check.supervise(CancellationToken::new(), watch), expire);
    }

    async fn watch(self, backend: Arc<dyn Backend>, only: Option<Filter>) -> Result<(), Status> {
        let mut stream = match only {
            Some((NAMESPACE, namespace)) => backend.watch_namespace(K::GROUP, K::URL_PATH_SEGMENT, namespace)?,
            Some((path, value)) => {
                backend.watch_matching(K::GROUP, K::URL_PATH_SEGMENT, &format!("{}={value}", path.join(".")))?
            }
            None => backend.watch(K::GROUP, K::URL_PATH_SEGMENT)?,
        };
        // Keys that a restarted stream has not confirmed yet.
        let mut unconfirmed = self.store().keys();
        let (mut turn, mut handled) = (FIRST_TURN, 0);
        while let Some(event) = stream.next().await {
            match event {
                RawEvent::Applied { json } | RawEvent::Deleted { json }
                    if only.is_some_and(|filter| !matches(&json, filter)) => {}
                RawEvent::Applied { json } => {
                    if let Some(key) = self.apply(json) {
                        unconfirmed.remove(&key);
                    }
                }
                RawEvent::Deleted { json } => self.remove(&ObjectKey::of_json(&json)),
                RawEvent::Restarted => unconfirmed = self.store().keys(),
                RawEvent::Synced => {
                    std::mem::take(&mut unconfirmed).iter().for_each(|key| self.remove(key));
                    self.0.synced.send_replace(true);
                    turn = TURN;
                }
            }
            handled += 1;
            if handled % turn == 0 {
                tokio::task::yield_now().await;
            }
        }
        Err(Status::service_unavailable("the informer's watch ended"))
    }

    /// Applies an added or updated object. Returns its key, or `None` if it cannot be parsed.
    pub(super) fn apply(&self, json: Bytes) -> Option<ObjectKey> {
        let failed = |error: &serde_json::Error| {
            let key = ObjectKey::of_json(&json);
            // The error's own text may quote a value of a Secret.
            let message = format!("the informer cannot decode the {} {key}, at byte {}", K::KIND, error.column());
            self.0.panics.fail(K::KIND, &key, message);
        };
        let new = (self.0.parse)(&json).inspect_err(failed).ok()?;
        let key = ObjectKey::of(new.as_ref());
        let handlers = self.0.handlers.read();
        let known = self.store().get(&key);
        if known.as_ref().is_some_and(|known| known.json == json) {
            return Some(key);
        }
        let old = known.as_deref().map(|known| self.take(known));
        let kept = (!PARSED_ON_DEMAND.contains(&K::KIND)).then(|| new.clone() as AnyArc);
        let mut store = self.0.store.write();
        let entry = store.put(known.as_deref(), new.metadata(), json, kept);
        for (name, values) in &handlers.indexes {
            let before = old.as_deref().map(values).unwrap_or_default();
            store.reindex(&entry, name, [before, values(&new)]);
        }
        drop(store);
        if entry.parsed.is_none() {
            self.cache(&entry, &new);
        }
        if let Some(summarize) = handlers.summarize {
            entry.summary.get_or_init(|| summarize(&new, &entry));
        }
        self.notify(&handlers.callbacks, &key, &Change::Applied { old, new });
        Some(key)
    }

    pub(super) fn remove(&self, key: &ObjectKey) {
        let handlers = self.0.handlers.read();
        let Some(entry) = self.store().get(key) else {
            return self.0.panics.forget(K::KIND, key);
        };
        let old = self.take(&entry);
        let mut store = self.0.store.write();
        for (name, values) in &handlers.indexes {
            store.reindex(&entry, name, [values(&old), Vec::new()]);
        }
        store.remove(&entry);
        drop(store);
        self.notify(&handlers.callbacks, key, &Change::Deleted(old));
        self.0.panics.forget(K::KIND, key);
    }

    /// Returns the parsed object of an entry that is about to be replaced, and removes it from the cache of parsed objects.
    fn take(&self, entry: &Entry) -> Arc<K> {
        let object = self.object(entry);
        self.0.parsed.lock().remove(entry.serial);
        object
    }

    fn notify(&self, callbacks: &[Callback<K>], key: &ObjectKey, change: &Change<K>) {
        let mut outcome = Ok(());
        for callback in callbacks {
            outcome = outcome.and(catch_unwind(AssertUnwindSafe(|| callback(change))));
        }
        self.0.panics.record(K::KIND, key, outcome);
    }
}

fn matches(json: &[u8], (path, value): Filter) -> bool {
    scan::find(json, path).and_then(scan::text).as_deref() == Some(value)
}

/// Drops an informer's callbacks when its watch ends. The callbacks hold their controllers, which hold informers, so the reference cycle
/// would otherwise never be freed.
struct ClearCallbacksOnDrop<K>(Informer<K>);

impl<K> Drop for ClearCallbacksOnDrop<K> {
    fn drop(&mut self) {
        // What they hold is dropped without the lock.
        let callbacks = std::mem::take(&mut self.0.0.handlers.write().callbacks);
        drop(callbacks);
    }
}
