//! Serves the objects of a custom resource in an API version that requires a conversion webhook. The converted objects of one version are
//! called a view.
//!
//! A view has its own cache, which follows the cache of the stored objects. As a result, one webhook call converts many objects, a change
//! is converted once for all watchers, and readers treat the objects like those of any other kind. The cache is filled on the first request
//! for the version.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api_machinery::{Reason, Status};
use bytes::Bytes;
use serde_json::Value;
use structural::Version;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::registry::conversion::Converter;
use crate::storage::cache::{CachedObject, Caches, Change, KindCache, Layout};
use crate::storage::codec;
use crate::storage::scope::Scope;
use crate::storage::store::{Entry, Revision, StoreEvent};

/// The maximum number of objects in one call to the conversion webhook.
const BATCH: usize = 500;
/// The maximum total size in bytes of the objects in one call to the conversion webhook. It keeps the response within the limits on its
/// size and its number of JSON values. A call with a single object may be larger.
const BATCH_BYTES: usize = 512 << 10;
/// The delay before a failed webhook call is retried. A waiting request triggers the retry sooner.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long the cache of a deleted CRD's webhook-converted objects may take to catch up with the deletions of those objects.
const LAST_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A cache of a custom resource's objects in a version other than the stored one. A conversion webhook converts the stored objects to that
/// version.
pub(crate) struct View {
    /// The watch cache that holds the custom resources after the conversion webhook has converted them to the served API version.
    pub cache: Arc<KindCache>,
    /// The watch cache of the custom resources as they are stored, before this view converts them to its API version.
    pub source: Arc<KindCache>,
    version: Arc<Version>,
    stored: Arc<Version>,
    converter: Arc<Converter>,
    /// The store revision up to which the cache of webhook-converted objects is known to be current.
    revision: Arc<AtomicU64>,
    progress: watch::Sender<Progress>,
    is_started: AtomicBool,
    /// Notified when a request is waiting for this cache of webhook-converted objects.
    asked: Notify,
    ended: CancellationToken,
}

/// How far the cache of a custom resource's webhook-converted objects has caught up with the stored objects.
#[derive(Default)]
struct Progress {
    /// The revision of the latest change in the cache of webhook-converted objects, or `None` before that cache is filled.
    changed: Option<Revision>,
    failures: u64,
}

impl View {
    pub fn new(source: Arc<KindCache>, version: Arc<Version>, stored: Arc<Version>, converter: Arc<Converter>) -> Self {
        let revision = Arc::new(AtomicU64::new(0));
        let cache = KindCache::new(source.prefix.clone(), Layout::Whole, revision.clone(), 0);
        Self {
            cache: Arc::new(cache),
            source,
            version,
            stored,
            converter,
            revision,
            progress: watch::Sender::default(),
            is_started: AtomicBool::new(false),
            asked: Notify::new(),
            ended: CancellationToken::new(),
        }
    }

    /// Stops this cache of converted custom resources and ends its watches, because a newer revision of the CRD has replaced it.
    pub fn end(&self) {
        self.ended.cancel();
        self.cache.end_watches();
    }

    /// Stops this cache of webhook-converted objects after its CRD was deleted, but only once its watches have received the deletions of
    /// all objects. A conversion webhook that fails or hangs delays the stop by at most [`LAST_CHANGE_TIMEOUT`].
    pub fn end_after_last_change(self: &Arc<Self>) {
        if !self.is_started.load(Ordering::Acquire) {
            return self.end();
        }
        let (view, last) = (self.clone(), self.source.changed());
        tokio::spawn(async move {
            let mut progress = view.progress.subscribe();
            let arrives = async { progress.wait_for(|p| p.changed >= Some(last)).await.is_ok() };
            let _ = tokio::time::timeout(LAST_CHANGE_TIMEOUT, arrives).await;
            view.end();
        });
    }

