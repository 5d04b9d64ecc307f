//! The memory allocator, and the return of freed memory to the system.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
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
            unsafe { System.dealloc(block, layout) };
            trim_if_growing(layout.size());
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

/// The bytes that are freed between two looks at the resident memory, and the growth of that memory at which it is trimmed.
const GROWTH_STEP: usize = 32 << 20;

/// Returns glibc's freed memory to the system at once if the process grows while it frees. glibc reuses a block only in the arena that it
/// came from, so a thread that replaces all objects of a cache would otherwise double their memory.
fn trim_if_growing(freed: usize) {
    static FREED: AtomicUsize = AtomicUsize::new(0);
    /// The least resident memory that was seen since the last such trim.
    static LEAST_RESIDENT: AtomicUsize = AtomicUsize::new(0);
    if FREED.fetch_add(freed, Ordering::Relaxed) % GROWTH_STEP + freed < GROWTH_STEP {
        return;
    }
    let resident = resident_bytes();
    if resident > LEAST_RESIDENT.fetch_min(resident, Ordering::Relaxed) + GROWTH_STEP {
        trim_glibc();
        LEAST_RESIDENT.store(resident_bytes(), Ordering::Relaxed);
    }
}

/// Returns the process's anonymous resident memory, or 0 if that is not known. It allocates only blocks below [`GLIBC_SIZES`].
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
    kibibytes.and_then(|number| number.parse::<usize>().ok()).unwrap_or(0) << 10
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
            trim_mimalloc();
            trim_glibc();
        }
    });
}

#[expect(unsafe_code, reason = "mimalloc has no safe binding for it")]
fn trim_mimalloc() {
    // SAFETY: the signatures are those of `mimalloc.h`. Any thread may call them at any time.
    unsafe extern "C" {
        safe fn mi_thread_init();
        safe fn mi_collect(force: bool);
    }
    // A thread that has never allocated would collect nothing.
    mi_thread_init();
    mi_collect(true);
}

#[expect(unsafe_code, reason = "glibc has no safe binding for it")]
fn trim_glibc() {
    // SAFETY: the signature is that of `malloc.h`. Any thread may call it at any time.
    unsafe extern "C" {
        #[cfg(target_env = "gnu")]
        safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
    }
    #[cfg(target_env = "gnu")]
    malloc_trim(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_another_thread_replaces_are_not_resident_twice() {
        const BLOCK: usize = 64 << 10;
        let mut blocks = vec![vec![1_u8; BLOCK]; 12 * GROWTH_STEP / BLOCK];
        let before = resident_bytes();
        // The blocks that stay keep glibc from releasing its heaps by itself.
        let replace =
            || blocks.chunks_mut(64).flat_map(|chunk| &mut chunk[1..]).for_each(|block| *block = vec![2; BLOCK]);
        std::thread::scope(|scope| drop(scope.spawn(replace)));
        assert!(resident_bytes() < before + 6 * GROWTH_STEP, "{before} bytes have grown to {}", resident_bytes());
    }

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
