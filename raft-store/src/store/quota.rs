//! The quota of the state. As in etcd, a write beyond it is refused and raises the NOSPACE alarm; reads go on.
//!
//! Version 0.5 and older counted compressed bytes, so their states may be far beyond the quota. A state that has to be counted therefore gets
//! an allowance of half as much again as it uses, which applies until the configured quota reaches it.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/quota.go`.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};

use crate::codec::Reader;
use crate::engine::Engine;
use crate::limits;
use crate::mvcc::apply::number;
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::mvcc::usage;

const ALLOWANCE: &[u8] = b"quota-allowance";

pub struct Quota {
    /// The configured quota in bytes, or 0 for no quota.
    configured: u64,
    /// The larger quota that applies instead, or 0 if there is none.
    allowance: AtomicU64,
    /// The size of the state when it was last measured, in bytes.
    measured: AtomicU64,
    added: AtomicU64,
}

impl Quota {
    pub fn new(configured: u64) -> Self {
        Self { configured, allowance: AtomicU64::new(0), measured: AtomicU64::new(u64::MAX), added: AtomicU64::new(0) }
    }

    /// Returns the quota in effect, or 0 for no quota.
    pub fn bytes(&self) -> u64 {
        self.allowance().unwrap_or(self.configured)
    }

    pub fn allowance(&self) -> Option<u64> {
        Some(self.allowance.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Prepares a state for use: counts it unless its counters are current, and decides on the allowance. This call blocks.
    pub fn adopt(&self, engine: &Engine) -> Result<(), EngineError> {
        let stored = engine.get(Family::Meta, ALLOWANCE)?.map_or(Ok(0), |raw| Reader::new(raw).u64());
        let stored = stored.map_err(EngineError::damaged(Family::Meta))?;
        // A snapshot may come from a member whose quota has been raised already.
        let mut allowance = stored.max(self.allowance.load(Ordering::Relaxed));
        let mut writes = WriteSet::default();
        if !usage::is_current(engine)? {
            match usage::count(engine, &mut writes) {
                Ok(bytes) => allowance = allowance.max(bytes + bytes / 2),
                Err(error) if error.damage().is_some() => {
                    tracing::warn!(%error, "the damaged state cannot be counted: its quota counts compressed bytes");
                    usage::clear(&mut writes);
                }
                Err(error) => return Err(error),
            }
        }
        if self.configured == 0 || allowance <= self.configured {
            allowance = 0;
        } else {
            tracing::warn!(
                "this store's keys and values need more room than its quota gives: it may use {allowance} bytes. Raise --quota-backend-bytes to at least that"
            );
        }
        if allowance != stored {
            writes.put(Family::Meta, ALLOWANCE, number(allowance.cast_signed()));
        }
        self.allowance.store(allowance, Ordering::Relaxed);
        if writes.is_empty() { Ok(()) } else { engine.commit(&writes) }
    }

    /// Returns whether a write of `cost` bytes fits into the storage quota. `used_bytes` measures the current size of the store's data, and
    /// is called only when necessary.
    pub fn admits(&self, cost: u64, used_bytes: impl FnOnce() -> u64) -> bool {
        let quota = self.bytes();
        if quota == 0 {
            return true;
        }
        let added = self.added.fetch_add(cost, Ordering::Relaxed) + cost;
        let measured = self.measured.load(Ordering::Relaxed);
        let step = (quota / 16).min(limits::QUOTA_MEASURE_BYTES);
        if added < step && measured.saturating_add(added) < quota {
            return true;
        }
        // Measuring reads the database: once per step, and always near the quota.
        let measured = used_bytes();
        self.measured.store(measured, Ordering::Relaxed);
        self.added.store(cost, Ordering::Relaxed);
        measured + cost < quota
    }
}
