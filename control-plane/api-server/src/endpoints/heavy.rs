//! A thread pool for heavy work: what holds a processor for more than a few milliseconds runs here, on threads of its own, so
//! that it never stands before small requests in the line of those that serve everybody.
//!
//! The system gives these threads what the others leave over. A request is sent here whole, by a cheap estimate made
//! before it begins (`handlers::work_estimator`) or by what its like has cost ([`costs`]): no verb, plugin or rule needs to know.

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

/// Heavy requests that run at once, for each processor: some of them wait for the store. Bounds the memory that they
/// take together.
const RUNNING_PER_PROCESSOR: usize = 2;
/// Heavy requests that wait for a webhook, with their objects in memory; one flow gets half.
const RELEASED_LIMIT: usize = 64;
/// How much these threads stand back behind others (`nice`): enough that small requests go first, not so much that a lock
/// held here is held for long.
const NICENESS: i32 = 5;

thread_local! {
    static IS_HEAVY_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// The threads for heavy work, and the line before them.
pub(crate) struct HeavyWork {
    /// There until it is dropped.
    runtime: Option<Runtime>,
    seats: WorkerSeats,
    pub costs: Costs,
}

impl HeavyWork {
    /// # Errors
    /// When the system gives no threads.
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

    /// Runs `work` here. Who drops the call ends it, and gives up its position in the queue.
    ///
    /// # Errors
    /// 429 with `Retry-After` where too many wait; else what the work says.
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

    /// Requests that wait for a seat.
    pub fn waiting(&self) -> usize {
        self.seats.waiting()
    }

    /// The same stream, whose pieces are made here, one ahead of what its reader has taken. It breaks off when nobody
    /// reads.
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
            while let Ok(Ok(reservation)) =
                tokio::time::timeout(UNREAD_TIMEOUT, sender.reserve()).await
            {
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
