//! Traces the disk writes of one process. Loaded by `LD_PRELOAD`, this library records each change below one folder, in order, and the
//! start and end of each sync. The trace is used to construct the states in which a power loss may leave the disk.
//!
//! `DISK_TRACE_FOLDER` names the folder, an absolute path that exists, and `DISK_TRACE_FILE` names the trace file, which is appended to.
//! Without them nothing is recorded. Once a file with the trace file's name plus `.end` exists, the process ends as if killed, but never
//! between a change and its record. The module `record` defines the format.
//!
//! The trace misses shared mappings, C streams (`fopen`), copies made by the kernel, and duplicated or inherited descriptors. A reader must
//! therefore compare the replayed trace with the folder.
//! Must not know which program it is loaded into.
#![allow(unsafe_code)]

mod calls;
mod record;

use std::ffi::{CStr, CString};
use std::os::raw::{c_char, c_int};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use record::Record;

/// The number of file descriptors that are tracked. Higher descriptors are ignored.
const DESCRIPTORS: usize = 1 << 16;

/// The inode behind each file descriptor that is open in the traced folder, or 0 for any other descriptor.
static INODES: [AtomicU64; DESCRIPTORS] = [const { AtomicU64::new(0) }; DESCRIPTORS];

/// The state of the tracer: which folder is traced, and which file receives the records.
struct Trace {
    /// The path of the traced folder, without a trailing slash.
    folder: Vec<u8>,
    file: c_int,
    /// The path of a marker file. Once that file exists, the traced process ends at its next traced call.
    end: CString,
    /// The number of syncs that have started.
    syncs: u64,
}

/// Locks and returns the tracer, or `None` if tracing is off. The caller makes its system call under the lock, so that the records have the
/// order of the calls.
fn trace() -> Option<MutexGuard<'static, Trace>> {
    static TRACE: OnceLock<Option<Mutex<Trace>>> = OnceLock::new();
    let trace = TRACE.get_or_init(Trace::begin).as_ref()?;
    let trace = trace.lock().unwrap_or_else(PoisonError::into_inner);
    if calls::inode(libc::AT_FDCWD, &trace.end).is_some() {
        calls::end();
    }
    Some(trace)
}

impl Trace {
    fn begin() -> Option<Mutex<Self>> {
        let variable = |name: &CStr| {
            // SAFETY: the name ends with a zero; the value is copied before anything else runs.
            let value = unsafe { libc::getenv(name.as_ptr()) };
            // SAFETY: not null, and ends with a zero.
            (!value.is_null()).then(|| unsafe { CStr::from_ptr(value) }.to_owned())
        };
        let folder = variable(c"DISK_TRACE_FOLDER")?;
        let file = variable(c"DISK_TRACE_FILE")?;
        let end = CString::new([file.to_bytes(), b".end"].concat()).ok()?;
        let flags = libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_CLOEXEC;
        let file = calls::raw_open(libc::AT_FDCWD, &file, flags, 0o600);
        let root = calls::inode(libc::AT_FDCWD, &folder)?;
        if file < 0 {
            return None;
        }
        let trace = Self { folder: folder.into_bytes(), file, end, syncs: 0 };
        trace.write(&Record::Root { folder: root });
        Some(Mutex::new(trace))
    }

    /// Appends a record to the trace file. Aborts the process if that fails, because the trace would be wrong.
    fn write(&self, record: &Record<'_>) {
        let bytes = record.encode();
        if !calls::raw_write(self.file, &bytes) {
            std::process::abort();
        }
    }

    /// Returns the inode of the parent folder and the file name, if the path is below the traced folder.
    fn place<'a>(&self, path: &'a CStr) -> Option<(u64, &'a [u8])> {
        let bytes = path.to_bytes();
        let below = bytes.strip_prefix(self.folder.as_slice())?;
        let below = below.strip_prefix(b"/")?;
        let name = below.rsplit(|byte| *byte == b'/').next()?;
        let parent = &bytes[..bytes.len() - name.len() - 1];
        let parent = CString::new(parent).ok()?;
        Some((calls::inode(libc::AT_FDCWD, &parent)?, name))
    }
}

/// Returns the descriptor's inode, if the descriptor is open in the traced folder.
fn traced(fd: c_int) -> Option<u64> {
    let slot = INODES.get(usize::try_from(fd).ok()?)?;
    match slot.load(Ordering::Acquire) {
        0 => None,
        inode => Some(inode),
    }
}

fn set_traced(fd: c_int, inode: u64) {
    if let Some(slot) = usize::try_from(fd).ok().and_then(|fd| INODES.get(fd)) {
        slot.store(inode, Ordering::Release);
    }
}

/// Borrows a path argument of an intercepted call as a `CStr`.
///
/// # Safety
///
/// `path` must be NUL-terminated, as for the system call, and must outlive the returned reference.
unsafe fn path<'a>(path: *const c_char) -> &'a CStr {
    // SAFETY: the caller's promise.
    unsafe { CStr::from_ptr(path) }
}
