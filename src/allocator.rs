//! The memory allocator, and the return of freed memory to the system.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;
use std::time::Duration;

use mimalloc::MiMalloc;

/// The allocation sizes, in bytes, that are served by glibc's allocator instead of mimalloc. mimalloc is faster, but it keeps freed blocks
/// of these sizes, for each thread and size class, until a page of up to 4 MiB is empty. glibc merges freed blocks, and can release their
/// memory.
const GLIBC_SIZES: RangeInclusive<usize> = (20 << 10)..=(512 << 10);

#[global_allocator]
static ALLOCATOR: BySize = BySize;

struct BySize;

fn is_for_glibc(size: usize) -> bool {
    cfg!(target_env = "gnu") && GLIBC_SIZES.contains(&size)
}

// SAFETY: callers name a block's size in every call, so it returns to the allocator that it came from.
#[expect(unsafe_code, reason = "the trait is unsafe")]
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_for_glibc(layout.size()) { unsafe { System.alloc(layout) } } else { unsafe { MiMalloc.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_for_glibc(layout.size()) {
            unsafe { System.alloc_zeroed(layout) }
        } else {
            unsafe { MiMalloc.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_for_glibc(layout.size()) {
            unsafe { System.dealloc(block, layout) }
        } else {
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_for_glibc(layout.size()), is_for_glibc(size)) {
            (true, true) => unsafe { System.realloc(block, layout, size) },
            (false, false) => unsafe { MiMalloc.realloc(block, layout, size) },
            // SAFETY: the caller guarantees that the new size is valid for the alignment.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Starts a thread that periodically returns freed memory to the system. mimalloc and glibc release pages only while they are being called,
/// so an idle process would otherwise keep the memory of its last load.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reallocating_a_block_across_the_size_boundary_of_the_two_allocators_keeps_its_content() {
        let (first, last) = GLIBC_SIZES.into_inner();
        let sizes = [first - 1, first, last, last + 1];
        for from in sizes {
            for to in sizes {
                let mut block = vec![7_u8; from];
                block.reserve_exact(to.saturating_sub(from));
                block.resize(to, 7);
                block.shrink_to_fit();
                assert!(block == vec![7; to], "from {from} to {to}");
            }
        }
    }
}
