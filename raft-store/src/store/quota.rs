//! The quota of the state. As in etcd, a write beyond it is refused and raises the NOSPACE alarm; reads go on.
//!
//! Version 0.5 and older counted compressed bytes, so their states may be far beyond the quota. A state that has to be counted therefore gets
//! an allowance of half as much again as it uses, which applies until the configured quota reaches it. The allowance is provisional until
//! the member has caught up, because a part of the data may be only in the Raft log.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/quota.go`.

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::read_index::ReadIndex;
use crate::codec::Reader;
use crate::engine::Engine;
use crate::mvcc::apply::number;
use crate::mvcc::engine::{EngineError, Family, Read, WriteSet};
use crate::mvcc::usage;
use crate::raft::Applied;
use crate::{Error, limits};

/// The row of `meta` with the allowance. It is absent while that is provisional.
const ALLOWANCE: &[u8] = b"quota-allowance";

pub struct Quota {
    /// The configured quota in bytes, or 0 for no quota.
    configured: u64,
    /// The larger quota that applies instead, or 0 if there is none.
    allowance: AtomicU64,
    is_provisional: AtomicBool,
    /// The size of the state when it was last measured, in bytes.
    measured: AtomicU64,
    added: AtomicU64,
}

impl Quota {
    pub fn new(configured: u64) -> Self {
        Self {
            configured,
            allowance: AtomicU64::new(0),
            is_provisional: AtomicBool::new(false),
            measured: AtomicU64::new(u64::MAX),
            added: AtomicU64::new(0),
        }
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
        let stored = engine.get(Family::Meta, ALLOWANCE)?.map(|raw| Reader::new(raw).u64());
        let stored = stored.transpose().map_err(EngineError::damaged(Family::Meta))?;
        self.allow(stored.unwrap_or(0));
        let is_counted = usage::is_current(engine)?;
        self.is_provisional.store(!is_counted || stored.is_none(), Ordering::SeqCst);
        if !is_counted {
            self.allow(with_room(count(engine)?));
        } else if stored.is_some_and(|bytes| bytes != self.allowance.load(Ordering::Relaxed)) {
            self.save(engine)?;
        }
        Ok(())
    }

    /// If the allowance is provisional, waits until this member has caught up, and then makes it final.
    pub async fn settle_when_caught_up(&self, reads: &ReadIndex, view: &ArcSwap<Applied>) -> Result<(), Error> {
        if !self.is_provisional.load(Ordering::SeqCst) {
            return Ok(());
        }
        reads.wait().await?;
        if let Err(error) = self.settle(view.load().snapshot.engine()) {
            tracing::warn!(%error, "failed to record the room above the quota; the next start decides on it again");
        }
        self.is_provisional.store(false, Ordering::SeqCst);
        Ok(())
    }

    fn settle(&self, engine: &Engine) -> Result<(), EngineError> {
        let used = usage::load(engine)?.unwrap_or(0);
        // Less may have been written under this quota, by a new store that crashed before its first flush.
        if used > self.configured || self.allowance().is_some() {
            self.allow(with_room(used));
        }
        self.save(engine)
    }

    /// Raises the quota in effect to `bytes`. It is never lowered, because a snapshot may come from a member whose flag has been raised.
    fn allow(&self, bytes: u64) {
        if self.configured > 0 && bytes > self.bytes() {
            self.allowance.fetch_max(bytes, Ordering::Relaxed);
            tracing::warn!(
                "this store's keys and values need more room than its quota gives: it may use {bytes} bytes. Raise --quota-backend-bytes to at least that"
            );
        }
    }

    fn save(&self, engine: &Engine) -> Result<(), EngineError> {
        let mut writes = WriteSet::default();
        writes.put(Family::Meta, ALLOWANCE, number(self.allowance.load(Ordering::Relaxed).cast_signed()));
        engine.commit(&writes)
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

fn with_room(used: u64) -> u64 {
    used + used / 2
}

/// Counts a state, which makes its allowance provisional. Returns its bytes, or 0 if it is damaged.
fn count(engine: &Engine) -> Result<u64, EngineError> {
    let mut writes = WriteSet::default();
    writes.delete(Family::Meta, ALLOWANCE);
    let used = match usage::count(engine, &mut writes) {
        Err(error) if error.damage().is_some() => {
            tracing::warn!(%error, "the damaged state cannot be counted: its quota counts compressed bytes");
            usage::clear(&mut writes);
            0
        }
        counted => counted?,
    };
    engine.commit(&writes)?;
    Ok(used)
}
