//! An allocator that counts the current thread's live bytes, their peak, and the total that it has allocated.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[derive(Clone, Copy, Default)]
struct Counts {
    held: isize,
    peak: isize,
    taken: usize,
}

thread_local! {
    static COUNTS: Cell<Counts> = const { Cell::new(Counts { held: 0, peak: 0, taken: 0 }) };
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn count(taken: usize, given: usize) {
    // A thread that ends has no counts any more.
    let _ = COUNTS.try_with(|counts| {
        let mut now = counts.get();
        now.held += taken as isize - given as isize;
        now.peak = now.peak.max(now.held);
        now.taken += taken;
        counts.set(now);
    });
}

// SAFETY: every call goes to the system's allocator with the arguments it came with; counting allocates nothing.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller's promises are those that the system's allocator asks for.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: as above; `memory` came from `alloc` or `realloc` here, which is the system's.
        unsafe { System.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(memory, layout, size) }
    }
}

/// The memory that a piece of work allocated.
#[derive(Clone, Copy, Debug)]
pub struct Memory {
    /// The maximum number of bytes that were allocated at one time, not counting those that were allocated before the measurement.
    pub peak: usize,
    /// The total number of bytes that the measured code allocated, including those that it freed again. It serves as a measure of the work
    /// done.
    pub taken: usize,
}

pub fn measure(work: impl FnOnce()) -> Memory {
    let before = COUNTS.get();
    COUNTS.set(Counts { peak: before.held, ..before });
    work();
    let after = COUNTS.get();
    Memory { peak: (after.peak - before.held) as usize, taken: after.taken - before.taken }
}
