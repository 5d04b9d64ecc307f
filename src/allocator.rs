//! The memory allocator, and the return of freed memory to the system.

use std::time::Duration;

/// Costs less than the C library's, which only RocksDB and TLS use.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Both allocators release pages only while they are busy, and so would keep those of the last load.
#[expect(clippy::disallowed_methods, reason = "a timer on a thread of its own")]
pub fn trim_periodically() {
    let thread = std::thread::Builder::new().name("memory-trim".into());
    // Not vital.
    let _ = thread.spawn(|| {
        loop {
            std::thread::sleep(TRIM_INTERVAL);
            trim();
        }
    });
}

#[expect(unsafe_code, reason = "neither allocator has a safe binding for it")]
fn trim() {
    // SAFETY: the signatures are those of `mimalloc.h` and `malloc.h`. Any thread may call them at any time.
    unsafe extern "C" {
        safe fn mi_thread_init();
        safe fn mi_collect(force: bool);
        #[cfg(target_env = "gnu")]
        safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
    }
    // A thread that has never allocated would collect nothing.
    mi_thread_init();
    mi_collect(true);
    #[cfg(target_env = "gnu")]
    malloc_trim(0);
}
