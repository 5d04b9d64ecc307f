//! The quota of the state. As in etcd, a write beyond it is refused and raises the NOSPACE alarm; reads go on.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/quota.go`.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits;

pub struct Quota {
    /// The quota in bytes, or 0 for no quota.
    quota_bytes: u64,
    /// The size of the state when it was last measured, in bytes.
    measured: AtomicU64,
    added: AtomicU64,
}

impl Quota {
    pub fn new(quota_bytes: u64) -> Self {
        Self { quota_bytes, measured: AtomicU64::new(u64::MAX), added: AtomicU64::new(0) }
    }

    /// Returns whether a write of `cost` bytes fits into the storage quota. `live_bytes` measures the current size of the store's data, and
    /// is called only when necessary.
    pub fn admits(&self, cost: u64, live_bytes: impl FnOnce() -> u64) -> bool {
        if self.quota_bytes == 0 {
            return true;
        }
        let added = self.added.fetch_add(cost, Ordering::Relaxed) + cost;
        let measured = self.measured.load(Ordering::Relaxed);
        let step = (self.quota_bytes / 16).min(limits::QUOTA_MEASURE_BYTES);
        if added < step && measured.saturating_add(added) < self.quota_bytes {
            return true;
        }
        // Measuring takes longer than a put: once per step, and always near the quota.
        let measured = live_bytes();
        self.measured.store(measured, Ordering::Relaxed);
        self.added.store(cost, Ordering::Relaxed);
        measured + cost < self.quota_bytes
    }

    /// Whether more than four fifths of the quota are used.
    pub fn is_scarce(&self, live_bytes: u64) -> bool {
        self.quota_bytes > 0 && live_bytes > self.quota_bytes / 5 * 4
    }
}
