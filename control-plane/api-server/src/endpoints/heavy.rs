//! A thread pool for heavy work. Work that occupies a processor for more than a few milliseconds runs here, so that it never queues ahead
//! of small requests on the main runtime.
//!
//! These threads get the processor time that the others leave. A request is sent here as a whole, based on a cheap estimate before it
//! starts (`handlers::work_estimator`) or on the cost of similar requests ([`costs`]), so no verb, plugin or rule needs to know about the
//! pool.

mod costs;

use std::cell::Cell;
use std::future::Future;
use std::thread::available_parallelism;

use api_machinery::Status;
use bytes::Bytes;
use flow_control::WorkerSeats;
use futures::{Stream, StreamExt};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::endpoints::body::{ByteStream, UNREAD_TIMEOUT};
use costs::Costs;

/// The number of CPU-heavy requests that may run at once, per processor. It is more than one because some of them wait for the store. The
/// limit bounds their total memory use.
const RUNNING_PER_PROCESSOR: usize = 2;
/// The maximum number of CPU-heavy requests that may wait for a webhook at the same time, while they hold their objects in memory. One flow
/// of API Priority and Fairness may use at most half of this limit.
const RELEASED_LIMIT: usize = 64;
/// The `nice` value of the heavy work threads: high enough that small requests go first, and low enough that a lock held by such a thread
/// is released soon.
const NICENESS: i32 = 5;

thread_local! {
    static IS_HEAVY_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// The thread pool and the queue for requests that need more than a few milliseconds of CPU time.
pub(crate) struct HeavyWork {
    /// The pool's runtime. It is `None` only while the pool is being dropped.
    runtime: Option<Runtime>,
    seats: WorkerSeats,
    pub costs: Costs,
}

impl HeavyWork {
    /// Starts the thread pool.
    ///
    /// # Errors
    ///
    /// Fails if the system cannot create threads.
    pub fn start() -> std::io::Result<Self> {
        let processors = available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads(processors)
            .thread_name("heavy-work")
            .enable_all()
            .on_thread_start(|| {
                IS_HEAVY_THREAD.set(true);
                // On Linux this concerns the calling thread alone. Without it the work is as urgent as any other.
                let _ = rustix::process::setpriority_process(None, NICENESS);
            })
            .build()?;
        Ok(Self {
            runtime: Some(runtime),
            seats: WorkerSeats::new(processors * RUNNING_PER_PROCESSOR, RELEASED_LIMIT),
            costs: Costs::default(),
        })
    }

    /// Runs `work` on the pool. Dropping the returned future cancels the work, and gives up its place in the queue.
    ///
    /// # Errors
    ///
    /// Returns 429 with `Retry-After` if the queue is full, and otherwise the error of `work`.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let Some(runtime) = &self.runtime else {
            return work.await;
        };
        let queued = component_metrics::QueueMetrics::of_api_server("heavy").queued();
        let work = async move {
            let _working = queued.start();
            work.await
        };
        // Heavy work that calls the API again has its seat already; to wait for another could be for ever.
        if IS_HEAVY_THREAD.get() {
            return work.await;
        }
        let seats = self.seats.enter().await?;
        let task = runtime.spawn(seats.hold(work));
        match AbortOnDropHandle::new(task).await {
            Ok(outcome) => outcome,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(Status::service_unavailable("the API server is stopping")),
            },
        }
    }

    /// Returns the number of requests that are queued for the heavy work pool.
    pub fn waiting(&self) -> usize {
        self.seats.waiting()
    }

    /// Wraps a stream so that its chunks are produced on the thread pool for CPU-heavy work, one chunk ahead of the reader. The stream is
    /// aborted if the reader stops reading.
    pub fn stream(
        &self,
        mut source: impl Stream<Item = std::io::Result<Bytes>> + Send + Unpin + 'static,
    ) -> ByteStream {
        let Some(runtime) = &self.runtime else {
            return Box::pin(source);
        };
        let (sender, receiver) = mpsc::channel(1);
        runtime.spawn(async move {
            // A piece is made when the channel has capacity.
            while let Ok(Ok(reservation)) = tokio::time::timeout(UNREAD_TIMEOUT, sender.reserve()).await {
                // The end is a piece too: a stream that breaks off must not look complete.
                let piece = tokio::select! {
                    piece = source.next() => piece,
                    () = sender.closed() => return,
                };
                let goes_on = matches!(piece, Some(Ok(_)));
                reservation.send(piece);
                if !goes_on {
                    return;
                }
                tokio::task::yield_now().await;
            }
        });
        Box::pin(futures::stream::unfold(Some(receiver), |state| async {
            let mut receiver = state?;
            let piece = receiver.recv().await;
            let piece = piece.unwrap_or_else(|| Some(Err(broken_off())))?;
            let goes_on = piece.is_ok();
            Some((piece, goes_on.then_some(receiver)))
        }))
    }
}

impl Drop for HeavyWork {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn broken_off() -> std::io::Error {
    std::io::Error::other("the response stream was interrupted")
}

#[cfg(test)]
mod tests;