    /// Waits until the view's cache has caught up with the cache of the stored objects. The view holds the objects of a custom resource
    /// after a conversion webhook has converted them to one API version.
    ///
    /// # Errors
    ///
    /// Returns 500 if the webhook failed to convert the objects that the view still lacks. The webhook's message is withheld, because it
    /// may concern an object that the caller may not read.
    pub async fn wait_until_fresh(self: &Arc<Self>, caches: &Caches) -> Result<(), Status> {
        if !self.is_started.swap(true, Ordering::AcqRel) {
            tokio::spawn(self.clone().watch_source());
        }
        // In this order: the stored objects are at least at that revision.
        let revision = caches.revision();
        let wanted = self.source.changed();
        let mut progress = self.progress.subscribe();
        let failures = progress.borrow().failures;
        self.asked.notify_one();
        let arrives = progress.wait_for(|p| p.changed >= Some(wanted) || p.failures > failures);
        let arrives = async { arrives.await.ok().map(|progress| progress.changed) };
        let outcome = flow_control::release_while(self.ended.run_until_cancelled(arrives)).await;
        match outcome.flatten() {
            Some(changed) if changed >= Some(wanted) => {}
            Some(_) => return Err(self.failed()),
            None => return Err(outdated()),
        }
        self.revision.fetch_max(revision, Ordering::AcqRel);
        Ok(())
    }

    fn failed(&self) -> Status {
        let (version, kind) = (&self.version.api_version, &self.version.kind);
        let message = format!(
            "conversion webhook for {version}, Kind={kind} failed for at least one object; a list in all namespaces shows the cause"
        );
        Status::new(500, Reason::Unknown, message)
    }

    /// Returns the store revision up to which this cache of webhook-converted objects is current.
    pub fn revision(&self, caches: &Caches) -> Revision {
        let revision = caches.revision();
        let wanted = self.source.changed();
        if self.progress.borrow().changed >= Some(wanted) {
            self.revision.fetch_max(revision, Ordering::AcqRel);
        }
        self.revision.load(Ordering::Acquire)
    }

