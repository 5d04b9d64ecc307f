//! Measures the cost of decoders during fuzzing: the processor time of each input, and the peak memory of each batch of inputs for a fuzz
//! target.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// The maximum processor time for one input.
const MOST_TIME: Duration = Duration::from_millis(250);
/// The maximum growth of the process's memory that an input may cause, in bytes. Inputs have a few kilobytes.
const MOST_MEMORY: usize = 64 * 1024 * 1024;

/// The highest time and memory usage of a fuzz target so far.
#[derive(Debug, Default)]
pub struct Cost {
    slowest: Duration,
    memory: usize,
}

impl Cost {
    /// Runs `work` for one fuzzing input and records its CPU time. Panics if it takes too long, with the description of the input that
    /// `what` returns.
    pub fn time(&mut self, what: &dyn Fn() -> String, work: impl FnOnce()) {
        let started = processor_time();
        work();
        let took = processor_time().saturating_sub(started);
        assert!(took <= MOST_TIME, "{} took {took:?}", what());
        self.slowest = self.slowest.max(took);
    }

    /// Measures the peak memory usage of `work`.
    pub fn memory(&mut self, what: &str, work: impl FnOnce(&mut Self)) {
        // Forgets the peak so far. Without it, as in some sandboxes, only growth beyond all before is seen.
        let _ = std::fs::write("/proc/self/clear_refs", "5");
        let before = peak_bytes();
        work(self);
        let took = peak_bytes().saturating_sub(before);
        assert!(took <= MOST_MEMORY, "{what} took {took} bytes");
        self.memory = self.memory.max(took);
    }
}

impl std::fmt::Display for Cost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (slowest, memory) = (self.slowest, self.memory / 1024);
        write!(f, "slowest {slowest:>10.1?}, at most {memory:6} KiB")
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

/// Returns the peak memory usage of this process since the peak was last reset.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<usize>().ok());
    1024 * kilobytes.unwrap_or(0)
}
