//! Detects CPU-heavy requests that no estimate predicts, such as the write of a small object with a costly CEL rule.
//!
//! Flow control seats do not limit such work, because a request that occupies a thread keeps the next request from even asking for a seat.
//! So the CPU time of requests is measured. After a costly request, all requests of the same class are treated as heavy. That ends once the
//! class has had one cheap request for each millisecond that the costly one took.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use nix::time::ClockId;

/// The processor time that a request must use without yielding to count as costly.
const COSTLY: Duration = Duration::from_millis(4);
/// The minimum interval at which a thread reads its processor time, which takes a system call.
const READING_INTERVAL: Duration = Duration::from_millis(1);
/// The number of slots in the table that remembers which classes of requests have recently used much CPU time.
const SLOTS: u64 = 1 << 10;

thread_local! {
    /// The time at which this thread last read its processor time, and the value that it read.
    static READING: Cell<(Instant, Duration)> = Cell::new((Instant::now(), processor_time()));
}

/// A hash table of the request classes that recently used much processor time. Each slot holds one class, and is chosen by the low bits of
/// the class's hash. A slot stores the rest of that hash in its high bits, and a counter in its low bits. The counter says how many more
/// cheap requests of the class must complete before the class stops counting as costly.
pub(crate) struct Costs(Box<[AtomicU64]>);

impl Default for Costs {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Costs {
    pub fn is_costly(&self, sort: u64) -> bool {
        self.due(sort) > 0
    }

    /// Runs `work`, and records the processor time that it took for the request class `sort`. Concurrent updates of the record may be lost,
    /// which the next request of the class corrects.
    pub async fn measure<F: Future + Unpin>(&self, sort: u64, mut work: F) -> F::Output {
        let output = poll_fn(|cx| {
            let (step, cost) = cost_of(|| work.poll_unpin(cx));
            if cost >= COSTLY {
                self.set_due(sort, self.due(sort).max(cost.as_millis() as u64));
            }
            step
        })
        .await;
        if let Some(due) = self.due(sort).checked_sub(1) {
            self.set_due(sort, due);
        }
        output
    }

    fn due(&self, sort: u64) -> u64 {
        let slot = self.0[(sort % SLOTS) as usize].load(Ordering::Relaxed);
        if slot / SLOTS == sort / SLOTS { slot % SLOTS } else { 0 }
    }

    fn set_due(&self, sort: u64, due: u64) {
        let slot = sort / SLOTS * SLOTS + due.min(SLOTS - 1);
        self.0[(sort % SLOTS) as usize].store(slot, Ordering::Relaxed);
    }
}

/// Runs `step`, and returns its result and its processor time, which is zero for a short step. Wall-clock time alone would overstate the
/// cost on a busy machine.
fn cost_of<T>(step: impl FnOnce() -> T) -> (T, Duration) {
    let (began, (read_at, mut before)) = (Instant::now(), READING.get());
    if began - read_at > READING_INTERVAL {
        before = processor_time();
        READING.set((began, before));
    }
    let output = step();
    if began.elapsed() < COSTLY { (output, Duration::ZERO) } else { (output, processor_time().saturating_sub(before)) }
}

fn processor_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use futures::future::{lazy, ready};

    use super::*;

    #[tokio::test]
    async fn request_class_counts_as_cpu_heavy_after_a_costly_request_until_enough_cheap_ones_follow() {
        let costs = Costs::default();
        let work = lazy(|_| {
            let end = processor_time() + COSTLY * 5;
            while processor_time() < end {}
        });
        costs.measure(7, work).await;
        assert!(costs.is_costly(7) && !costs.is_costly(8) && !costs.is_costly(7 + SLOTS));
        while costs.is_costly(7) {
            costs.measure(7, ready(())).await;
        }
    }
}
