//! The threads on which scheduler and controllers run, with their calls to the API. Their hundreds of tasks would otherwise
//! stand before every request from the network.

use std::thread::available_parallelism;

use tokio::runtime::{Builder, Handle, Runtime};

/// They get half of the processors, up to so many.
const THREADS_LIMIT: usize = 8;
/// Half the weight of other threads (`nice`). More would starve them on a busy machine, while they hold the API server's locks.
const NICENESS: i32 = 3;

/// Must outlive the API server: a call from here may open a connection to a webhook that others then share.
pub(crate) struct LeaderThreads {
    pub handle: Handle,
    /// There until it is dropped.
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
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }
}

impl Drop for LeaderThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