    /// Converts an object from this version to the storage version.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn to_stored(&self, object: &Value) -> Result<Value, Status> {
        let mut converted = self.converter.convert(vec![object.clone()], &self.stored).await?;
        let mut object = converted.pop().unwrap_or_default();
        self.stored.schema.restore(&mut object);
        Ok(object)
    }

    /// Converts an object from the storage version to this version.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn to_version(&self, object: Value) -> Result<Value, Status> {
        let mut objects = self.to_served(vec![object]).await?;
        Ok(objects.pop().unwrap_or_default())
    }

    async fn to_served(&self, objects: Vec<Value>) -> Result<Vec<Value>, Status> {
        let mut objects = self.converter.convert(objects, &self.version).await?;
        for object in &mut objects {
            self.version.schema.fit(object);
        }
        Ok(objects)
    }

    /// Converts cached objects from the storage version to this version, keeping their revisions.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn present(&self, objects: &[Arc<CachedObject>]) -> Result<Vec<Arc<CachedObject>>, Status> {
        let entries = self.entries(objects).await?;
        let pairs = objects.iter().zip(&entries);
        let present = pairs.filter_map(|(o, entry)| CachedObject::new(o.key.clone(), entry));
        Ok(present.map(Arc::new).collect())
    }

    async fn entries(&self, objects: &[Arc<CachedObject>]) -> Result<Vec<Entry>, Status> {
        let mut entries = Vec::with_capacity(objects.len());
        let mut rest = objects;
        while !rest.is_empty() {
            let (batch, others) = rest.split_at(first_batch(rest));
            rest = others;
            let values = batch.iter().map(|object| object.parse()).collect();
            let values = self.to_served(values).await?;
            let pairs = batch.iter().zip(values);
            entries.extend(pairs.map(|(object, value)| object.rewritten(value)));
        }
        Ok(entries)
    }

    async fn watch_source(self: Arc<Self>) {
        let everything = || {
            let scope = Arc::new(Scope::everything());
            self.source.watch_from_now(scope, true)
        };
        let watch_source = async {
            let mut watch = everything();
            loop {
                let changes = std::iter::from_fn(|| watch.next_change()).collect();
                if !self.take(changes).await || !poll_fn(|cx| watch.poll_more(cx)).await {
                    watch = everything();
                }
            }
        };
        tokio::select! {
            () = self.ended.cancelled() => {}
            () = watch_source => {}
        }
    }

    /// Converts changed custom resources with the conversion webhook, and applies them to this cache of converted objects. Returns `false`
    /// if one of the objects changed again while a failing conversion was being retried.
    async fn take(&self, changes: Vec<Change>) -> bool {
        let (mut existing, mut events) = (Vec::new(), Vec::new());
        for change in changes {
            match change {
                Change::Exists(object) => existing.push(object),
                Change::Complete(revision) => {
                    let Some(entries) = self.convert_with_retries(&existing).await else {
                        return false;
                    };
                    let pairs = existing.drain(..).zip(&entries);
                    let objects = pairs.filter_map(|(o, e)| CachedObject::new(o.key.clone(), e));
                    let objects = objects.map(|o| (o.key.clone(), Arc::new(o)));
                    self.cache.reset(BTreeMap::from_iter(objects), revision);
                    self.arrived(revision);
                }
                Change::Event(event, _) => events.push(event),
            }
        }
        let Some(last) = events.last() else {
            return true;
        };
        let revision = last.revision;
        let objects: Vec<_> = events.iter().filter_map(|e| e.current.clone()).collect();
        let Some(entries) = self.convert_with_retries(&objects).await else {
            return false;
        };
        let mut entries = entries.into_iter();
        let changes = events.iter().map(|event| StoreEvent {
            key: format!("{}{}", self.source.prefix, event.key()).into(),
            revision: event.revision,
            current: event.current.as_ref().and_then(|_| entries.next()),
            previous: None,
        });
        self.cache.apply(&changes.collect::<Vec<_>>());
        self.arrived(revision);
        true
    }

    fn arrived(&self, revision: Revision) {
        self.progress.send_modify(|progress| progress.changed = Some(revision));
    }

    /// Converts objects with the conversion webhook. It retries for as long as the webhook fails, and notifies waiting requests of each
    /// failure. Returns `None` if one of the objects has changed between attempts, for example because a user has fixed the object that
    /// could not be converted.
    async fn convert_with_retries(&self, objects: &[Arc<CachedObject>]) -> Option<Vec<Entry>> {
        let is_newest = |object: &Arc<CachedObject>| {
            let newest = self.source.get(&object.key);
            newest.is_some_and(|newest| newest.revision == object.revision)
        };
        loop {
            if let Ok(entries) = self.entries(objects).await {
                return Some(entries);
            }
            self.progress.send_modify(|progress| progress.failures += 1);
            let _ = tokio::time::timeout(RETRY_AFTER, self.asked.notified()).await;
            if !objects.iter().all(is_newest) {
                return None;
            }
        }
    }

    /// Converts the bytes of a stored object to the bytes that clients of this version get.
    ///
    /// # Errors
    ///
    /// Returns the conversion webhook's errors.
    pub async fn shown(&self, stored: &[u8]) -> Result<Bytes, Status> {
        let object = codec::decode(stored)?;
        codec::encode(&self.to_version(object).await?)
    }
}

/// Returns how many of the leading objects fit into one call to the webhook.
fn first_batch(objects: &[Arc<CachedObject>]) -> usize {
    let mut bytes = 0;
    let fits = |object: &&Arc<CachedObject>| {
        bytes += object.json_len();
        bytes <= BATCH_BYTES
    };
    objects.iter().take(BATCH).take_while(fits).count().max(1)
}

fn outdated() -> Status {
    Status::timeout("the resource's CRD has changed", 1)
}
