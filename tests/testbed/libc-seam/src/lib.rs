//! Virtual time and randomness for the simulator's thread. When that thread would wait, virtual time jumps ahead instead, and its random
//! numbers come from the simulation's seed instead of the kernel.
//!
//! Three functions of libc are replaced in a program that uses this crate. So the product, tokio, openraft and the standard library run unchanged, and their
//! behaviour depends only on the seed. Other threads (RocksDB's) get the real functions. `pread` is replaced for all threads, so that reads
//! of a file can fail as they would on a bad disk block.
#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::task::{Poll, Waker};

use libc::{c_int, c_uint, c_void, clockid_t, epoll_event, off_t, size_t, ssize_t, timespec};
use parking_lot::RwLock;

/// Device and inode of each file that cannot be read.
static UNREADABLE: RwLock<Vec<(u64, u64)>> = RwLock::new(Vec::new());

thread_local! {
    /// The clock of the simulated host that is running on this thread, in nanoseconds. It is `None` on threads that are not simulated.
    static CLOCK: Cell<Option<u64>> = const { Cell::new(None) };
    /// The time of day at which [`CLOCK`] showed zero, in nanoseconds since 1970. It is `None` on threads whose time of day is real.
    static EPOCH: Cell<Option<u64>> = const { Cell::new(None) };
    /// The time up to which the clock of the simulated host that runs on this thread may advance.
    static LIMIT: Cell<u64> = const { Cell::new(0) };
    /// The simulated time until which the currently running host has nothing to do. It is `None` until that host becomes idle.
    static IDLE_UNTIL: Cell<Option<u64>> = const { Cell::new(None) };
    /// The waker that returns control to the simulator when the simulated host on this thread becomes idle.
    static ROOT: RefCell<Option<Waker>> = const { RefCell::new(None) };
    /// The state of the random number generator, or `None` on threads whose randomness is real.
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets this thread's clock to `nanos`. It stays there until the thread waits for something.
pub fn set_clock(nanos: u64) {
    CLOCK.set(Some(nanos));
}

/// From now on this thread's time of day is its clock plus `nanos` since 1970.
pub fn set_epoch(nanos: u64) {
    EPOCH.set(Some(nanos));
}

/// Returns this thread's simulated time.
pub fn clock() -> u64 {
    CLOCK.get().expect("the thread is simulated")
}

/// Runs a host on this thread, with its clock advancing from `now` to at most `limit`. Returns the time at which the host next has
/// something to do by itself.
pub fn run(runtime: &tokio::runtime::Runtime, now: u64, limit: u64) -> u64 {
    set_clock(now);
    LIMIT.set(limit);
    IDLE_UNTIL.set(None);
    runtime.block_on(poll_fn(|context| match IDLE_UNTIL.get() {
        Some(until) => Poll::Ready(until),
        None => {
            ROOT.set(Some(context.waker().clone()));
            Poll::Pending
        }
    }))
}

/// From now on this thread's randomness follows from `seed`.
pub fn set_seed(seed: u64) {
    RANDOM.set(Some(seed));
}

/// From now on RocksDB's reads of this file fail with EIO, also after a rename.
pub fn make_unreadable(file: &Path) {
    let found = file.metadata().expect("it is there");
    UNREADABLE.write().push((found.dev(), found.ino()));
}

fn is_unreadable(file: c_int) -> bool {
    let unreadable = UNREADABLE.read();
    !unreadable.is_empty()
        && std::fs::metadata(format!("/proc/self/fd/{file}"))
            .is_ok_and(|found| unreadable.contains(&(found.dev(), found.ino())))
}

// SAFETY: the signature and the contract are those of pread(2): `buffer` has room for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn pread(file: c_int, buffer: *mut c_void, len: size_t, offset: off_t) -> ssize_t {
    if is_unreadable(file) {
        // SAFETY: it is this thread's `errno`.
        unsafe { libc::__errno_location().write(libc::EIO) };
        return -1;
    }
    // SAFETY: as called.
    unsafe { libc::syscall(libc::SYS_pread64, file, buffer, len, offset) as ssize_t }
}

/// Returns the next number of the seeded SplitMix64 generator, or `None` on threads whose randomness is real.
fn next_random() -> Option<u64> {
    let state = RANDOM.get()?.wrapping_add(0x9e37_79b9_7f4a_7c15);
    RANDOM.set(Some(state));
    let mut mixed = state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    Some(mixed ^ (mixed >> 31))
}

// SAFETY: the signature and the contract are those of getrandom(2): `buffer` has room for `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
    if RANDOM.get().is_none() {
        // SAFETY: as called.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as ssize_t;
    }
    // SAFETY: the caller lends `len` bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), len) };
    for chunk in bytes.chunks_mut(8) {
        let random = next_random().expect("looked at above").to_le_bytes();
        chunk.copy_from_slice(&random[..chunk.len()]);
    }
    len as ssize_t
}

// SAFETY: the signature and the contract are those of clock_gettime(2): `time` may be written.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let origin = match clock {
        libc::CLOCK_MONOTONIC => Some(0),
        libc::CLOCK_REALTIME => EPOCH.get(),
        _ => None,
    };
    match CLOCK.get().zip(origin).map(|(nanos, origin)| origin + nanos) {
        Some(nanos) => {
            let shown = timespec {
                tv_sec: (nanos / 1_000_000_000) as libc::time_t,
                tv_nsec: (nanos % 1_000_000_000) as libc::c_long,
            };
            // SAFETY: as called.
            unsafe { time.write(shown) };
            0
        }
        // SAFETY: as called.
        None => unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int },
    }
}

// SAFETY: the signature and the contract are those of epoll_wait(2): `events` has room for `max` events.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut epoll_event, max: c_int, timeout_millis: c_int) -> c_int {
    let wait = |timeout: c_int| {
        let no_mask = std::ptr::null::<c_void>();
        // SAFETY: as called.
        unsafe { libc::syscall(libc::SYS_epoll_pwait, epoll, events, max, timeout, no_mask, 8) as c_int }
    };
    let Some(nanos) = CLOCK.get() else {
        return wait(timeout_millis);
    };
    let ready = wait(0);
    if ready != 0 || timeout_millis == 0 {
        return ready;
    }
    let next = match u64::try_from(timeout_millis) {
        Ok(millis) => nanos + millis * 1_000_000,
        Err(_) => u64::MAX,
    };
    if next <= LIMIT.get() {
        CLOCK.set(Some(next));
    } else {
        CLOCK.set(Some(nanos.max(LIMIT.get())));
        IDLE_UNTIL.set(Some(next));
        if let Some(root) = ROOT.take() {
            root.wake();
        }
    }
    0
}
