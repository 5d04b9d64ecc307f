//! A cache of the ConfigMaps, Secrets and claims that this node's pods refer to. Each object has its own watch, so the node needs no
//! permission for other objects.
//!
//! With it, volumes follow their objects at once, and starting a container needs no request. A pod holds a reference to each object that it
//! uses, and the watch ends when the last pod releases it. This module must not know what the objects are used for.
//!
//! Upstream: `pkg/kubelet/util/manager/watch_based_manager.go`.

mod list;
pub mod references;
mod sources;
mod trust_bundles;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use kube::{Api, Resource};
use node_io::retrying_object_watch;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use list::WatchedList;
pub use references::references;
pub use sources::{SourceCache, Sources};

/// How long the initial sync of an object may take. The value is the same as the kubelet's.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why the cache cannot tell whether an object exists. The messages are the same as the kubelet's.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    #[error("object \"{namespace}\"/\"{name}\" not registered")]
    NotRegistered { namespace: String, name: String },
    #[error("failed to sync {kind} cache: timed out waiting for the condition")]
    NotSynced { kind: String },
}

/// The cached state of one object: `None` until the initial sync, then `Some` with the object if it exists.
type Value<K> = Option<Option<Arc<K>>>;

struct Entry<K> {
    value: watch::Receiver<Value<K>>,
    holders: Arc<Mutex<HashMap<String, Arc<Notify>>>>,
    _watching: DropGuard,
}

/// A cache of individually watched API objects of the kind `K`, keyed by namespace and name.
pub struct Objects<K> {
    client: kube::Client,
    entries: Mutex<HashMap<(String, String), Entry<K>>>,
}

impl<K> Objects<K>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + Sync
        + 'static,
{
    pub fn new(client: kube::Client) -> Self {
        Objects { client, entries: Mutex::default() }
    }

    /// Sets the objects of this kind, such as Secrets, that are watched for a pod to exactly `names`. `changed` is notified whenever one of
    /// them changes.
    pub fn hold(&self, pod_uid: &str, namespace: &str, names: &BTreeSet<String>, changed: &Arc<Notify>) {
        let mut entries = self.entries.lock();
        for name in names {
            let key = (namespace.to_string(), name.clone());
            let entry = entries.entry(key).or_insert_with(|| self.start_watch(namespace, name));
            entry.holders.lock().insert(pod_uid.to_string(), changed.clone());
        }
        entries.retain(|(ns, name), entry| {
            let mut holders = entry.holders.lock();
            if !(ns == namespace && names.contains(name)) {
                holders.remove(pod_uid);
            }
            !holders.is_empty()
        });
    }

    /// Releases all of a pod's references to watched objects.
    pub fn release(&self, pod_uid: &str) {
        self.entries.lock().retain(|_, entry| {
            let mut holders = entry.holders.lock();
            holders.remove(pod_uid);
            !holders.is_empty()
        });
    }

    /// Returns the cached object, or `None` if it does not exist. Fails if the object is not being watched, or if its watch does not sync
    /// in time.
    pub async fn get(&self, namespace: &str, name: &str) -> Result<Option<Arc<K>>, CacheError> {
        let key = (namespace.to_string(), name.to_string());
        let receiver = self.entries.lock().get(&key).map(|e| e.value.clone());
        let Some(mut receiver) = receiver else {
            let (namespace, name) = key;
            return Err(CacheError::NotRegistered { namespace, name });
        };
        let synced = tokio::time::timeout(SYNC_TIMEOUT, receiver.wait_for(Option::is_some)).await;
        match synced {
            Ok(Ok(value)) => Ok(value.clone().flatten()),
            _ => Err(CacheError::NotSynced { kind: K::kind(&()).to_lowercase() }),
        }
    }

    fn start_watch(&self, namespace: &str, name: &str) -> Entry<K> {
        let (sender, value) = watch::channel(None);
        let holders: Arc<Mutex<HashMap<String, Arc<Notify>>>> = Arc::default();
        let cancel = CancellationToken::new();
        let stop = cancel.clone();
        let api: Api<K> = Api::namespaced(self.client.clone(), namespace);
        let (logged_name, to_wake) = (name.to_string(), holders.clone());
        let mut stream = retrying_object_watch(api, name, move |failure| {
            tracing::debug!(error = %failure.error, kind = %K::kind(&()), name = logged_name.as_str(), "failed to watch an object that a pod refers to");
        });
        tokio::spawn(async move {
            loop {
                let item = tokio::select! {
                    item = stream.next() => item,
                    () = stop.cancelled() => return,
                };
                let Some(object) = item else { return };
                sender.send_replace(Some(object.map(Arc::new)));
                to_wake.lock().values().for_each(|n| n.notify_one());
            }
        });
        Entry { value, holders, _watching: cancel.drop_guard() }
    }
}
