//! Forgets the store's history that is older than five minutes, as kube-apiserver does.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/etcd3/compact.go`.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::storage::cache::Caches;

/// How often history is compacted, and how much of it is kept.
const INTERVAL: Duration = Duration::from_secs(300);

/// Runs until `stop`. Several API servers may do so at once: compacting twice is harmless.
pub(crate) async fn run(caches: Arc<Caches>, stop: CancellationToken) {
    let mut last = caches.revision();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        if last > 0
            && let Err(error) = caches.compact(last).await
        {
            tracing::debug!(%error, revision = last, "failed to compact the store's history");
        }
        last = caches.revision();
    }
}
