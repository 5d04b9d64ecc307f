//! Faults that tests inject into this process. While none is injected, each hook costs only an atomic load.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static LOG_SYNCS_LEFT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Makes every log sync fail after `count` more have succeeded.
pub fn fail_log_sync_after(count: u64) {
    LOG_SYNCS_LEFT.store(count, Ordering::SeqCst);
}

static CLEANING_FAILS: AtomicBool = AtomicBool::new(false);

/// Makes the cleanup after a compaction fail from now on.
pub fn fail_cleaning() {
    CLEANING_FAILS.store(true, Ordering::SeqCst);
}

/// A fault hook that is called before the cleanup after a compaction writes its deletions.
pub(crate) fn before_cleaning() -> io::Result<()> {
    if CLEANING_FAILS.load(Ordering::Relaxed) { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
}

/// A fault hook that is called before a sync of the log.
pub(crate) fn before_log_sync() -> io::Result<()> {
    if LOG_SYNCS_LEFT.load(Ordering::Relaxed) == u64::MAX {
        return Ok(());
    }
    let left = LOG_SYNCS_LEFT.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
    left.map(drop).map_err(|_| io::Error::from_raw_os_error(libc::EIO))
}

pub use crate::threads::{fail_writes, fill_disk, hang_disk, simulate, slow_disk};

thread_local! {
    static EXIT: Cell<Option<String>> = const { Cell::new(None) };
    static POWER_IS_LOST: Cell<bool> = const { Cell::new(false) };
    pub(crate) static HAS_COMPRESSED: Cell<bool> = const { Cell::new(false) };
    pub(crate) static HAS_STORED_REFERENCE: Cell<bool> = const { Cell::new(false) };
}

/// A hook that is called before the process exits. Simulated members share a process, so there it ends only the calling task, and leaves the
/// rest to the caller of [`take_exit`].
pub(crate) fn before_exit(what: &str, error: &str) {
    if crate::threads::simulated() {
        EXIT.set(EXIT.take().or_else(|| Some(format!("{what} failed: {error}"))));
        std::panic::resume_unwind(Box::new(()));
    }
}

/// Returns why a simulated member on this thread has tried to exit since the last call, if one has.
pub fn take_exit() -> Option<String> {
    EXIT.take()
}

/// Returns whether the simulated members on this thread have used both features of the compact data format: a compressed log record, and a
/// value stored as a reference.
pub fn has_used_compact_format() -> bool {
    HAS_COMPRESSED.get() && HAS_STORED_REFERENCE.get()
}

/// Starts or ends a simulated power loss on the current thread, which runs a simulation. A member that stops on this thread during the
/// power loss keeps the data that was synced, and an arbitrary part of the data that was not.
pub fn lose_power(lost: bool) {
    POWER_IS_LOST.set(lost);
}

pub(crate) fn power_is_lost() -> bool {
    POWER_IS_LOST.get()
}
