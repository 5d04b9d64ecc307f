//! Fails a test in which a call blocks a worker thread of the runtime for seconds. There is one for each processor, so a few such calls
//! would stop the API, the store and the node.

use std::convert::Infallible;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use tokio::runtime::RuntimeMetrics;

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of samples in which a worker must be blocked. Samples are counted instead of time, because tests pause the process.
const SAMPLES_LIMIT: u32 = 10;

/// Watches the workers from a thread that panics if one is blocked. The thread ends when the result is dropped.
pub fn watch(metrics: RuntimeMetrics) -> mpsc::Sender<Infallible> {
    let (guard, dropped) = mpsc::channel();
    std::thread::spawn(move || {
        let mut workers = vec![Worker::default(); metrics.num_workers()];
        while dropped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for (index, worker) in workers.iter_mut().enumerate() {
                let samples = worker.sample(Progress::of(&metrics, index), other_threads_sleep);
                assert!(samples < SAMPLES_LIMIT, "a call has blocked a worker thread of the runtime for {samples} s");
            }
        }
    });
    guard
}

/// The counters of a worker, which stand still while it is parked or polls one task.
#[derive(Clone, Copy, Default, PartialEq)]
struct Progress {
    parks_and_unparks: u64,
    busy: Duration,
}

impl Progress {
    fn of(metrics: &RuntimeMetrics, worker: usize) -> Self {
        Self {
            parks_and_unparks: metrics.worker_park_unpark_count(worker),
            busy: metrics.worker_total_busy_duration(worker),
        }
    }

    fn is_parked(self) -> bool {
        self.parks_and_unparks % 2 == 1
    }
}

#[derive(Clone, Default)]
struct Worker {
    progress: Progress,
    blocked_samples: u32,
}

impl Worker {
    /// Returns in how many samples the worker was blocked since its last progress.
    fn sample(&mut self, progress: Progress, all_sleep: fn() -> bool) -> u32 {
        if progress != self.progress || progress.is_parked() {
            *self = Self { progress, blocked_samples: 0 };
        } else if all_sleep() {
            self.blocked_samples += 1;
        }
        self.blocked_samples
    }
}

/// Returns whether the caller is the only runnable thread. Otherwise a worker, or the holder of a lock that it needs, may merely be
/// waiting for a processor.
fn other_threads_sleep() -> bool {
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.filter(|stat| stat.contains(") R ")).count() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_counts_as_blocked_only_within_a_task_and_while_no_thread_is_runnable() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let progress = || Progress::of(&runtime.metrics(), 0);
        let mut worker = Worker::default();
        while !progress().is_parked() {
            std::thread::yield_now();
        }
        let parked = progress();
        assert_eq!([(); 3].map(|()| worker.sample(parked, || true)), [0, 0, 0]);

        let (sender, receiver) = mpsc::sync_channel(0);
        runtime.spawn(async move { receiver.iter().count() });
        sender.send(()).unwrap();
        assert_eq!([(); 3].map(|()| worker.sample(progress(), || true)), [0, 1, 2]);
        assert_eq!(worker.sample(progress(), || false), 2);
        assert_eq!(worker.sample(parked, || true), 0);
    }
}
