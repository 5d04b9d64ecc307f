//! The separate threads on which the scheduler and the controllers run, including their calls to the API. If their hundreds of tasks shared
//! the API server's threads, they would delay every request from the network.

use std::thread::available_parallelism;
use std::time::Duration;

use health::Health;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

/// The maximum number of threads for the scheduler and the controllers. They get one thread for every two processors, up to this limit.
const THREADS_LIMIT: usize = 8;
/// The `nice` value of the leader's threads, which gives them half the weight of other threads. A higher value would starve them on a busy
/// machine while they hold the API server's locks.
const NICENESS: i32 = 3;
const PROBE_PERIOD: Duration = Duration::from_secs(5);
/// How long a newly spawned task may wait to run before the threads of the scheduler and the controllers count as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const STALL_FIX: &str =
    "check this machine's CPU and memory; if they suffice, restart this master and report the bug with the log";

/// The thread pool of the scheduler and the controllers. It must outlive the API server: an API call that runs on this pool may open a
/// connection to a webhook, and other requests then share that connection.
pub(crate) struct LeaderThreads {
    pub handle: Handle,
    /// The Tokio runtime on which the scheduler and the controllers run. It is `None` only while this value is being dropped.
    runtime: Option<Runtime>,
}

impl LeaderThreads {
    pub fn start() -> std::io::Result<Self> {
        let processors = available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads((processors / 2).clamp(1, THREADS_LIMIT))
            .thread_name("controllers")
            .enable_all()
            // On Linux this concerns the calling thread alone. Without it the work is as urgent as any other.
            .on_thread_start(|| {
                let _ = rustix::process::nice(NICENESS);
            })
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Returns a future that monitors the threads of the scheduler and the controllers. It fails a health check while those threads are
    /// stalled and start no new task. The future itself must be run on other threads.
    pub fn watch(&self, health: &Health, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        let (check, threads) = (health.check("controller-threads", STALL_FIX), self.handle.clone());
        async move {
            let probe = check.probe(PROBE_PERIOD, STALL_TIMEOUT, || threads.spawn(async {}));
            stop.run_until_cancelled(probe).await;
        }
    }
}

impl Drop for LeaderThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_leader_threads_fail_the_health_check() {
        let idle = Builder::new_current_thread().build().expect("a runtime");
        let threads = LeaderThreads { handle: idle.handle().clone(), runtime: Some(idle) };
        let health = Health::default();
        let watch = threads.watch(&health, CancellationToken::new());
        let _ = tokio::time::timeout(2 * STALL_TIMEOUT, watch).await;
        assert_eq!(health.problems()[0].check, "controller-threads");
    }
}
