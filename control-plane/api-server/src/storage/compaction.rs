//! Compacts the store's history that is older than five minutes, as kube-apiserver does. At shorter intervals it also frees memory in the
//! watch caches, by dropping their parsed copies of objects and their older changes.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/etcd3/compact.go`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::storage::cache::Caches;

/// The interval between compactions of the store's history. It is also the span of history that a compaction keeps.
const INTERVAL: Duration = Duration::from_secs(300);
/// How many times per compaction interval the parsed copies of cached objects are dropped, to free memory.
const CLEARINGS: u32 = 10;
/// How long the watch caches keep a change in their history, as a number of 30-second periods (`INTERVAL / CLEARINGS`). This gives 90 s,
/// which is longer than the interval between watch bookmarks, and longer than upstream's 75 s.
const HISTORY_CLEARINGS: usize = 3;

/// Compacts the history periodically until `stop` is cancelled. Several API servers may do so at once, because compacting twice is
/// harmless. `on_removed` gets the key prefixes of deleted CRDs when their caches are freed.
pub(crate) async fn run(caches: Arc<Caches>, stop: CancellationToken, on_removed: fn(&BTreeSet<String>)) {
    let mut last = caches.revision();
    let mut recent = [0; HISTORY_CLEARINGS];
    loop {
        for _ in 0..CLEARINGS {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(INTERVAL / CLEARINGS) => caches.parsed.clear(),
            }
            let old = std::mem::replace(&mut recent[0], caches.revision());
            recent.rotate_left(1);
            caches.all().iter().for_each(|cache| cache.compact(old));
            let removed = caches.remove_unused();
            if !removed.is_empty() {
                on_removed(&removed);
            }
        }
        if last > 0
            && let Err(error) = caches.compact(last).await
        {
            tracing::debug!(%error, revision = last, "failed to compact the store's history");
        }
        last = caches.revision();
    }
}
