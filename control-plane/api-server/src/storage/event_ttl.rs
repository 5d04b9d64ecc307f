//! Leases that expire Events after an hour. Many Events share one lease, so that the store has few.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/etcd3/lease_manager.go`.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::storage::store::{Store, StoreError};

/// Where the Events of both API groups are stored.
pub(crate) const EVENTS_PREFIX: &str = "/registry/events/";
/// How long an Event is kept.
const EVENT_TTL_SECONDS: i64 = 3600;
/// How long newly written Events are attached to the same store lease. An Event may therefore outlive its TTL by up to this time.
const SHARED_FOR: Duration = Duration::from_secs(60);

/// The store lease that is attached to new Events, with the time at which it was granted. All Events that are written within a minute of
/// that time share it.
#[derive(Default)]
pub(crate) struct EventLeases(Mutex<Option<(i64, Instant)>>);

impl EventLeases {
    /// Returns the lease to attach to an Event that is written now.
    pub async fn current(&self, store: &dyn Store) -> Result<i64, StoreError> {
        let mut shared = self.0.lock().await;
        if let Some((lease, since)) = *shared
            && since.elapsed() < SHARED_FOR
        {
            return Ok(lease);
        }
        let ttl = EVENT_TTL_SECONDS + i64::try_from(SHARED_FOR.as_secs()).unwrap_or(0);
        let lease = store.lease_grant(ttl).await?;
        *shared = Some((lease, Instant::now()));
        Ok(lease)
    }
}
