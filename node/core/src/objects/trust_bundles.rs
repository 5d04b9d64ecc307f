//! The cluster's ClusterTrustBundles. They are watched only while a pod of this node mounts one.
//!
//! Upstream: `pkg/kubelet/clustertrustbundle`.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use kube::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{CacheError, SYNC_TIMEOUT, WatchedList};

pub(super) struct TrustBundles {
    api: Api<ClusterTrustBundle>,
    list: Mutex<Option<WatchedList<ClusterTrustBundle>>>,
    /// The notifier of each pod that mounts a trust bundle, by pod UID. It is signalled when a bundle changes.
    holders: Arc<Mutex<HashMap<String, Arc<Notify>>>>,
}

impl TrustBundles {
    pub(super) fn new(client: kube::Client) -> Self {
        Self { api: Api::all(client), list: Mutex::default(), holders: Arc::default() }
    }

    pub(super) fn hold(&self, pod_uid: &str, changed: &Arc<Notify>) {
        let mut list = self.list.lock();
        self.holders.lock().insert(pod_uid.to_owned(), changed.clone());
        list.get_or_insert_with(|| {
            // The list comes in one page, so that the node can store it for the time when it is offline.
            let config = watcher::Config { page_size: None, ..watcher::Config::default() };
            let holders = self.holders.clone();
            let notify = move || holders.lock().values().for_each(|pod| pod.notify_one());
            WatchedList::start(self.api.clone(), config, notify)
        });
    }

    pub(super) fn release(&self, pod_uid: &str) {
        let (mut list, mut holders) = (self.list.lock(), self.holders.lock());
        holders.remove(pod_uid);
        if holders.is_empty() {
            *list = None;
        }
    }

    /// Returns all ClusterTrustBundles. At least one pod must be registered as using them, or they are not watched.
    pub(super) async fn all(&self) -> Result<Vec<Arc<ClusterTrustBundle>>, CacheError> {
        let receiver = self.list.lock().as_ref().map(WatchedList::subscribe);
        let synced = async {
            let mut receiver = receiver?;
            let bundles = receiver.wait_for(Option::is_some).await.ok()?;
            Some(bundles.as_ref()?.values().cloned().collect())
        };
        let bundles = timeout(SYNC_TIMEOUT, synced).await.ok().flatten();
        bundles.ok_or_else(|| CacheError::NotSynced { kind: "clustertrustbundle".into() })
    }
}
