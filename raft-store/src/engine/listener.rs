//! Keeps the database writable after a merge has met a bad block. Without a listener that clears the error, RocksDB rejects all later
//! writes, although a failed merge has changed no file.

#![expect(unsafe_code, reason = "the crate rocksdb has no event listeners, so this uses the C API")]

use std::ffi::{CStr, c_void};
use std::sync::Arc;

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, ErrorKind, Options};

use super::files::typed;
use super::merges::Merges;

/// RocksDB's `BackgroundErrorReason::kCompaction`. A failed flush or a failed write of the manifest has another reason.
const COMPACTION: u32 = 1;

/// Adds a listener to `options` that reports to `merges`.
pub(super) fn add(options: &mut Options, merges: Arc<Merges>) {
    // SAFETY: the listener owns `merges` until RocksDB calls `release`, and the options become the listener's only owner.
    // RocksDB calls each callback without checking for null, so all are given.
    unsafe {
        let listener = ffi::rocksdb_eventlistener_create(
            Arc::into_raw(merges).cast_mut().cast(),
            Some(release),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore),
            Some(ignore),
            Some(ignore_job),
            Some(on_background_error),
            Some(ignore),
            Some(ignore),
        );
        ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
    }
}

unsafe extern "C" fn on_background_error(merges: *mut c_void, reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    if reason != COMPACTION {
        return;
    }
    let mut text = std::ptr::null_mut();
    // SAFETY: `status` is valid during this call. Its text is a C string that the caller must free, or null if there is no error.
    let message = unsafe {
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if text.is_null() {
            return;
        }
        let message = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::rocksdb_free(text.cast());
        message
    };
    // The C API names a status' code only at the start of its text.
    let kind = if message.starts_with("Corruption") { ErrorKind::Corruption } else { ErrorKind::IOError };
    if let Some(damage) = typed(kind, message).damage() {
        // SAFETY: `merges` is the pointer from `add`, which has not been released while the listener exists.
        unsafe {
            (*merges.cast::<Merges>()).fail(damage);
            ffi::rocksdb_reset_status(status);
        }
    }
}

unsafe extern "C" fn release(merges: *mut c_void) {
    // SAFETY: RocksDB calls this once, with the pointer from `add`.
    drop(unsafe { Arc::from_raw(merges.cast::<Merges>()) });
}

extern "C" fn ignore<Info>(_: *mut c_void, _: *const Info) {}

extern "C" fn ignore_job<Info>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const Info) {}
